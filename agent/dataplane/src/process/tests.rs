use std::fs;
use std::os::unix::fs::PermissionsExt;

use weft_lb::relay::RelaySpec;

use super::*;
use crate::client::DataplaneClient;
use crate::task_socket::{create, take_back};

async fn start(paths: &DataplanePaths) -> (Arc<ProcessTasks>, DataplaneClient) {
    let work = Arc::new(ProcessTasks::new(paths, 1024).unwrap());
    let listener = take_over(paths, &work).await.unwrap();
    tokio::spawn(answer_all(listener, work.clone()));
    let mut agent = DataplaneClient::connect(&paths.current()).await.unwrap();
    let (idle, no) = (RelaySpec::new(), Some(false));
    agent.want(Some(&idle), no, no).await.unwrap();
    (work, agent)
}

#[tokio::test(flavor = "multi_thread")]
async fn task_socket_outlives_agent_and_process() {
    let dir = tempfile::tempdir().unwrap();
    let paths = DataplanePaths::new(dir.path());
    let path = dir.path().join("tasks/docker.sock");
    let listener = create(&path).unwrap();
    let private = fs::metadata(dir.path().join("tasks")).unwrap();
    assert_eq!(private.permissions().mode() & 0o777, 0o700);
    let (first, mut agent) = start(&paths).await;
    agent.keep_task_socket(Some(&listener)).await.unwrap();
    drop((agent, listener));
    assert!(!first.is_done());

    let (second, mut agent) = start(&paths).await;
    assert!(first.is_done() && !second.is_done());
    let _waiting = UnixStream::connect(&path).await.unwrap();
    take_back(&paths, &path).await.unwrap().accept().unwrap();

    agent.keep_task_socket(None).await.unwrap();
    assert!(second.is_done());
    assert!(take_back(&paths, &path).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn task_socket_without_its_file_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let paths = DataplanePaths::new(dir.path());
    let path = dir.path().join("docker.sock");
    let (_, mut agent) = start(&paths).await;
    let listener = create(&path).unwrap();
    agent.keep_task_socket(Some(&listener)).await.unwrap();
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    assert!(take_back(&paths, &path).await.is_none());
    create(&path).unwrap();
}

#[test]
fn released_process_has_no_task_socket() {
    let hello = r#"{"protocol": 4, "build": "a", "version": "0.2.0", "pid": 7}"#;
    let hello: Hello = serde_json::from_str(hello).unwrap();
    assert_eq!((hello.protocol, hello.has_task_socket), (PROTOCOL, false));
}
