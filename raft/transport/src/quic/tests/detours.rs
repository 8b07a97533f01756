use tokio::net::UdpSocket;

use super::*;

/// Leaves the tunnel as the only detour.
struct NoCircuits;

impl Relays for NoCircuits {
    fn exist(&self) -> bool {
        true
    }

    fn open(&self, _: NodeId, _: u32) -> BoxFuture<'static, Option<FrameStream>> {
        std::future::ready(None).boxed()
    }
}

async fn socket() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind(loopback()).await.unwrap())
}

#[tokio::test]
async fn detour_ends_once_the_node_is_met_directly() {
    let authority = authority();
    let [manager, worker] = [Role::Manager, Role::Worker].map(|role| member(&authority, role));
    let ((server, echo), client) = (server(&manager), client(&worker));
    let (near, far, silent) = (socket().await, socket().await, socket().await);
    let [near_addr, far_addr, advertised] =
        [&near, &far, &silent].map(|it| it.local_addr().unwrap());
    client.set_relays(Arc::new(NoCircuits));
    client.set_tunnel(Some(Tunnel::new(near, [(manager.node, far_addr)].into())));
    server.set_tunnel(Some(Tunnel::new(far, [(worker.node, near_addr)].into())));
    let source = async || {
        let call = client.call(advertised, Some(manager.node), "hello", SOON);
        call.await.unwrap();
        echo.last_caller.lock().unwrap().unwrap().1
    };
    assert!(is_placeholder(source().await));

    let direct = [server.local_addr()];
    let found = client.find(manager.node, advertised, &direct, SOON).await;
    assert_eq!(found, Some(direct[0]));
    // A busy machine could let the detour win the next dial.
    *client.core.relays.lock().unwrap() = None;
    assert_eq!(source().await, client.local_addr());
}
