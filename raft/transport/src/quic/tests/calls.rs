use super::*;

#[tokio::test]
async fn handler_knows_the_caller() {
    let authority = authority();
    let (manager, worker) = (
        member(&authority, Role::Manager),
        member(&authority, Role::Worker),
    );
    let (server, echo) = server(&manager);
    let client = client(&worker);
    let to = server.local_addr();
    for len in [0, 1, 4, 1000, 1 << 20, 16 << 20] {
        let body: Vec<u8> = (0..len).map(|i| i as u8).collect();
        let answer = client
            .call(to, Some(manager.node), body.clone(), SOON)
            .await;
        assert_eq!(answer.unwrap(), body, "{len}");
    }
    let expected = PeerIdentity::Member {
        issued: 0,
        node: worker.node,
        role: Role::Worker,
        cluster: CLUSTER,
    };
    let from = client.local_addr();
    assert_eq!(*echo.last_caller.lock().unwrap(), Some((expected, from)));
    let (ours, theirs) = (client.counters(), server.counters());
    assert_eq!((ours.dialled, ours.calls_made), (1, 6));
    assert_eq!((theirs.accepted, theirs.calls_served), (1, 6));
    assert_eq!((ours.outbound_open, theirs.inbound_open), (1, 1));
    let link = &client.links()[0];
    assert_eq!(
        (link.node, link.addr, link.outbound),
        (manager.node, to, true)
    );
    assert_eq!(server.links()[0].node, worker.node);
}

#[tokio::test]
async fn calls_work_over_both_families() {
    let authority = authority();
    let (a, b) = (
        member(&authority, Role::Manager),
        member(&authority, Role::Manager),
    );
    for (listen, dial) in [
        ("[::1]:0", "::1"),
        ("[::]:0", "127.0.0.1"),
        ("0.0.0.0:0", "127.0.0.1"),
    ] {
        let server = Transport::bind(listen.parse().unwrap(), patient()).unwrap();
        let echo = Arc::new(Echo::default());
        server.serve(echo.clone());
        server.set_identity(a.clone()).unwrap();
        let to = SocketAddr::new(dial.parse().unwrap(), server.local_addr().port());
        for from in ["[::]:0", "127.0.0.1:0"] {
            if dial == "::1" && from != "[::]:0" {
                continue;
            }
            let client = Transport::bind(from.parse().unwrap(), patient()).unwrap();
            client.set_identity(b.clone()).unwrap();
            client
                .call(to, Some(a.node), &b"x"[..], SOON)
                .await
                .unwrap();
            let (_, seen) = echo.last_caller.lock().unwrap().unwrap();
            assert_eq!(seen.ip(), to.ip(), "{listen} {from}");
        }
    }
}

#[tokio::test]
async fn concurrent_calls_share_one_dial() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, echo) = server(&identity);
    let client = client(&member(&authority, Role::Worker));
    let calls = (0..100u32).map(|i| {
        let (client, to) = (client.clone(), server.local_addr());
        async move {
            let body = i.to_be_bytes().to_vec();
            assert_eq!(
                client.call(to, None, body.clone(), SOON).await.unwrap(),
                body
            );
        }
    });
    futures_util::future::join_all(calls).await;
    assert_eq!(echo.calls(), 100);
    assert_eq!(
        (client.counters().dialled, server.counters().accepted),
        (1, 1)
    );
}

#[tokio::test]
async fn node_without_identity_is_silent() {
    let authority = authority();
    let nobody = Transport::bind(loopback(), patient()).unwrap();
    let error = nobody.call(loopback(), None, &b"x"[..], SOON).await;
    assert!(matches!(error, Err(CallError::NoIdentity)), "{error:?}");
    nobody.serve(Arc::new(Echo::default()));
    let client = client(&member(&authority, Role::Worker));
    let wait = Duration::from_millis(300);
    let error = client
        .call(nobody.local_addr(), None, &b"x"[..], wait)
        .await;
    let error = error.unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }), "{error:?}");
    assert!(!error.maybe_delivered());
    nobody
        .set_identity(member(&authority, Role::Manager))
        .unwrap();
    client
        .call(nobody.local_addr(), None, &b"x"[..], SOON)
        .await
        .unwrap();
}

