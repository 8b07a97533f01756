//! Containers of runc, which starts the hook in `deploy/runtimes`.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::eventually;

use super::cni_plugin::with_workers;
use super::run::endpoints;

cases![hook_attaches_container];

const HOOK: &str = include_str!("../../../../../deploy/runtimes/oci-hook");

/// Creates a bundle with a root file system and the usual configuration.
const BUNDLE: &str = "mkdir -p /run/bundle/rootfs/bin && cd /run/bundle && \
    cp \"$(command -v busybox)\" rootfs/bin && runc spec && cat config.json";

fn hook_attaches_container() -> Result<()> {
    let cluster = with_workers(2)?;
    cluster.container(1, "web", "peer")?;
    let write = |path: &str, text: &str| {
        let script = "printf %s \"$1\" >\"$0\" && chmod 755 \"$0\"";
        cluster.sh(2, &["sh", "-c", script, path, text])
    };
    write("/run/oci-hook", HOOK)?;
    let mut config: Value = serde_json::from_str(&cluster.sh(2, &["sh", "-c", BUNDLE])?)?;
    config["process"]["terminal"] = json!(false);
    config["process"]["args"] = json!(["/bin/busybox", "sleep", "1000"]);
    config["annotations"] = json!({"weft.network": "web,back"});
    config["hooks"] = json!({"createRuntime": [{"path": "/run/oci-hook"}]});
    // An ordinary user's lab has neither cgroups nor group 5 (tty).
    config["linux"]["resources"].take();
    if let Some(mounts) = config["mounts"].as_array_mut() {
        mounts.retain(|mount| mount["destination"] == "/proc" || mount["destination"] == "/dev");
    }
    write("/run/bundle/config.json", &config.to_string())?;
    let run = "runc run --detach --bundle /run/bundle Box_1 >/run/runc.log 2>&1 || { cat /run/runc.log >&2; exit 1; }";
    cluster.sh(2, &["sh", "-c", run])?;
    eventually("the container's name is known", || {
        cluster.weft(1, "exec peer -- ping -c 1 -w 9 box-1")
    })?;
    cluster.address(1, "box-1.back")?;
    cluster.host(2)?.stop_agent()?;
    cluster.weft(1, "exec peer -- ping -c 1 -w 9 box-1")?;
    cluster.sh(2, &["runc", "kill", "Box_1", "KILL"])?;
    cluster.start_agent(2)?;
    eventually("the endpoint is removed", || {
        let left = endpoints(&cluster, 1)?;
        ensure!(left.len() == 1, "{left:?}");
        Ok(())
    })?;

    // An error of the hook stops the container.
    config["annotations"] = json!({"weft.network": "none"});
    write("/run/bundle/config.json", &config.to_string())?;
    let ran = cluster.run(2, &["runc", "run", "--bundle", "/run/bundle", "box2"])?;
    ensure!(
        ran.status != 0 && ran.stderr.contains("no network `none`"),
        "{ran:?}"
    );
    Ok(())
}
