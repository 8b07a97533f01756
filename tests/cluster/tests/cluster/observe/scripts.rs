//! Runs the tests that are written in Python. Each starts its own lab.

use std::path::Path;

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Ran;
use weft_cluster_tests::weft::weft_exe;
use weft_test_netns::tools;

cases![
    page_works_in_a_browser,
    page_follows_faults,
    monitoring_uses_real_metrics
];

fn page_works_in_a_browser() -> Result<()> {
    run(
        "ui/run",
        &["display", "served"],
        "chromium chromedriver selenium ss",
    )
}

fn page_follows_faults() -> Result<()> {
    if let Some(obstacle) = tools::tun_obstacle() {
        return Err(tools::ignore(obstacle).into());
    }
    let needs = "chromium chromedriver selenium ss nft docker dockerd busybox";
    run("ui/run", &["faults"], needs)
}

fn monitoring_uses_real_metrics() -> Result<()> {
    if let Some(obstacle) = tools::tun_obstacle() {
        return Err(tools::ignore(obstacle).into());
    }
    run("monitoring", &[], "promtool yaml docker busybox")
}

fn run(script: &str, parts: &[&str], needs: &str) -> Result<()> {
    tools::check(needs)?;
    let script = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts")).join(script);
    let ran = Ran::of(
        std::process::Command::new(script)
            .arg(weft_exe()?)
            .args(parts)
            .output()?,
    )?;
    ensure!(ran.status == 0, "{}{}", ran.stdout, ran.stderr);
    Ok(())
}