#[tokio::test]
async fn restarted_server_is_reached() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, _) = server(&identity);
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    for _ in 0..3 {
        client.call(to, None, &b"x"[..], SOON).await.unwrap();
    }
    server.close().await;
    let again = Transport::bind(to, patient()).unwrap();
    again.set_identity(identity).unwrap();
    again.serve(Arc::new(Echo::default()));
    client.call(to, None, &b"x"[..], SOON).await.unwrap();
    assert_eq!(client.counters().dialled, 2);
}

#[tokio::test]
async fn killed_server_resets_connections() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let limits = TransportLimits {
        idle_timeout: SOON * 6,
        ..patient()
    };
    let bind = |to| {
        Transport::bind_as(Arc::new(SystemNetwork), to, limits.clone(), identity.key()).unwrap()
    };
    let first = bind(loopback());
    first.set_identity(identity.clone()).unwrap();
    first.serve(Arc::new(Echo::default()));
    let to = first.local_addr();
    let client = Transport::bind(loopback(), limits.clone()).unwrap();
    client
        .set_identity(member(&authority, Role::Worker))
        .unwrap();
    let peer = client.core.peer(to, None).await.unwrap();
    client.call(to, None, &b"x"[..], SOON).await.unwrap();
    // Like a killed process: the port is free, and no peer was notified.
    first.core.socket.shut();
    let second = bind(to);
    second.set_identity(identity.clone()).unwrap();
    second.serve(Arc::new(Echo::default()));
    let begun = Instant::now();
    let lost = timeout(SOON, peer.connection.closed()).await.unwrap();
    assert_eq!(lost, quinn::ConnectionError::Reset);
    assert!(begun.elapsed() < SOON);
    client.call(to, None, &b"x"[..], SOON).await.unwrap();
}

#[tokio::test]
async fn silent_peer_is_detected() {
    let authority = authority();
    // The timeout of the dialling side applies.
    let limits = TransportLimits {
        idle_timeout: TransportLimits::default().idle_timeout,
        ..patient()
    };
    let (server, _) = server(&member(&authority, Role::Manager));
    let (client, _) = server_with(&member(&authority, Role::Worker), limits);
    let to = server.local_addr();
    let begun = Instant::now();
    let peer = client.core.peer(to, None).await.unwrap();
    server.core.socket.shut();
    let lost = timeout(SOON, peer.connection.closed()).await.unwrap();
    assert_eq!(lost, quinn::ConnectionError::TimedOut);
    assert!(begun.elapsed() > Duration::from_secs(1));
    until(&client, |c| c.outbound_open == 0).await;
}

#[tokio::test]
async fn slow_call_times_out_alone() {
    let authority = authority();
    let (server, echo) = server(&member(&authority, Role::Manager));
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    client.call(to, None, &b"x"[..], SOON).await.unwrap();
    let wait = Duration::from_millis(500);
    let error = client.call(to, None, &b"wait"[..], wait).await.unwrap_err();
    assert!(matches!(error, CallError::TimedOut { .. }), "{error:?}");
    assert!(error.maybe_delivered());
    client.call(to, None, &b"x"[..], SOON).await.unwrap();
    echo.release.notify_one();
    assert_eq!(client.counters().dialled, 1);
    assert_eq!(server.counters().closed_truncated, 0);
}

#[tokio::test]
async fn oversized_body_is_rejected() {
    let authority = authority();
    let (server, _) = server(&member(&authority, Role::Manager));
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    let body = vec![0; (16 << 20) + 1];
    let error = client.call(to, None, body, SOON).await.unwrap_err();
    assert!(matches!(error, CallError::TooLarge { .. }), "{error:?}");
    let error = client.call(to, None, &b"big"[..], SOON).await.unwrap_err();
    assert!(matches!(error, CallError::Lost { .. }), "{error:?}");
    client.call(to, None, &b"x"[..], SOON).await.unwrap();
    assert_eq!(client.counters().dialled, 1);
}

