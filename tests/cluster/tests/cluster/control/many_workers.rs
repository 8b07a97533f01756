//! Distribution of many workers over the managers.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::crowd::{Crowd, followers, managers};
use weft_cluster_tests::eventually;

cases![workers_spread_over_managers,];

/// All workers share one process. With many more, a busy machine delays their reports, and they are marked down.
const COUNT: usize = 60;

/// Waits until the workers are spread evenly over these managers, and all have one.
fn even(cluster: &Cluster, hosts: &[usize]) -> Result<()> {
    eventually(&format!("an even spread over {hosts:?}"), || {
        let found = followers(cluster, hosts.iter().copied())?;
        let share = COUNT / hosts.len();
        // Random choice: allow four standard deviations.
        let even = found
            .iter()
            .all(|count| count.abs_diff(share) <= share * 3 / 4);
        ensure!(even && found.iter().sum::<usize>() == COUNT, "{found:?}");
        Ok(())
    })
}

fn workers_spread_over_managers() -> Result<()> {
    let cluster = Cluster::with(&managers(3)?)?;
    let mut crowd = Crowd::join(&cluster, "/run/crowd", COUNT)?;
    crowd.round()?;
    even(&cluster, &[1, 2, 3])?;
    let gone = cluster.leader(1)? % 3 + 1;
    cluster.host(gone)?.kill_agent()?;
    // All workers receive the change, including those of the killed manager.
    let round = crowd.round()?;
    println!("{round:?}");
    let left: Vec<usize> = (1..=3).filter(|host| *host != gone).collect();
    even(&cluster, &left)?;
    cluster.host(gone)?.start_agent()?;
    even(&cluster, &[1, 2, 3])?;
    crowd.round()?;
    eventually("all nodes are ready", || {
        let nodes = cluster.json(1, "node ls")?;
        let down = nodes.as_array().into_iter().flatten();
        let down: Vec<_> = down.filter(|node| node["status"] == "down").collect();
        ensure!(down.is_empty(), "{down:?}");
        Ok(())
    })
}
