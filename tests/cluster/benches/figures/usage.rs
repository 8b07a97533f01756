//! What processes and hosts consume.

use std::ops::{Add, Sub};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use weft_cluster_tests::cluster::Cluster;

/// Matches the command lines of an agent and of its data-plane process.
pub(crate) const WEFT: &str = "^[^ ]*weft (agent|dataplane)";

/// Sums of some processes, and of their hosts' uplinks.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) processor_ms: f64,
    /// Without files.
    pub(crate) memory_mb: f64,
    pub(crate) sent_packets: f64,
    pub(crate) sent_bytes: f64,
}

impl Usage {
    /// Reads the processes of these hosts whose command line matches a pattern.
    pub(crate) fn of(cluster: &Cluster, hosts: &[usize], pattern: &str) -> Result<Self> {
        // A clock tick has 10 ms.
        let script = r#"pids=$(pgrep --ns $$ --nslist net --full "$0")
            for pid in $pids; do cat /proc/$pid/stat; done | awk '{ t += $14 + $15 } END { print t * 10 }'
            for pid in $pids; do cat /proc/$pid/status; done | awk '/^RssAnon/ { k += $2 } END { print k / 1024 }'
            awk '$1 == "eth0:" { print $11, $10 }' /proc/net/dev"#;
        hosts.iter().try_fold(Self::default(), |sum, host| {
            let said = cluster.sh(*host, &["sh", "-ec", script, pattern])?;
            let numbers = said.split_whitespace().map(str::parse);
            let numbers: Vec<f64> = numbers.collect::<Result<_, _>>()?;
            let [processor_ms, memory_mb, sent_packets, sent_bytes] =
                numbers.try_into().ok().context(said)?;
            Ok(sum
                + Self {
                    processor_ms,
                    memory_mb,
                    sent_packets,
                    sent_bytes,
                })
        })
    }

    /// Returns the growth of each group per second and host, over the same time.
    pub(crate) fn rates(
        cluster: &Cluster,
        groups: &[Group<'_>],
        span: Duration,
    ) -> Result<Vec<Self>> {
        let read = |group: &Group<'_>| {
            Ok((
                Self::of(cluster, group.hosts, group.pattern)?,
                Instant::now(),
            ))
        };
        let before: Vec<_> = groups.iter().map(read).collect::<Result<_>>()?;
        std::thread::sleep(span);
        let rates = groups.iter().zip(before).map(|(group, (before, began))| {
            let (after, ended) = read(group)?;
            let divisor = (ended - began).as_secs_f64() * group.hosts.len() as f64;
            Ok((after - before).combine(Self::default(), |it, _| it / divisor))
        });
        rates.collect()
    }

    fn combine(self, other: Self, each: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            processor_ms: each(self.processor_ms, other.processor_ms),
            memory_mb: each(self.memory_mb, other.memory_mb),
            sent_packets: each(self.sent_packets, other.sent_packets),
            sent_bytes: each(self.sent_bytes, other.sent_bytes),
        }
    }
}

/// Hosts with the same role.
pub(crate) struct Group<'a> {
    pub(crate) name: &'a str,
    pub(crate) hosts: &'a [usize],
    pub(crate) pattern: &'a str,
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, f64::add)
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, f64::sub)
    }
}
