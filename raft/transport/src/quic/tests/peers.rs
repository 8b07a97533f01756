use std::sync::Mutex;

use super::*;

/// Keeps all accepted peering connections.
#[derive(Default)]
struct Keeping(Mutex<Vec<(PeerConnection, Bytes)>>);

impl Handler for Keeping {
    fn call(&self, _: PeerIdentity, _: SocketAddr, body: Bytes) -> BoxFuture<'_, Vec<u8>> {
        async move { body.to_vec() }.boxed()
    }

    fn stream(
        &self,
        _: PeerIdentity,
        _: SocketAddr,
        _: Bytes,
        _: FrameStream,
    ) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    fn peering(&self, _: PeerIdentity, mut connection: PeerConnection, offer: Bytes) {
        let mut stream = connection.take_stream().unwrap();
        tokio::spawn(async move {
            stream.send(&b"yes"[..]).await.unwrap();
            // The dialling side ends the stream.
            let _ = stream.recv().await;
        });
        self.0.lock().unwrap().push((connection, offer));
    }
}

fn serving(identity: &Arc<Identity>, limits: TransportLimits) -> (Transport, Arc<Keeping>) {
    let transport = Transport::bind(loopback(), limits).unwrap();
    let handler = Arc::new(Keeping::default());
    transport.set_identity(identity.clone()).unwrap();
    transport.serve(handler.clone());
    (transport, handler)
}

#[tokio::test]
async fn peering_can_be_declined() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, _) = server_with(&identity, patient());
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    let dialled = client.dial_peer(to, identity.node, "hello".into()).await;
    assert!(
        matches!(dialled, Err(PeerDialError::NotWanted { .. })),
        "{dialled:?}"
    );
}

#[tokio::test]
async fn stranger_cannot_open_peering() {
    let authority = authority();
    let (server, handler) = serving(&member(&authority, Role::Manager), patient());
    let stranger = Transport::bind(loopback(), patient()).unwrap();
    let pin = CaDigest::of(authority.cert_der());
    let (config, _) =
        tls::pinned_client(&pin, tls::ConnectionPurpose::Peering, &patient()).unwrap();
    let to = server.local_addr();
    let connecting = stranger
        .core
        .endpoint
        .connect_with(config, to, tls::SERVER_NAME);
    let connection = connecting.unwrap().await.unwrap();
    let closed = timeout(SOON, connection.closed())
        .await
        .unwrap()
        .to_string();
    assert!(
        closed.contains("only cluster members may open a peer session"),
        "{closed}"
    );
    assert!(handler.0.lock().unwrap().is_empty());
    assert_eq!(server.counters().accepted, 0);
}

#[tokio::test]
async fn peering_connections_are_limited() {
    let authority = authority();
    let limits = TransportLimits {
        max_peerings_per_node: 2,
        max_peerings: 3,
        ..patient()
    };
    let identity = member(&authority, Role::Manager);
    let (server, handler) = serving(&identity, limits);
    let [one, other] = [(); 2].map(|()| client(&member(&authority, Role::Worker)));
    let to = server.local_addr();
    let dial = async |from: &Transport| from.dial_peer(to, identity.node, "hello".into()).await;
    let overloaded = |dialled: &Result<_, PeerDialError>| {
        matches!(
            dialled,
            Err(PeerDialError::Call(CallError::Overloaded { .. }))
        )
    };
    let (first, answer) = dial(&one).await.unwrap();
    assert_eq!(answer, &b"yes"[..]);
    assert_eq!(handler.0.lock().unwrap()[0].1, &b"hello"[..]);
    let _second = dial(&one).await.unwrap();
    assert!(overloaded(&dial(&one).await));
    let _third = dial(&other).await.unwrap();
    assert!(overloaded(&dial(&other).await));
    assert_eq!(server.counters().overload, 2);
    assert_eq!(server.counters().inbound_open, 3);
    assert_eq!(one.counters().outbound_open, 2);
    // Calls use separate connections.
    one.call(to, None, &b"x"[..], SOON).await.unwrap();

    first.close(PeerClose::Renewed);
    until(&server, |c| c.inbound_open == 3).await;
    let (fourth, _) = dial(&other).await.unwrap();
    drop(fourth);
    until(&server, |c| c.inbound_open == 3).await;
    drop(first);
    until(&one, |c| c.outbound_open == 2).await;
}

/// The exported keying material is tested in `peering`; its secrecy is up to the TLS library.
#[tokio::test]
async fn oversized_message_is_rejected() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, handler) = serving(&identity, patient());
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    let (mut peer, _) = client
        .dial_peer(to, identity.node, "hello".into())
        .await
        .unwrap();
    let mut stream = peer.take_stream().unwrap();
    let sent = stream.send(vec![0; MAX_PEER_MESSAGE + 1]).await;
    assert!(
        matches!(sent, Err(StreamError::TooLarge { .. })),
        "{sent:?}"
    );
    // Larger than the sender's own limit allows.
    let offer = vec![0; MAX_PEER_MESSAGE + 1].into();
    let dialled = client.dial_peer(to, identity.node, offer).await;
    assert!(
        matches!(dialled, Err(PeerDialError::Call(_))),
        "{dialled:?}"
    );
    until(&server, |c| c.closed_oversized == 1).await;
    assert_eq!(handler.0.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn killed_agent_resets_peer_sessions() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let bind = |to| {
        let transport =
            Transport::bind_as(Arc::new(SystemNetwork), to, patient(), identity.key()).unwrap();
        transport.set_identity(identity.clone()).unwrap();
        transport.serve(Arc::new(Keeping::default()));
        transport
    };
    let first = bind(loopback());
    let to = first.local_addr();
    let client = Transport::bind(loopback(), patient()).unwrap();
    let worker = member(&authority, Role::Worker);
    client.set_identity(worker).unwrap();
    let dial = || client.dial_peer(to, identity.node, "hello".into());
    let (peer, _) = dial().await.unwrap();
    // Like a killed process: the port is free, and no peer was notified.
    first.core.socket.shut();
    let _second = bind(to);
    // Long before the idle timeout.
    let closed = timeout(SOON, peer.closed()).await.unwrap();
    assert_eq!(closed, "reset by peer");
    dial().await.unwrap();
}
