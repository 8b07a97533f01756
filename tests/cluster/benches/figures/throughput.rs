use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::talk::Talk;

use crate::baseline::{self, cpu_seconds};
use crate::state::State;
use crate::table::Table;

/// Runs per path, alternating.
const RUNS: usize = 7;
pub(crate) const SECONDS: &str = "1";
/// Round trips per run.
const PINGS: &str = "5000";
/// Port of the server for bulk transfers.
pub(crate) const PORT: u16 = 7001;

/// One end of a path: a host, and the command prefix that enters a container there.
#[derive(Clone, Copy)]
pub(crate) struct End(pub(crate) usize, pub(crate) &'static [&'static str]);

impl End {
    /// Starts a server.
    pub(crate) fn start(self, cluster: &Cluster, args: &[&str]) -> Result<Talk> {
        Talk::start(cluster, self.0, self.1, args)
    }

    /// Runs a client and returns its figures.
    pub(crate) fn ask(self, cluster: &Cluster, args: &[&str]) -> Result<String> {
        Talk::begin(cluster, self.0, self.1, args)?.last_line()
    }
}

/// A path from a client to a server.
pub(crate) struct Way<'a> {
    pub(crate) from: End,
    pub(crate) into: End,
    /// Destination address of the client.
    pub(crate) to: &'a str,
}

/// Result of a run: Gbit or connections.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    pub(crate) per_second: f64,
    pub(crate) per_cpu_second: f64,
}

/// Compares two containers on the overlay, and their hosts, with two hosts without weft.
pub(crate) fn throughput(table: &mut Table) -> Result<()> {
    let state = State::new()?;
    let cluster = baseline::lab(&state)?;
    cluster.weft(1, "network create web")?;
    cluster.settle(1)?;
    cluster.container(1, "web", "a")?;
    let peer = cluster.container(2, "web", "b")?;
    cluster.settle(1)?;
    let plain = Way {
        from: End(3, &[]),
        into: End(4, &[]),
        to: "198.18.0.4",
    };
    let hosts = Way {
        from: End(1, &[]),
        into: End(2, &[]),
        to: "198.18.0.2",
    };
    let overlay = Way {
        from: End(1, &["weft", "exec", "a.web", "--"]),
        into: End(2, &["weft", "exec", "b.web", "--"]),
        to: &peer,
    };
    let ways = [
        ("hosts without weft", plain),
        ("hosts with weft", hosts),
        ("overlay", overlay),
    ];
    for streams in [1, 8] {
        let runs = in_turn(&ways, |(_, way)| transfer(&cluster, way, PORT, streams))?;
        for (index, (name, _)) in ways.iter().enumerate() {
            let name = format!("TCP, {streams} streams, 1 MiB writes: {name}");
            let rates: Vec<f64> = runs[index].iter().map(|work| work.per_second).collect();
            table.median(&name, "Gbit/s", 2, &rates);
            if index > 0 {
                compare(
                    table,
                    &format!("{name} / {}", ways[0].0),
                    &runs[index],
                    &runs[0],
                );
            }
        }
    }
    let runs = in_turn(&ways, |(_, way)| median_us(&cluster, way))?;
    for (index, (name, _)) in ways.iter().enumerate() {
        let name = format!("ping round trip p50: {name}");
        table.median(&name, "us", 1, &runs[index]);
        if index > 0 {
            let ratios: Vec<f64> = runs[index]
                .iter()
                .zip(&runs[0])
                .map(|(a, b)| a / b)
                .collect();
            table.median(&format!("{name} / {}", ways[0].0), "ratio", 2, &ratios);
        }
    }
    Ok(())
}

/// Measures all paths in turn, and returns the runs of each.
pub(crate) fn in_turn<W, T>(ways: &[W], measure: impl Fn(&W) -> Result<T>) -> Result<Vec<Vec<T>>> {
    let mut runs: Vec<Vec<T>> = ways.iter().map(|_| Vec::new()).collect();
    for _ in 0..RUNS {
        for (way, runs) in ways.iter().zip(&mut runs) {
            runs.push(measure(way)?);
        }
    }
    Ok(runs)
}

/// Sends to `way.to` and this port; the server listens on [`PORT`].
pub(crate) fn transfer(cluster: &Cluster, way: &Way, port: u16, streams: usize) -> Result<Work> {
    let streams = streams.to_string();
    let at = format!("0.0.0.0:{PORT}");
    let serve = way.into.start(cluster, &["tcp-serve", &at, &streams])?;
    let before = cpu_seconds(cluster)?;
    let address = format!("{}:{port}", way.to);
    let send = ["tcp-send", address.as_str(), SECONDS, &streams];
    let line = way.from.ask(cluster, &send)?;
    let (bytes, seconds) = line.split_once(' ').context("no figures")?;
    ensure!(serve.last_line()? == bytes, "not all that was sent arrived");
    let spent = cpu_seconds(cluster)? - before;
    let gbit = bytes.parse::<f64>()? * 8.0 / 1e9;
    Ok(Work {
        per_second: gbit / seconds.parse::<f64>()?,
        per_cpu_second: gbit / spent,
    })
}

/// Reports the ratios of alternating runs, by the clock and per processor time.
pub(crate) fn compare(table: &mut Table, name: &str, runs: &[Work], baseline: &[Work]) {
    let ratios = |of: fn(&Work) -> f64| -> Vec<f64> {
        let pairs = runs.iter().zip(baseline);
        pairs.map(|(run, base)| of(run) / of(base)).collect()
    };
    table.median(name, "ratio", 2, &ratios(|work| work.per_second));
    let name = format!("{name}, per CPU-second");
    table.median(&name, "ratio", 2, &ratios(|work| work.per_cpu_second));
}

fn median_us(cluster: &Cluster, way: &Way) -> Result<f64> {
    let line = way.from.ask(cluster, &["round-trips", way.to, PINGS])?;
    let (median, _) = line.split_once(' ').context("no figures")?;
    Ok(median.parse::<f64>()? / 1e3)
}
