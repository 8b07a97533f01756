//! Memory of agents.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::memory::taken;

cases![idle_manager_is_small];

fn idle_manager_is_small() -> Result<()> {
    let own = taken(&Cluster::up(1)?, 1)?.own;
    ensure!(own < 25.0, "{own} MB");
    Ok(())
}
