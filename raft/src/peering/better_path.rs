//! Finds a direct path for a relayed session, and a private one for a session that uses a public one.

use std::net::SocketAddr;
use std::time::Duration;

use weft_base::backoff::Backoff;
use weft_model::NodeId;
use weft_transport::Transport;

/// Pauses between the attempts. Most such pairs have no better path.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(5));
const ANSWER: Duration = Duration::from_secs(1);

/// Resolves when a node answers at a better address. The next dial begins there.
pub(super) async fn better_path(
    transport: Transport,
    node: NodeId,
    advertised: Option<SocketAddr>,
    is_relayed: bool,
) {
    let Some(advertised) = advertised else {
        return std::future::pending().await;
    };
    let mut pause = PAUSE.first;
    loop {
        tokio::time::sleep(pause).await;
        pause = PAUSE.after(pause);
        let addresses = if is_relayed {
            transport.locator().addresses(node, advertised)
        } else {
            transport.locator().private_addresses(node, advertised)
        };
        if transport
            .find(node, advertised, &addresses, ANSWER)
            .await
            .is_some()
        {
            return;
        }
    }
}
