//! Distribution of every scheduler with 1, 9 and 300 clients, from their first flow on.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::backend::Sources;
use weft_cluster_tests::cluster::OUTSIDE;

use crate::services::site::{HOSTS, PORT, PUBLISHED, Site, underlay};

cases![
    every_scheduler_spreads_first_flows,
    affinity_spans_ports_and_hosts
];

const PYTHON: [&str; 3] = ["/usr/bin/python3", "-c", include_str!("files/clients.py")];
/// The second host has no backend.
const BACKENDS: [(usize, &str); 3] = [(1, "a"), (1, "b"), (3, "c")];
const CLIENTS_PER_HOST: usize = 100;
/// Deviation that chance exceeds once in two million times, in standard deviations.
const SIGMAS: f64 = 5.0;

/// Clients of the same hosts, each with the same number of flows.
#[derive(Clone, Copy, Debug)]
struct Crowd {
    hosts: &'static [usize],
    clients_per_host: usize,
    flows: usize,
}

const CROWDS: [Crowd; 3] = [
    Crowd {
        hosts: &[2],
        clients_per_host: 9,
        flows: 1,
    },
    Crowd {
        hosts: &HOSTS,
        clients_per_host: CLIENTS_PER_HOST,
        flows: 1,
    },
    Crowd {
        hosts: &[1],
        clients_per_host: 1,
        flows: 300,
    },
];

#[derive(Clone, Copy, Debug)]
enum Way {
    VirtualIp,
    Published(u16),
}

/// Returns the first of `count` unused source ports. A used one would continue an earlier flow of UDP.
fn source_ports(count: usize) -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(10_000);
    NEXT.fetch_add(count, Ordering::Relaxed)
}

impl Crowd {
    /// Returns the backend of each flow.
    fn ask(self, site: &Site, way: Way, protocol: &str) -> Result<Vec<String>> {
        let mut answers = Vec::new();
        for &host in self.hosts {
            let numbers = 0..self.clients_per_host;
            let (place, target, clients) = match way {
                Way::VirtualIp => {
                    let clients = numbers.map(|number| format!("c{host}-{number}"));
                    (
                        host,
                        format!("{} {PORT}", site.vip),
                        Vec::from_iter(clients),
                    )
                }
                Way::Published(port) => {
                    let first = u32::from(Sources::FIRST) + (host * CLIENTS_PER_HOST) as u32;
                    let clients =
                        numbers.map(|number| Ipv4Addr::from(first + number as u32).to_string());
                    (
                        OUTSIDE,
                        format!("{} {port}", underlay(host)),
                        Vec::from_iter(clients),
                    )
                }
            };
            let arguments = format!(
                "{protocol} {target} {} {} {}",
                source_ports(self.flows),
                self.flows,
                clients.join(" ")
            );
            let command = Vec::from_iter(PYTHON.into_iter().chain(arguments.split(' ')));
            answers.extend(site.cluster.sh(place, &command)?.lines().map(str::to_owned));
        }
        Ok(answers)
    }
}

fn every_scheduler_spreads_first_flows() -> Result<()> {
    let ports = format!("--publish {PUBLISHED}:{PORT} --publish {PUBLISHED}:{PORT}/udp");
    let site = Site::open(&ports, &BACKENDS)?;
    for host in HOSTS {
        let attach = format!(
            "for name in $(seq -f c{host}-%g 0 {}); do
                ip netns add $name
                weft attach app --netns /run/netns/$name --name $name
            done",
            CLIENTS_PER_HOST - 1
        );
        site.cluster.sh(host, &["sh", "-ec", &attach])?;
    }
    // Uneven schedulers come last, because their flows count as load.
    for scheduler in ["rr", "least-conn", "random", "maglev", "source-hash", "wrr"] {
        let weights = if scheduler == "wrr" {
            [1, 2, 3]
        } else {
            [1; 3]
        };
        site.cluster
            .weft(2, &format!("service update web --scheduler {scheduler}"))?;
        for ((_, name), weight) in BACKENDS.into_iter().zip(weights) {
            site.cluster
                .weft(2, &format!("endpoint update {name}.app --weight {weight}"))?;
        }
        site.settle(2)?;
        for crowd in CROWDS {
            is_spread(&site, scheduler, weights, crowd)
                .with_context(|| format!("{scheduler}, {crowd:?}"))?;
        }
    }
    Ok(())
}

fn is_spread(site: &Site, scheduler: &str, weights: [u32; 3], crowd: Crowd) -> Result<()> {
    let keeps_one_backend = scheduler == "source-hash" && crowd.clients_per_host == 1;
    let mut is_anywhere_spread = false;
    for way in [Way::VirtualIp, Way::Published(PUBLISHED)] {
        for protocol in ["tcp", "udp"] {
            let answers = crowd.ask(site, way, protocol)?;
            let counts =
                BACKENDS.map(|(_, name)| answers.iter().filter(|answer| *answer == name).count());
            println!(
                "    {scheduler}, {} flows of {protocol} by {way:?}: {counts:?}",
                answers.len()
            );
            let is_spread = !counts.contains(&answers.len());
            is_anywhere_spread |= is_spread;
            if keeps_one_backend {
                ensure!(!is_spread, "{way:?}, {protocol}: {counts:?}");
                continue;
            }
            for (count, weight) in counts.into_iter().zip(weights) {
                let part = f64::from(weight) / f64::from(weights.iter().sum::<u32>());
                let share = part * answers.len() as f64;
                let tolerance = match scheduler {
                    "rr" | "wrr" => 2.0 + answers.len() as f64 / 50.0,
                    _ => SIGMAS * (share * (1.0 - part)).sqrt(),
                };
                ensure!(
                    (count as f64 - share).abs() <= tolerance,
                    "{way:?}, {protocol}: {counts:?}"
                );
            }
        }
    }
    // Nine random choices may all be equal, but not on every way.
    ensure!(
        is_anywhere_spread || keeps_one_backend,
        "each way leads to one backend"
    );
    Ok(())
}

fn affinity_spans_ports_and_hosts() -> Result<()> {
    let other = PUBLISHED + 1;
    let options = format!(
        "--affinity client-ip --publish {PUBLISHED}:{PORT} --publish {other}:{PORT} --publish {other}:{PORT}/udp"
    );
    let site = Site::open(&options, &BACKENDS)?;
    let clients =
        (0..60).map(|number| Ipv4Addr::from(u32::from(Sources::FIRST) + number).to_string());
    let clients = Vec::from_iter(clients).join(" ");
    let mut first = None;
    for host in HOSTS {
        for (protocol, port) in [("tcp", PUBLISHED), ("tcp", other), ("udp", other)] {
            let arguments = format!(
                "{protocol} {} {port} {} 1 {clients}",
                underlay(host),
                source_ports(1)
            );
            let command = Vec::from_iter(PYTHON.into_iter().chain(arguments.split(' ')));
            let answers = site.cluster.sh(OUTSIDE, &command)?;
            let first = first.get_or_insert_with(|| answers.clone());
            ensure!(
                answers == *first,
                "h{host}, {port}/{protocol}: {answers:?} after {first:?}"
            );
            ensure!(
                BACKENDS.iter().all(|(_, name)| answers.contains(name)),
                "{answers:?}"
            );
        }
    }
    Ok(())
}
