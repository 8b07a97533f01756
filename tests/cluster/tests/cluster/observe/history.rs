//! `weft events --since`.

use anyhow::{Result, ensure};
use weft_api::types::Event;

use super::mesh::{Mesh, says};

cases![history_survives_restarts];

const PAST: &str = "weft events --since 1h --until now";

fn history_survives_restarts() -> Result<()> {
    let mesh = Mesh::up()?;
    mesh.weft(1, "service create sick --network web --health tcp:80 --health-interval 200ms --health-retries 1")?;
    mesh.weft(
        2,
        "run --detach --name patient --network web --service sick -- env KEY=swordfish sleep 999",
    )?;
    mesh.weft(1, "node update h2 --availability drain --label-add rack=7")?;
    let far = mesh.address(1, "far")?;
    mesh.weft(3, "detach far")?;
    mesh.until_says(1, &format!("{PAST} sick"), "refused")?;
    mesh.until_says(
        1,
        &format!("{PAST} far"),
        "its command has ended or was detached",
    )?;
    mesh.host(3)?.kill_agent()?;
    mesh.until_says(
        1,
        PAST,
        "node h3 changed: status ready -> down; the managers have lost contact",
    )?;

    mesh.host(1)?.kill_agent()?;
    mesh.start_agent(1)?;
    let _follower = mesh.begin(1, "events --since 1h", "gap: the agent has started")?;
    mesh.weft(1, "network update web --mtu 1400")?;
    mesh.until_says(1, "cat /run/out", "network web changed: mtu none -> 1400")?;
    let text = mesh.on(1, "cat /run/out")?;
    for line in [
        "gap: the history begins here",
        "service db created: networks web; ports 8080:80/tcp 8081:80/tcp,source=snat",
        "node h2 changed: availability active -> drain; label rack none -> 7",
        &format!("endpoint far.web removed on h3: addresses {far} "),
        "endpoint patient.web created on h2",
    ] {
        ensure!(text.matches(line).count() == 1, "{line}:\n{text}");
    }
    ensure!(
        !mesh
            .on(1, "cat /var/lib/weft/events")?
            .contains("swordfish")
    );
    selections(&mesh)
}

fn selections(mesh: &Mesh) -> Result<()> {
    let last: Event = serde_json::from_str(&mesh.on(
        1,
        &format!("{PAST} --type network --format json | tail -n 1"),
    )?)?;
    let time = last.time.unwrap_or_default();
    let moment = mesh.weft(
        1,
        &format!("events --since {time} --until {time} --type network"),
    )?;
    ensure!(
        moment.trim() == format!("{time} network web changed: mtu none -> 1400"),
        "{moment}"
    );
    let own = mesh.on(2, &format!("{PAST} 2>&1"))?;
    says(
        &own,
        &[
            "only its own endpoints",
            "endpoint db1.web created",
            "endpoint safe.vault created",
        ],
    )?;
    ensure!(!own.contains("endpoint api"), "{own}");
    mesh.refused(
        1,
        "events --since yesterday",
        2,
        &["yesterday", "such as 1h"],
    )
}
