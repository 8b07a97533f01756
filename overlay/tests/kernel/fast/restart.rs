//! The programs that an agent finds at its start.

use weft_overlay::fast::{FastMode, GATEWAY};

use crate::lab::*;

/// A recording can begin before the first reconciliation.
pub(super) fn pause_applies_at_once() {
    run(async {
        let mut pair = Pair::new();
        for host in 0..2 {
            pair.specs[host].fast_path = FastMode::On;
            let report = pair.hosts[host].apply(&pair.spec(host)).await;
            assert!(report.is_clean(), "{report:?}");
        }
        let (host, client) = (&pair.hosts[0], &pair.containers[0]);
        let is_bridged = || {
            let sent = || {
                let shown = json(&host.sandbox(), "ip -j -s link show vxlan0");
                shown[0]["stats64"]["tx"]["packets"].as_u64().unwrap()
            };
            let before = sent();
            assert_eq!(ping(client, address(3), 20, crate::wire::LONG), 20);
            sent() >= before + 20
        };
        assert!(!is_bridged());
        let overlay = host.overlay().await;
        // The host's firewall may drop what a forced fast path delivers.
        let forced = overlay.fast_path().pause(NETWORK.to_owned(), true);
        assert!(!is_bridged() && forced.unobserved().is_some());
        let gateway = overlay.fast_path().pause(GATEWAY.to_owned(), false);
        assert!(gateway.unobserved().is_some());
        let pause = overlay.fast_path().pause(NETWORK.to_owned(), false);
        assert!(is_bridged() && pause.unobserved().is_none());
    });
}
