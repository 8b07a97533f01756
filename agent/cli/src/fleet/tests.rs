//! Makes each step of both commands fail in turn. `tests/systemd` does that with the steps inside real hosts.

mod fake;

use weft_api::types::Role;

use self::fake::{Disk, Fake, Fault, PACKAGE};
use super::plan::tests::request;
use super::upgrade::Upgrade;
use super::{Work, run};

const FAULTS: [Fault; 5] = [
    Fault::Fails,
    Fault::LostBefore,
    Fault::LostAfter,
    Fault::Gone,
    Fault::Interrupted,
];

fn old(role: Role) -> Disk {
    Disk {
        program: Some("old"),
        role: Some(role),
        is_limited: false,
    }
}

/// Runs a command on the first `listed` hosts. Returns whether it has succeeded, and its output.
async fn command(work: &impl Work, hosts: &Fake, listed: usize) -> (bool, String) {
    let names: Vec<String> = (0..listed).map(|index| format!("h{index}")).collect();
    let interruption = hosts.0.borrow().interruption.clone();
    let mut out = Vec::new();
    let interrupted = async || interruption.notified().await;
    let result = run(work, hosts, &names, interrupted, &mut out).await;
    (result.is_ok(), String::from_utf8(out).unwrap())
}

fn hosts(disks: &[Disk]) -> Fake {
    let hosts = Fake::default();
    hosts.0.borrow_mut().disks = disks.to_vec();
    hosts
}

/// Checks that each host has its earlier state or the complete new one, and that the output says which.
async fn each_step_fails<W: Work>(work: &W, before: &[Disk]) {
    for fault in FAULTS {
        for step in 0.. {
            let hosts = hosts(before);
            hosts.0.borrow_mut().fault = Some((step, fault));
            let (succeeded, said) = command(work, &hosts, before.len()).await;
            let world = hosts.0.take();
            if world.fault.is_some() {
                assert!(succeeded && step > 10, "{said}");
                assert_eq!(world.connections, before.len());
                break;
            }
            let context = format!("{fault:?} at step {step}: {:?}\n{said}", world.disks);
            assert!(world.ghosts.is_empty(), "{context}");
            for (index, (now, before)) in world.disks.iter().zip(before).enumerate() {
                let is_new = now.program == Some(PACKAGE) && now.role.is_some();
                assert!(now == before || is_new, "h{index}: {context}");
                assert!(
                    before.role.is_none() || now.role == before.role,
                    "h{index}: {context}"
                );
                let lines = said.lines().filter_map(|line| line.split_once(": "));
                let mut lines = lines
                    .filter(|(names, _)| names.split(", ").any(|name| name == format!("h{index}")));
                let told = lines.next().map_or("unchanged", |(_, state)| state);
                let is_true = match told {
                    _ if succeeded => now.role.is_some() && !now.is_limited,
                    _ if told == W::NEW => is_new,
                    _ if told == W::EARLIER || told == "unchanged" => now == before,
                    // The examination after the return is the step that fails.
                    _ => {
                        told.contains("unknown")
                            && (world.gone == Some(index) || fault == Fault::Fails)
                    }
                };
                assert!(is_true, "h{index}: {context}");
            }
            let hosts = self::hosts(&world.disks);
            let (succeeded, said) = command(work, &hosts, before.len()).await;
            assert!(succeeded, "repeated after {context}{said}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_bootstrap_leaves_no_half_state() {
    let fresh = Disk::default();
    let installed = Disk {
        role: None,
        ..old(Role::Worker)
    };
    let new = [fresh.clone(), installed.clone(), fresh.clone()];
    each_step_fails(&request("h0 h1 h2"), &new).await;
    let existing = [old(Role::Manager), old(Role::Worker), fresh, installed];
    each_step_fails(&request("--join h0 h1 h2 h3"), &existing).await;
}

#[tokio::test(start_paused = true)]
async fn failed_upgrade_leaves_no_half_state() {
    let cluster = [Role::Manager, Role::Worker, Role::Manager, Role::Manager].map(old);
    each_step_fails(&Upgrade::default(), &cluster).await;
}

#[tokio::test(start_paused = true)]
async fn upgrade_names_omitted_nodes() {
    let before = [Role::Manager, Role::Worker, Role::Worker].map(old);
    let hosts = hosts(&before);
    let dry = Upgrade {
        dry_run: true,
        ..Upgrade::default()
    };
    let (_, plan) = command(&dry, &hosts, 2).await;
    let order: Vec<&str> = plan
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert_eq!(order, ["HOST", "h1", "h0", "Not"]);
    assert_eq!(hosts.0.borrow().disks, before);
    let (_, said) = command(&Upgrade::default(), &hosts, 2).await;
    assert!(
        said.starts_with("2 of 3 hosts upgraded") && said.contains("not upgraded: n2"),
        "{said}"
    );
}
