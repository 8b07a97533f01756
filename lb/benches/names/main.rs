//! `cargo bench -p weft-lb --bench names`: cost of a DNS response, and responses per second compared with
//! dnsmasq and unbound. dnsperf queries each server in turn for the same 1,000 names (Debian packages
//! `dnsmasq-base`, `unbound`, `dnsperf`). Prints figures and asserts none.
//!
//! Server and client share the machine's cores with other programs, so responses per second vary between
//! runs. The benchmark therefore also prints the processor time per response for both, and the resulting
//! capacity of two cores in responses per second, client included.

#![expect(
    clippy::unwrap_used,
    reason = "a failure ends the benchmark with a panic"
)]

mod servers;

use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::sync::Arc;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use weft_lb::dns::{ContainerZones, DnsTransport, QueryOutcome, Records, SrvTarget, Zone, resolve};

use servers::{Dir, Server};

/// Number of names.
const NAMES: usize = 1_000;
/// Number of responses per figure.
const ANSWERS: u32 = 200_000;
/// Measurements per server, alternating, and the duration of each in seconds.
const ROUNDS: usize = 5;
const SECONDS: &str = "2";
/// Number of concurrent queries.
const OUTSTANDING: &str = "100";

fn main() {
    weft_test_netns::isolate();
    let site = Arc::new(site());
    answers(&site);
    // Only this namespace uses its loopback device.
    weft_test_netns::Ns::new().run(move || compare(&site));
}

fn name(number: usize) -> String {
    format!("w{number}")
}

fn address(number: usize) -> Ipv4Addr {
    let [.., high, low] = number.to_be_bytes();
    Ipv4Addr::new(10, 0, high, low)
}

fn site() -> ContainerZones {
    let numbers = 1..=NAMES;
    let names = numbers.clone().map(|n| (name(n), vec![address(n).into()]));
    let target = |n| SrvTarget {
        port: 80,
        weight: 1,
        name: name(n),
    };
    let zone = Zone {
        name: "web".to_owned(),
        subnets: vec!["10.0.0.0/16".parse().unwrap()],
        names: names.collect(),
        reverse: numbers
            .map(|n| (IpAddr::from(address(n)), name(n)))
            .collect(),
        services: Records::from_iter([("_80._tcp.shop".to_owned(), (1..=3).map(target).collect())]),
        ..Zone::default()
    };
    ContainerZones {
        zones: vec![Arc::new(zone)],
        recent: Vec::new(),
        forwards: true,
        has_other_server: false,
        namespace: None,
    }
}

/// Measures the processor time for building a response, without sockets.
fn answers(site: &ContainerZones) {
    println!("| building a response, without sockets | ns |\n|---|---|");
    for (query_type, name, rtype) in [
        ("A", "w500", 1),
        ("A, name with network", "w500.web", 1),
        ("SRV, unknown port", "_81._tcp.w500.web", 33),
        ("PTR", "5.1.0.10.in-addr.arpa", 12),
        ("SRV, 3 targets", "_80._tcp.shop.web", 33),
    ] {
        let query = query(name, rtype);
        let mut room = Vec::new();
        let start = busy_us(UsageWho::RUSAGE_THREAD);
        for turn in 0..ANSWERS {
            let verdict = resolve(
                site,
                black_box(&query),
                DnsTransport::Udp,
                turn.into(),
                room,
            );
            let QueryOutcome::Answer(answer, _) = verdict else {
                panic!("no response for {name}");
            };
            room = answer;
        }
        let each = (busy_us(UsageWho::RUSAGE_THREAD) - start) * 1e3 / f64::from(ANSWERS);
        println!("| {query_type} | {each:.0} |");
    }
}

fn query(name: &str, rtype: u8) -> Vec<u8> {
    let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len().try_into().unwrap());
        query.extend(label.bytes());
    }
    query.extend([0, 0, rtype, 0, 1]);
    query
}

/// Result of one measurement.
struct Figures {
    per_second: f64,
    /// Processor time per response of the server and of the client, in microseconds.
    cost: [f64; 2],
    lost: u64,
}

fn compare(site: &Arc<ContainerZones>) {
    let dir = Dir::new();
    let servers = servers::all(site, &dir);
    let mut figures: Vec<Vec<Figures>> = servers.iter().map(|_| Vec::new()).collect();
    for _ in 0..ROUNDS {
        for (server, figures) in servers.iter().zip(&mut figures) {
            figures.push(ask(server, &dir));
        }
    }
    println!(
        "\n| {NAMES} names, medians of {ROUNDS} | responses/s | server, us | dnsperf, us | \
         capacity of two cores | lost |\n|---|---|---|---|---|---|"
    );
    for (server, figures) in servers.iter().zip(&figures) {
        let of = |part: &dyn Fn(&Figures) -> f64| median(figures.iter().map(part).collect());
        let [own, client] = [0, 1].map(|part| of(&|figures: &Figures| figures.cost[part]));
        println!(
            "| {} | {:.0} | {own:.2} | {client:.2} | {:.0}/s | {} |",
            server.name,
            of(&|figures| figures.per_second),
            2e6 / (own + client),
            figures.iter().map(|figures| figures.lost).sum::<u64>(),
        );
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Queries one server for all names repeatedly.
fn ask(server: &Server, dir: &Dir) -> Figures {
    let queries = dir.write("queries", (1..=NAMES).map(|n| format!("{} A\n", name(n))));
    let mut dnsperf = Command::new("dnsperf");
    dnsperf.args(["-s", &server.address.to_string(), "-d", &queries]);
    dnsperf.args(["-l", SECONDS, "-q", OUTSTANDING]);
    // The only child processes that have ended are the clients.
    let client = || busy_us(UsageWho::RUSAGE_CHILDREN);
    let before = (server.busy_ns(), client());
    let output = dnsperf.output().expect("dnsperf (Debian: dnsperf)");
    let spent = [(server.busy_ns() - before.0) / 1e3, client() - before.1];
    let text = String::from_utf8(output.stdout).unwrap();
    let number = |label: &str| -> f64 {
        let rest = text.split(label).nth(1).expect(&text);
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    let answers = number("Queries completed:");
    assert!(text.contains("NOERROR"), "{text}");
    Figures {
        per_second: number("Queries per second:"),
        cost: spent.map(|us| us / answers),
        lost: number("Queries lost:") as u64,
    }
}

/// Returns the processor time used so far.
fn busy_us(of: UsageWho) -> f64 {
    let usage = getrusage(of).unwrap();
    (usage.user_time() + usage.system_time()).num_microseconds() as f64
}
