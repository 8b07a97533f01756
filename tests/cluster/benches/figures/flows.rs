use anyhow::Result;
use weft_cluster_tests::eventually;

use crate::baseline;
use crate::state::State;
use crate::table::Table;
use crate::throughput::{End, PORT, Way, compare, in_turn, transfer};

/// The difference is smaller than the noise of one series.
const SERIES: usize = 3;

/// Compares transfers while `weft flows` records with transfers while it does not.
pub(crate) fn flows(table: &mut Table) -> Result<()> {
    let state = State::new()?;
    let cluster = baseline::lab(&state)?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "a")?;
    let peer = cluster.container(2, "web", "b")?;
    let from = End(1, &["weft", "exec", "a", "--"]);
    let overlay = Way {
        from,
        into: End(2, &["weft", "exec", "b", "--"]),
        to: &peer,
    };
    let egress = Way {
        from,
        into: End(3, &[]),
        to: "198.18.0.3",
    };
    for (name, way, segments) in [
        ("overlay", &overlay, "65535"),
        ("egress", &egress, "65535"),
        ("overlay without offloads", &overlay, "1"),
    ] {
        cluster.weft(
            1,
            &format!("exec a -- ip link set eth0 gso_max_segs {segments}"),
        )?;
        let measure = |is_on: &bool| {
            cluster.weft(1, &format!("network update web --flows {is_on}"))?;
            let check = format!(
                "[ $(nft list tables | grep -c weft-flows) = {} ]",
                u8::from(*is_on)
            );
            for host in [1, 2] {
                eventually("the recording changes", || {
                    cluster.sh(host, &["sh", "-c", &check])
                })?;
            }
            transfer(&cluster, way, PORT, 1)
        };
        let (mut off, mut on) = (Vec::new(), Vec::new());
        for _ in 0..SERIES {
            let runs = in_turn(&[false, true], measure)?;
            off.extend(&runs[0]);
            on.extend(&runs[1]);
        }
        compare(
            table,
            &format!("TCP, {name}: recorded / not recorded"),
            &on,
            &off,
        );
    }
    Ok(())
}
