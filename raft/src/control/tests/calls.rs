use weft_model::topic::Topic;

use super::cluster::shut;
use super::*;

/// Answers with the caller and the body, and refuses an empty body.
struct Echo;

fn echo(caller: NodeId, body: &[u8]) -> Result<Vec<u8>, String> {
    body.first().ok_or("empty")?;
    Ok([caller.to_string().as_bytes(), body].concat())
}

impl NodeHandler for Echo {
    fn call(
        &self,
        caller: NodeId,
        _: Topic,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move { echo(caller, &body) })
    }

    fn stream(&self, caller: NodeId, _: Topic, body: Vec<u8>) -> Result<StreamTask, String> {
        let first = echo(caller, &body)?;
        Ok(Box::new(|mut stream| {
            Box::pin(async move {
                stream.send(first).await.unwrap();
                let frame = stream.recv().await.unwrap().unwrap();
                stream.send(frame).await.unwrap();
                stream.finish();
            })
        }))
    }
}

async fn manager_and_workers() -> [TestAgent; 3] {
    let manager = TestAgent::first().await;
    let worker = TestAgent::joined(&manager, Role::Worker).await;
    let other = TestAgent::joined(&manager, Role::Worker).await;
    let last = manager.network("web").await.unwrap().revision;
    let all = [manager, worker, other];
    for agent in &all {
        agent.plane.wait_revision(last, LONG).await.unwrap();
        agent.plane.serve_nodes(Arc::new(Echo));
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn topics_authorise_calls_and_streams() {
    let all = manager_and_workers().await;
    for (from, to, topic, body, refusal) in [
        (0, 1, Topic::OwnNumbers, "any", None),
        (1, 0, Topic::ServiceNumbers, "any", None),
        (1, 2, Topic::TestPath, "any", None),
        (1, 2, Topic::OwnNumbers, "any", Some("only managers")),
        (1, 0, Topic::OwnNumbers, "any", Some("only managers")),
        (1, 2, Topic::Observe, "any", Some("only managers")),
        (0, 1, Topic::Container, "any", None),
        (1, 2, Topic::Container, "any", Some("only managers")),
        (1, 2, Topic::Image, "any", None),
        (1, 0, Topic::EventReasons, "any", Some("only managers")),
        (0, 1, Topic::TestPath, "", Some("empty")),
        (1, 1, Topic::TestPath, "any", Some("not another node")),
    ] {
        let (from, to) = (&all[from], all[to].id());
        let call = from.plane.call(to, topic, body.into(), LONG).await;
        let stream = from.plane.open_stream(to, topic, body.into(), LONG).await;
        if let Some(why) = refusal {
            for error in [call.unwrap_err(), stream.unwrap_err()] {
                assert!(error.to_string().contains(why), "{error}");
            }
            continue;
        }
        let (expected, mut stream) = (echo(from.id(), body.as_bytes()).unwrap(), stream.unwrap());
        assert_eq!(call.unwrap(), expected);
        assert_eq!(stream.recv().await.unwrap().unwrap(), expected);
        stream.send("more").await.unwrap();
        assert_eq!(stream.recv().await.unwrap().unwrap(), "more");
        assert_eq!(stream.recv().await.unwrap(), None);
    }
    shut(all).await;
}

/// Sends without end, and echoes calls.
struct Flood;

impl NodeHandler for Flood {
    fn call(&self, _: NodeId, _: Topic, body: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async { Ok(body) })
    }

    fn stream(&self, _: NodeId, _: Topic, _: Vec<u8>) -> Result<StreamTask, String> {
        Ok(Box::new(|mut stream| {
            Box::pin(async move { while stream.send(vec![0; 1 << 16]).await.is_ok() {} })
        }))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unread_logs_hold_back_only_themselves() {
    let all = manager_and_workers().await;
    all[1].plane.serve_nodes(Arc::new(Flood));
    let open = |topic| {
        all[0]
            .plane
            .open_stream(all[1].id(), topic, Vec::new(), LONG)
    };
    let mut unread = Vec::new();
    for _ in 0..weft_transport::TransportLimits::default().max_streams {
        unread.push(open(Topic::TaskLogs).await.unwrap());
    }
    let refusal = open(Topic::TaskLogs).await.unwrap_err();
    assert!(!matches!(refusal, NodeCallError::TimedOut), "{refusal}");
    let others = [open(Topic::Assignments).await, open(Topic::Observe).await];
    for mut stream in others.map(Result::unwrap).into_iter().chain(unread.pop()) {
        for _ in 0..32 {
            tokio::time::timeout(LONG, stream.recv())
                .await
                .unwrap()
                .unwrap();
        }
    }
    drop(unread);
    shut(all).await;
}
