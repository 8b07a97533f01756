use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use weft_base::session::Session;
use weft_lb::relay::RelaySpec;

use super::*;
use crate::client::DataplaneClient;
use crate::docker_sockets::{create, take_back};

async fn start(paths: &DataplanePaths) -> (Arc<ProcessTasks>, DataplaneClient) {
    let work = Arc::new(ProcessTasks::new(paths, 1024).unwrap());
    let listener = take_over(paths, &work).await.unwrap();
    tokio::spawn(answer_all(listener, work.clone()));
    let mut agent = DataplaneClient::connect(&paths.current()).await.unwrap();
    let (idle, no) = (RelaySpec::new(), Some(false));
    agent.want(Some(&idle), no, no).await.unwrap();
    (work, agent)
}

/// Starts a process that keeps both sockets, and returns their paths.
async fn keeping(dir: &Path) -> (Arc<ProcessTasks>, DataplaneClient, [PathBuf; 2]) {
    let files = ["tasks/docker.sock", "docker.sock"].map(|name| dir.join(name));
    let listeners = files.each_ref().map(|path| create(path).unwrap());
    let (process, mut agent) = start(&DataplanePaths::new(dir)).await;
    agent.keep_docker_sockets(Some(&listeners)).await.unwrap();
    (process, agent, files)
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_sockets_outlive_agent_and_process() {
    let dir = tempfile::tempdir().unwrap();
    let paths = DataplanePaths::new(dir.path());
    let (first, _, [tasks, users]) = keeping(dir.path()).await;
    let private = fs::metadata(dir.path().join("tasks")).unwrap();
    assert_eq!(private.permissions().mode() & 0o777, 0o700);
    assert!(!first.is_done());

    let (second, mut agent) = start(&paths).await;
    assert!(first.is_done() && !second.is_done());
    let kept = take_back(&paths, [&tasks, &users]).await;
    for (listener, path) in kept.into_iter().zip([&tasks, &users]) {
        let address = listener.unwrap().local_addr().unwrap();
        assert_eq!(address.as_pathname(), Some(&**path));
    }

    agent.keep_docker_sockets(None).await.unwrap();
    assert!(second.is_done());
    let kept = take_back(&paths, [&tasks, &users]).await;
    assert!(matches!(kept, [None, None]));
}

#[tokio::test(flavor = "multi_thread")]
async fn socket_without_its_file_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (_, _, [tasks, users]) = keeping(dir.path()).await;
    fs::remove_file(&tasks).unwrap();
    fs::create_dir(&tasks).unwrap();
    let kept = take_back(&DataplanePaths::new(dir.path()), [&tasks, &users]).await;
    assert!(matches!(kept, [None, Some(_)]));
    create(&tasks).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_process_finishes_its_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let (first, mut agent, _) = keeping(dir.path()).await;
    let [(mut user, client), (engine, mut docker)] = [(); 2].map(|()| UnixStream::pair().unwrap());
    let session = Session {
        client,
        engine,
        marker: None,
    };
    assert!(agent.relay(&session).await.unwrap());
    start(&DataplanePaths::new(dir.path())).await;
    assert!(!first.is_done() && !agent.relay(&session).await.unwrap());
    drop((agent, session));
    docker.write_u8(7).await.unwrap();
    assert_eq!(user.read_u8().await.unwrap(), 7);
}
