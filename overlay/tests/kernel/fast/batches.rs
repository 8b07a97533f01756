//! Datagrams that a container sends in one buffer (`UDP_SEGMENT`), as QUIC libraries do.

use std::net::SocketAddr;

use nix::sys::socket::{setsockopt, sockopt};
use weft_netns::Netns;
use weft_overlay::fast::FastMode;
use weft_overlay::{ReconcileScope, Spec};

use crate::lab::*;

const SEGMENT: usize = 1200;

/// A veth pair delivers the buffer in one piece.
pub(super) fn all_arrive() {
    run(async {
        let lab = Lab::new();
        let (mut overlays, mut containers) = (Vec::new(), Vec::new());
        for (host, (own, other)) in lab.two_hosts().iter().zip([(1, 2), (2, 1)]) {
            let container = lab.namespace(&format!("c{own}"));
            let mut spec = sandbox_spec(own);
            spec.fast_path = FastMode::On;
            spec.locals = [(endpoint_id(own + 1), local(&container, own + 1))].into();
            spec.remotes = [remote(other + 1, other)].into();
            let spec: Spec = [(NETWORK.to_owned(), spec)].into();
            let mut overlay = host.overlay().await;
            let report = overlay.reconcile(&spec, ReconcileScope::All).await;
            assert!(report.is_clean(), "{report:?}");
            assert!(overlay.fast_path().state(NETWORK).unwrap().is_active);
            overlays.push(overlay);
            containers.push(Netns::open(&container).unwrap());
        }
        for [from, to] in [[2, 3].map(|n| address(n).into()), [2, 3].map(address6)] {
            let client = containers[0].udp(SocketAddr::new(from, 0)).unwrap();
            let server = containers[1].udp(SocketAddr::new(to, 4433)).unwrap();
            server.set_read_timeout(Some(crate::wire::LONG)).unwrap();
            setsockopt(&client, sockopt::UdpGsoSegment, &(SEGMENT as i32)).unwrap();
            let segments = [1, 2, 3, 4, 5].map(|byte| [byte; SEGMENT]);
            client.send_to(&segments.concat(), (to, 4433)).unwrap();
            for segment in segments {
                let mut buffer = [0; 2 * SEGMENT];
                let length = server.recv(&mut buffer).expect("a datagram");
                assert_eq!(buffer[..length], segment);
            }
        }
    });
}
