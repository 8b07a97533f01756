use super::*;
use std::os::unix::net::UnixStream;

#[test]
fn socket_is_private_and_removed_on_stop() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("run/weft.sock");
    let socket = ApiSocket::bind(&path, None).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, MODE);
    UnixStream::connect(&path).unwrap();
    drop(socket);
    assert!(!path.exists());
}

#[test]
fn socket_group_is_configurable() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.sock");
    // Unprivileged users may assign files only to their own groups.
    let group = nix::unistd::getgroups().unwrap().pop();
    let group = group.unwrap_or_else(nix::unistd::getgid);
    let _socket = ApiSocket::bind(&path, Some(group)).unwrap();
    let found = fs::metadata(&path).unwrap();
    assert_eq!((found.gid(), found.mode() & 0o7777), (group.as_raw(), MODE));
}

#[test]
fn second_agent_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.sock");
    let first = ApiSocket::bind(&path, None).unwrap();
    let error = ApiSocket::bind(&path, None).unwrap_err();
    assert!(matches!(error, SocketError::InUse { .. }), "{error}");
    UnixStream::connect(&path).unwrap();
    drop(first);
    ApiSocket::bind(&path, None).unwrap();
}

#[test]
fn stale_socket_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.sock");
    let mut killed = ApiSocket::bind(&path, None).unwrap();
    // A killed agent leaves the files, but no lock.
    drop(killed.take_listener());
    killed.path = dir.path().join("elsewhere");
    drop(killed);
    assert!(UnixStream::connect(&path).is_err());
    let _next = ApiSocket::bind(&path, None).unwrap();
    UnixStream::connect(&path).unwrap();
}

#[test]
fn kept_socket_is_resumed_or_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("docker.sock");
    fs::create_dir(&path).unwrap();
    let restart = |kept| {
        let mut socket = ApiSocket::resume(&path, None, kept).unwrap();
        let listener = socket.take_listener();
        socket.leave();
        (listener, Inode::at(&path).unwrap().unwrap())
    };
    let (kept, first) = restart(None);
    let (_withheld, second) = restart(kept);
    assert_eq!(first, second);
    assert_ne!(restart(None).1, first);
}

#[test]
fn unnamed_stale_socket_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.sock");
    drop(ApiSocket::bind(&path, None).unwrap());
    let new = suffixed(&path, NEW);
    drop(UnixListener::bind(&new).unwrap());
    let _next = ApiSocket::bind(&path, None).unwrap();
    assert!(!new.exists());
    UnixStream::connect(&path).unwrap();
}

#[test]
fn foreign_file_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "precious").unwrap();
    let link = dir.path().join("link");
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let dead = dir.path().join("dead.sock");
    drop(UnixListener::bind(&dead).unwrap());
    let live = dir.path().join("live.sock");
    let _live = UnixListener::bind(&live).unwrap();
    for (path, what) in [
        (&file, "regular file"),
        (&link, "symbolic link"),
        (&dead, "socket"),
        (&live, "socket"),
    ] {
        let error = ApiSocket::bind(path, None).unwrap_err().to_string();
        assert!(
            error.contains(&format!("{what} that weft did not create")),
            "{error}"
        );
        assert!(path.symlink_metadata().is_ok());
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
    UnixStream::connect(&live).unwrap();
}

#[test]
fn overlong_socket_path_is_rejected() {
    let path = Path::new("/tmp").join("x".repeat(MAX_PATH));
    let error = ApiSocket::bind(&path, None).unwrap_err();
    assert!(matches!(error, SocketError::TooLong { .. }), "{error}");
}
