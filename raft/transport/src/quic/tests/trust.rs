use super::*;

async fn refused(client: &Transport, to: SocketAddr, expect: Option<NodeId>) -> CallError {
    client.call(to, expect, &b"x"[..], SOON).await.unwrap_err()
}

#[tokio::test]
async fn foreign_ca_is_rejected_by_both_sides() {
    let (ours, theirs) = (authority(), authority());
    let (server, echo) = server(&member(&ours, Role::Manager));
    let client = client(&member(&theirs, Role::Manager));
    let error = refused(&client, server.local_addr(), None).await;
    assert!(matches!(error, CallError::NotTrusted { .. }), "{error:?}");
    assert_eq!(echo.calls(), 0);
    until(&server, |c| c.handshakes_failed == 1).await;
}

/// The client trusts this cluster's CA but presents a certificate from another one, which the server
/// must reject.
#[tokio::test]
async fn foreign_client_certificate_is_rejected() {
    let (ours, theirs) = (authority(), authority());
    let (server, echo) = server(&member(&ours, Role::Manager));
    let impostor = client(&member(&theirs, Role::Manager));
    let trusting = Credentials::new(member(&ours, Role::Manager)).unwrap();
    let showing = Credentials::new(member(&theirs, Role::Manager)).unwrap();
    let mixed = trusting.showing(&showing);
    *impostor.core.credentials.write().unwrap() = Some(Arc::new(mixed));
    let error = refused(&impostor, server.local_addr(), None).await;
    assert!(matches!(error, CallError::Refused { .. }), "{error:?}");
    assert!(!error.maybe_delivered());
    assert_eq!(echo.calls(), 0);
    assert_eq!(server.counters().refused_tls, 1);
    assert_eq!(server.counters().accepted, 0);
}

#[tokio::test]
async fn certificate_of_other_cluster_is_rejected() {
    let ours = authority();
    let (server, echo) = server(&member(&ours, Role::Manager));
    let node = client(&member(&ours, Role::Worker));
    let elsewhere = ClusterId::new([8; 10]);
    let mut credentials = Credentials::new(member(&ours, Role::Worker)).unwrap();
    credentials.set_cluster(elsewhere);
    *node.core.credentials.write().unwrap() = Some(Arc::new(credentials));
    let error = refused(&node, server.local_addr(), None).await;
    assert!(error.to_string().contains("another cluster"), "{error}");
    assert_eq!(echo.calls(), 0);
}

#[tokio::test]
async fn unexpected_node_is_rejected() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, echo) = server(&identity);
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    let other = member(&authority, Role::Manager).node;
    for _ in 0..2 {
        let error = refused(&client, to, Some(other)).await;
        match error {
            CallError::WrongNode {
                expected, found, ..
            } => {
                assert_eq!((expected, found), (other, identity.node));
            }
            e => panic!("{e:?}"),
        }
        assert_eq!(echo.calls(), 0);
    }
    client
        .call(to, Some(identity.node), &b"x"[..], SOON)
        .await
        .unwrap();
    // Also when a connection to the address is open, which stays as it is.
    let error = refused(&client, to, Some(other)).await;
    assert!(matches!(error, CallError::WrongNode { .. }), "{error:?}");
    let before = client.counters().dialled;
    client
        .call(to, Some(identity.node), &b"x"[..], SOON)
        .await
        .unwrap();
    assert_eq!((echo.calls(), client.counters().dialled), (2, before));
}

#[tokio::test]
async fn expired_certificates_are_recognised() {
    let authority = authority();
    let past = SystemTime::now() - DAY * 30;
    let valid = member(&authority, Role::Manager);
    let (server, echo) = server(&member_at(&authority, Role::Manager, past));
    let error = refused(&client(&valid), server.local_addr(), None).await;
    assert!(
        matches!(error, CallError::Clock { .. }) && error.to_string().contains("expired"),
        "{error}"
    );
    assert_eq!(echo.calls(), 0);
    let (server, echo) = super::server(&valid);
    let identity = member_at(&authority, Role::Manager, past);
    let (expired, to) = (client(&identity), server.local_addr());
    expired.call(to, None, &b"renew"[..], SOON).await.unwrap();
    let caller = echo.last_caller.lock().unwrap().map(|(caller, _)| caller);
    let node = identity.node;
    assert_eq!(caller, Some(PeerIdentity::Lapsed { node }));
    let mut stream = expired.open(to, None, &b"watch"[..], SOON).await.unwrap();
    assert!(stream.recv().await.is_err());
}

