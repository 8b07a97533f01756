//! The agents' cost of a large stack: services on one network, each with a task and a published port.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, ensure};
use weft_cluster_tests::eventually;

use crate::hosts::Hosts;
use crate::table::Table;
use crate::usage::{Usage, WEFT};

const ALL: [usize; 3] = [1, 2, 3];
const SIZES: [usize; 2] = [20, 200];
/// Services that start together, and of which the mean is taken.
const BATCH: usize = 10;
const UPDATES: usize = 5;
/// Includes the work that follows a change.
const REST: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(60);

pub(crate) fn stack(table: &mut Table) -> Result<()> {
    let hosts = Hosts::up(ALL.len(), false)?;
    for host in ALL {
        hosts.start_agent(host)?;
        hosts.start_docker(host)?;
    }
    hosts.form(1, ALL.len())?;
    eventually("the network exists", || {
        docker(
            &hosts,
            "network create --driver overlay --subnet 10.20.0.0/21 proxy",
        )
    })?;
    let mut present = 0;
    for size in SIZES {
        while present + BATCH < size {
            add(&hosts, present + 1..=present + BATCH)?;
            present += BATCH;
        }
        let mut measure = |what: &str, count: usize, work: &dyn Fn() -> Result<()>| {
            let before = Usage::of(&hosts, &ALL, WEFT)?;
            work()?;
            let used = Usage::of(&hosts, &ALL, WEFT)? - before;
            let figure = format!("{:.0}", used.processor_ms / count as f64);
            table.add(
                &format!("{size} services: {what}"),
                figure,
                "ms",
                format!("mean of {count}"),
            );
            anyhow::Ok(())
        };
        measure("a new service", BATCH, &|| add(&hosts, present + 1..=size))?;
        present = size;
        measure("a forced update", UPDATES, &|| update(&hosts, size))?;
        std::thread::sleep(REST);
        measure("an idle second", IDLE.as_secs() as usize, &|| {
            std::thread::sleep(IDLE);
            Ok(())
        })?;
        let memory = format!("{:.0}", Usage::of(&hosts, &ALL, WEFT)?.memory_mb);
        table.add(
            &format!("{size} services: memory without files"),
            memory,
            "MB",
            String::new(),
        );
    }
    Ok(())
}

fn docker(hosts: &Hosts, args: &str) -> Result<String> {
    hosts.script(
        1,
        &format!("docker --host unix:///run/weft/docker.sock {args}"),
    )
}

fn add(hosts: &Hosts, numbers: RangeInclusive<usize>) -> Result<()> {
    for number in numbers.clone() {
        let options = format!(
            "--name s{number} --network proxy --publish {}:80",
            9000 + number
        );
        docker(
            hosts,
            &format!("service create --detach --no-resolve-image {options} box"),
        )?;
    }
    until_running(hosts, *numbers.end())
}

fn update(hosts: &Hosts, size: usize) -> Result<()> {
    for number in 1..=UPDATES {
        docker(
            hosts,
            &format!("service update --detach --no-resolve-image --force s{number}"),
        )?;
    }
    std::thread::sleep(REST);
    until_running(hosts, size)
}

fn until_running(hosts: &Hosts, count: usize) -> Result<()> {
    eventually("all tasks run", || {
        // The list costs the agents time too.
        std::thread::sleep(Duration::from_secs(2));
        let replicas = docker(hosts, "service ls --format '{{.Replicas}}'")?;
        let running = replicas.lines().filter(|it| it.starts_with("1/1")).count();
        ensure!(running == count, "{running} of {count}");
        Ok(())
    })
}
