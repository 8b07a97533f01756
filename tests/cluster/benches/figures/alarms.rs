use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use futures_util::StreamExt;
use weft_api::types::{EventObject, EventType, NodeStatus};
use weft_cluster_tests::cluster::Cluster;

use crate::state::State;
use crate::table::Table;

/// Managers are h1 to h3.
const HOSTS: usize = 5;
/// Default duration; `WEFT_MINUTES` overrides it.
const MINUTES: u64 = 10;
/// Number of busy loops per processor.
const EACH: usize = 2;

/// Runs an observation while all processors are busy. Also returns a description of the load.
pub(crate) fn under_load<T>(observe: impl FnOnce(Duration) -> Result<T>) -> Result<(T, String)> {
    let minutes = match std::env::var("WEFT_MINUTES") {
        Ok(minutes) => minutes.parse()?,
        Err(_) => MINUTES,
    };
    let busy = EACH * available_parallelism()?.get();
    let over = AtomicBool::new(false);
    let seen = std::thread::scope(|scope| {
        for _ in 0..busy {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    std::hint::black_box((0..1_000_000_u64).fold(0, u64::wrapping_add));
                }
            });
        }
        let seen = observe(Duration::from_secs(60 * minutes));
        over.store(true, Ordering::Relaxed);
        seen
    })?;
    Ok((
        seen,
        format!("in {minutes} minutes of {busy} programs that only compute"),
    ))
}

/// Measures how often a node is wrongly marked down, or the leader lost, while all processors are busy.
pub(crate) fn alarms(table: &mut Table) -> Result<()> {
    let state = State::new()?;
    let cluster = state.cluster(HOSTS)?;
    let (seen, during) = under_load(|duration| watch(&cluster, duration))?;
    let name = format!("of {HOSTS} live nodes marked down, {during}");
    table.add(&name, seen.downs.to_string(), "", String::new());
    let leaders = seen.leaders.len().saturating_sub(1);
    let name = format!("changes of the leader, {during}");
    table.add(&name, leaders.to_string(), "", String::new());
    Ok(())
}

#[derive(Default)]
struct Seen {
    downs: usize,
    /// Successive leaders.
    leaders: Vec<String>,
}

fn watch(cluster: &Cluster, span: Duration) -> Result<Seen> {
    let (started, mut seen) = (Instant::now(), Seen::default());
    cluster.api(1)?.ask(async |client| {
        let mut events = client.events().await?;
        let told = async {
            while let Some(left) = span.checked_sub(started.elapsed()) {
                let next = tokio::time::timeout(left.min(Duration::from_secs(1)), events.next());
                match next.await {
                    Ok(Some(event)) => {
                        let event = event?;
                        if event.object_type == EventType::Node
                            && let Some(EventObject::Node(node)) = event.object
                            && node.status == NodeStatus::Down
                        {
                            eprintln!("  {} is down after {:?}", node.name, started.elapsed());
                            seen.downs += 1;
                        }
                    }
                    Ok(None) => bail!("the events ended"),
                    Err(_) => {
                        seen.leaders.extend(client.status().await?.leader);
                        seen.leaders.dedup();
                    }
                }
            }
            Ok(seen)
        };
        Ok(told.await)
    })?
}