#[tokio::test]
async fn hour_of_clock_skew_is_tolerated() {
    let authority = authority();
    let client = client(&member(&authority, Role::Worker));
    let ahead = |by| member_at(&authority, Role::Manager, SystemTime::now() + by);
    let (server, _) = server(&ahead(Duration::from_secs(3000)));
    client
        .call(server.local_addr(), None, &b"x"[..], SOON)
        .await
        .unwrap();
    assert_eq!(client.clock_doubt(), None);
    let (ahead_by_a_day, _) = super::server(&ahead(DAY));
    let error = refused(&client, ahead_by_a_day.local_addr(), None).await;
    assert!(matches!(error, CallError::Clock { .. }), "{error:?}");
    assert_eq!(client.clock_doubt(), Some(error.to_string()));
    let (right, _) = super::server(&ahead(Duration::ZERO));
    let answer = client.call(right.local_addr(), None, &b"x"[..], SOON);
    answer.await.unwrap();
    assert_eq!(client.clock_doubt(), None);
}

#[tokio::test]
async fn joiner_reaches_the_pinned_manager() {
    let authority = authority();
    let (server, echo) = server(&member(&authority, Role::Manager));
    let joiner = Transport::bind(loopback(), patient()).unwrap();
    let pin = authority.digest();
    let answer = joiner
        .call_pinned(server.local_addr(), &pin, &b"join"[..], SOON)
        .await;
    assert_eq!(answer.unwrap(), "join");
    let (caller, from) = echo.last_caller.lock().unwrap().unwrap();
    assert_eq!(
        (caller, from),
        (PeerIdentity::Stranger, joiner.local_addr())
    );
    until(&server, |c| c.inbound_open == 0).await;
}

#[tokio::test]
async fn joiner_sends_nothing_to_wrong_cluster() {
    let (ours, theirs) = (authority(), authority());
    let (server, echo) = server(&member(&theirs, Role::Manager));
    let joiner = Transport::bind(loopback(), patient()).unwrap();
    let to = server.local_addr();
    let error = joiner
        .call_pinned(to, &ours.digest(), &b"secret"[..], SOON)
        .await;
    let error = error.unwrap_err();
    assert!(matches!(error, CallError::WrongCa { .. }), "{error:?}");
    until(&server, |c| c.handshakes_failed == 1).await;
    assert_eq!((echo.calls(), server.counters().accepted), (0, 0));
}

#[tokio::test]
async fn copied_ca_certificate_is_not_trusted() {
    let (ours, theirs) = (authority(), authority());
    let (server, echo) = server(&member(&theirs, Role::Manager));
    let showing = Credentials::new(member(&theirs, Role::Manager)).unwrap();
    let config = showing.with_ca(ours.cert_der()).server(&server.core.limits);
    server
        .core
        .endpoint
        .set_server_config(Some(config.unwrap()));
    let joiner = Transport::bind(loopback(), patient()).unwrap();
    let to = server.local_addr();
    let error = joiner
        .call_pinned(to, &ours.digest(), &b"secret"[..], SOON)
        .await;
    let error = error.unwrap_err();
    assert!(matches!(error, CallError::NotTrusted { .. }), "{error:?}");
    assert_eq!(echo.calls(), 0);
}

#[tokio::test]
async fn worker_cannot_admit_a_joiner() {
    let authority = authority();
    let (server, echo) = server(&member(&authority, Role::Worker));
    let joiner = Transport::bind(loopback(), patient()).unwrap();
    let to = server.local_addr();
    let error = joiner
        .call_pinned(to, &authority.digest(), &b"secret"[..], SOON)
        .await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("use the address of a manager"), "{error}");
    assert_eq!(echo.calls(), 0);
}

#[tokio::test]
async fn unreachable_manager_is_reported() {
    let limits = TransportLimits {
        handshake_timeout: Duration::from_millis(200),
        ..patient()
    };
    let joiner = Transport::bind(loopback(), limits).unwrap();
    let silent = std::net::UdpSocket::bind(loopback()).unwrap();
    let to = silent.local_addr().unwrap();
    let pin = authority().digest();
    let error = joiner.call_pinned(to, &pin, &b"secret"[..], SOON).await;
    let error = error.unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }), "{error:?}");
}