#[tokio::test]
async fn new_certificate_keeps_connections() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, _) = server(&identity);
    let client = client(&member(&authority, Role::Worker));
    let to = server.local_addr();
    let mut stream = client.open(to, None, &b"first"[..], SOON).await.unwrap();
    assert_eq!(stream.recv().await.unwrap().unwrap(), "first");
    let key = NodeKey::from_der(&identity.key().to_der()).unwrap();
    let csr = key.csr().unwrap();
    let cert = authority.sign(&csr, Role::Manager, DAY * 2, SystemTime::now());
    let renewed = Identity::new(key, &cert.unwrap(), authority.cert_der()).unwrap();
    server.set_identity(Arc::new(renewed)).unwrap();
    stream.send(&b"second"[..]).await.unwrap();
    assert_eq!(stream.recv().await.unwrap().unwrap(), "second");
    let other = super::client(&member(&authority, Role::Worker));
    other
        .call(to, Some(identity.node), &b"x"[..], SOON)
        .await
        .unwrap();
    let renewed = server.identity().unwrap();
    assert!(renewed.not_after > identity.not_after);
}

#[tokio::test]
async fn disconnect_closes_both_directions() {
    let authority = authority();
    let (a, b) = (
        member(&authority, Role::Manager),
        member(&authority, Role::Manager),
    );
    let ((one, _), (two, _)) = (server(&a), server(&b));
    one.call(two.local_addr(), None, &b"x"[..], SOON)
        .await
        .unwrap();
    two.call(one.local_addr(), None, &b"x"[..], SOON)
        .await
        .unwrap();
    assert_eq!(one.links().len(), 2);
    one.disconnect(b.node);
    until(&one, |c| c.inbound_open + c.outbound_open == 0).await;
    until(&two, |c| c.inbound_open + c.outbound_open == 0).await;
    two.call(one.local_addr(), None, &b"x"[..], SOON)
        .await
        .unwrap();
}

#[tokio::test]
async fn closed_transport_rejects_calls() {
    let authority = authority();
    let (server, _) = server(&member(&authority, Role::Manager));
    let client = client(&member(&authority, Role::Worker));
    client.close().await;
    let error = client
        .call(server.local_addr(), None, &b"x"[..], SOON)
        .await;
    assert!(matches!(error, Err(CallError::Closed)), "{error:?}");
}

#[tokio::test]
async fn close_releases_handler_and_port() {
    let authority = authority();
    let identity = member(&authority, Role::Manager);
    let (server, echo) = server(&identity);
    let client = client(&member(&authority, Role::Worker));
    client
        .call(server.local_addr(), None, &b"x"[..], SOON)
        .await
        .unwrap();
    server.close().await;
    let begun = Instant::now();
    while Arc::strong_count(&echo) > 1 {
        assert!(begun.elapsed() < SOON);
        tokio::task::yield_now().await;
    }
    let to = client.local_addr();
    drop(client);
    while let Err(e) = Transport::bind(to, patient()) {
        assert!(begun.elapsed() < SOON, "{e}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn managers_precede_many_workers() {
    let authority = authority();
    let limits = TransportLimits {
        overflow_from: 1,
        ..patient()
    };
    let (server, _echo) = server_with(&member(&authority, Role::Manager), limits);
    let clients =
        [Role::Worker, Role::Worker, Role::Manager].map(|role| client(&member(&authority, role)));
    server.set_managers([clients[2].local_addr()]);
    for (client, is_separate) in clients.iter().zip([false, true, false]) {
        let thread = client.call(server.local_addr(), None, "thread", SOON).await;
        assert_eq!(thread.unwrap() == overflow::THREAD_NAME, is_separate);
    }
}
