//! `weft capture` of containers on other hosts.

use std::time::Instant;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::mesh::{API, Mesh, PEER, says};

cases![tshark_shows_container_names, limits_hold];

fn tshark_shows_container_names() -> Result<()> {
    let mesh = Mesh::up()?;
    let (safe, api) = (mesh.ipv6("safe")?, mesh.ipv6("api.vault")?);
    let load = [
        "tcp safe 80",
        "udp db 514 1 20",
        "udp safe 514 1 21",
        &format!("udp {safe} 514 1 22"),
    ];
    let load = load.map(|args| format!("{API} {PEER} {args}")).join("; ");
    let capture = |args: &str| -> Result<()> {
        let running = mesh.begin(1, &format!("capture --duration 1m {args}"), "capturing in")?;
        mesh.on(1, &load)?;
        ensure!(running.wait()?.status == 0);
        says(&mesh.on(1, "cat /run/err")?, &["captured, 0 dropped\n"])
    };
    capture("safe --port 514 -c 4 -w -")?;
    let fields = "-T fields -E separator=, \
                  -e frame.interface_name -e frame.packet_flags_direction -e ip.src_host -e ipv6.dst_host -e frame.len";
    let read = mesh.on(
        1,
        &format!("tshark -r - -N n -Y 'frame contains \"secret\"' {fields} </run/out"),
    )?;
    let wanted = [
        "safe@h2,0x00000001,api,,63",
        "safe@h2,0x00000002,safe,,52",
        "safe@h2,0x00000001,,safe,84",
        "safe@h2,0x00000002,,api,72",
    ];
    ensure!(read.lines().eq(wanted), "{read}");

    capture("--network web --protocol udp -c 4 -s 50 -w /run/web.pcapng")?;
    let read = "stat -c %a /run/web.pcapng; \
                tshark -r /run/web.pcapng -T fields -e frame.interface_name -e frame.cap_len -e frame.len";
    says(
        &mesh.on(1, read)?,
        &["600", "api@h1\t50\t62", "db1@h2\t50\t62"],
    )?;

    let lines: [(&str, &[&str]); _] = [
        (
            "safe --protocol tcp -c 2",
            &[
                "safe@h2 in  api:",
                "> safe:80 tcp SYN, 74 bytes",
                "out safe:80 > api:",
            ],
        ),
        (
            &format!("safe --host {api} --port 514 -c 1"),
            &["> safe:514 udp, 84 bytes"],
        ),
        (
            "api --host 127.0.0.11 -c 2",
            &["> 127.0.0.11:53 udp", "127.0.0.11:53 >"],
        ),
        (
            "--service db --port 514 -c 1 --format json",
            &[r#""container":"db1""#, r#""source_name":"api""#],
        ),
    ];
    for (args, words) in lines {
        capture(args)?;
        says(&mesh.on(1, "cat /run/out")?, words)?;
    }
    mesh.refused(3, "capture db1", 1, &["only its own endpoints"])?;
    says(
        &mesh.on(3, "weft capture web --duration 1ms 2>&1")?,
        &["in far@h3\n", "only its own", "--duration has passed"],
    )?;
    mesh.until_clean(&[1, 2, 3])
}

fn limits_hold() -> Result<()> {
    let mesh = Mesh::up()?;
    mesh.refused(1, "capture db1 --duration 2h", 2, &["2h", "1h"])?;
    let start = Instant::now();
    let running = mesh.begin(1, "capture db1 -w /run/flood", "capturing in")?;
    mesh.on(1, &format!("{API} {PEER} flood db1 514 3000 60000"))?;
    let size = || Ok::<_, anyhow::Error>(mesh.file(1, "/run/flood")?.metadata()?.len() as f64);
    // The node reports its drops with the batches that follow.
    mesh.until_says(1, "find /run/flood -size +2000k", "flood")?;
    ensure!(running.stop(Signal::SIGTERM)?.status == 0);
    ensure!(
        size()? < 3e6 * start.elapsed().as_secs_f64(),
        "{} bytes",
        size()?
    );
    says(
        &mesh.on(1, "cat /run/err")?,
        &["exceeds the capture's rate"],
    )?;
    mesh.until_clean(&[2])?;

    let mut four = (0..4)
        .map(|_| mesh.begin(1, "capture db1", "capturing in"))
        .collect::<Result<Vec<_>>>()?;
    says(&mesh.remains(2)?, &["internal capture", " 0003 "])?;
    mesh.refused(2, "capture safe", 1, &["4 captures are running"])?;
    mesh.host(2)?.kill_agent()?;
    four.drain(..)
        .try_for_each(|running| running.wait().map(drop))?;
    says(
        &mesh.on(1, "weft capture web --duration 1ms 2>&1")?,
        &["in api@h1, far@h3", "h2: "],
    )?;

    let running = mesh.begin(1, "capture far", "capturing in")?;
    mesh.weft(3, "detach far")?;
    running.wait()?;
    says(&mesh.on(1, "cat /run/err")?, &["no container is left"])?;
    mesh.until_clean(&[1, 3])
}
