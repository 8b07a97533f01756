use std::path::Path;

use super::file::{FileDocker, FileEncryption, FileTiming};
use super::*;

/// Example configuration for new hosts.
const EXAMPLE: &str = include_str!("../../../../deploy/config/weft.toml");

fn file(text: &str) -> (tempfile::TempDir, Overrides) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.toml");
    std::fs::write(&path, text).unwrap();
    let overrides = Overrides {
        file: Some(path),
        ..Overrides::default()
    };
    (dir, overrides)
}

fn refused(text: &str) -> String {
    let (_dir, overrides) = file(text);
    let error = Config::load(overrides).unwrap_err().to_string();
    assert!(!error.contains('\n'), "{error}");
    error
}

#[test]
fn empty_file_uses_defaults() {
    let (_dir, overrides) = file("");
    let config = Config::load(overrides).unwrap();
    assert_eq!(config.data_dir, Path::new("/var/lib/weft"));
    assert_eq!(config.socket, Path::new("/run/weft/weft.sock"));
    assert_eq!(config.netns_dir(), Path::new("/run/weft/netns"));
    assert_eq!(config.timing, Timing::default());
}

#[test]
fn example_lists_all_keys_with_defaults() {
    let (_dir, example) = file(EXAMPLE);
    let (_empty, nothing) = file("");
    assert_eq!(
        Config::load(example).unwrap(),
        Config::load(nothing).unwrap()
    );
    // Keys without a default are commented out.
    let text = EXAMPLE.replace("\n# node-name =", "\nnode-name =");
    let text = text.replace("\n# metrics =", "\nmetrics =");
    let text = text.replace("\n# socket-group =", "\nsocket-group =");
    let text = text.replace("\n# protocol =", "\nprotocol =");
    let text = text.replace("\n# gateway-subnet =", "\ngateway-subnet =");
    let text = text.replace("\n# networks =", "\nnetworks =");
    let text = text.replace("\n# heartbeat =", "\nheartbeat =");
    let text = text.replace("\n# election-", "\nelection-");
    let text = text.replace("\n# detection =", "\ndetection =");
    // Destructure all fields: a new key does not compile until this test covers it.
    let File {
        data_dir,
        run_dir,
        socket,
        socket_group,
        node_name,
        log_format,
        log_level,
        resync,
        metrics,
        protocol,
        gateway_subnet,
        manage_firewall,
        timing,
        encryption,
        docker,
    } = File::parse(Path::new("weft.toml"), &text).unwrap();
    assert!(data_dir.is_some() && run_dir.is_some() && socket.is_some() && node_name.is_some());
    assert!(log_format.is_some() && log_level.is_some() && resync.is_some());
    assert!(metrics.is_some() && protocol.is_some() && socket_group.is_some());
    assert!(gateway_subnet.is_some() && manage_firewall.is_some());
    let FileEncryption { path, rekey } = encryption.unwrap();
    assert!(path.is_some() && rekey.is_some());
    let FileDocker {
        tasks,
        enabled,
        networks,
        socket,
    } = docker.unwrap();
    assert_eq!(tasks, Some(true));
    assert!(enabled.is_some() && networks.is_some() && socket.is_some());
    let FileTiming {
        heartbeat,
        election_min,
        election_max,
        detection,
    } = timing.unwrap();
    let shown = [heartbeat, election_min, election_max, detection].map(|span| span.unwrap().0);
    assert_eq!(shown, values(Timing::default()));
}

fn values(timing: Timing) -> [Duration; 4] {
    [
        timing.heartbeat,
        timing.election_min,
        timing.election_max,
        timing.detection,
    ]
}

#[test]
fn written_timing_counts_as_written() {
    let keys = ["heartbeat", "election-min", "election-max", "detection"];
    for written in [[50, 150, 300, 1000], [200, 600, 1200, 4000]] {
        let lines = keys
            .iter()
            .zip(written)
            .map(|(key, ms)| format!("{key} = '{ms}ms'\n"));
        let text = format!("[timing]\n{}", lines.collect::<String>());
        let file = File::parse(Path::new("weft.toml"), &text).unwrap();
        let timing = file.timing.unwrap().into_timing();
        assert_eq!(values(timing), written.map(Duration::from_millis));
    }
}

#[test]
fn every_key_is_read() {
    let (_dir, overrides) = file(
        r#"
        data-dir = "/d"
        run-dir = "/r"
        socket = "/s/weft.sock"
        socket-group = "root"
        node-name = "h1"
        log-format = "json"
        log-level = "debug"
        resync = "10s"
        metrics = "[::1]:9100"
        protocol = 14
        gateway-subnet = "10.200.0.0/20"
        manage-firewall = false
        [timing]
        heartbeat = "100ms"
        election-min = "300ms"
        election-max = "600ms"
        detection = "2s"
        [encryption]
        path = "userspace-port"
        rekey = "2s"
        [docker]
        enabled = false
        networks = ["app"]
        tasks = false
        socket = "/s/docker.sock"
        "#,
    );
    let millis = Duration::from_millis;
    let expected = Config {
        data_dir: "/d".into(),
        run_dir: "/r".into(),
        socket: "/s/weft.sock".into(),
        socket_group: Some(Gid::from_raw(0)),
        node_name: Some("h1".into()),
        log_format: LogFormat::Json,
        log_level: "debug".into(),
        resync: millis(10_000),
        metrics: Some("[::1]:9100".parse().unwrap()),
        protocol: Some(14),
        gateway_subnet: Some("10.200.0.0/20".parse().unwrap()),
        manage_firewall: false,
        timing: Timing {
            heartbeat: millis(100),
            election_min: millis(300),
            election_max: millis(600),
            detection: millis(2000),
        },
        encryption: Encryption {
            path: EncryptionPath::UserspacePort,
            rekey: millis(2000),
        },
        docker: Docker {
            enabled: false,
            networks: Some(["app".to_owned()].into()),
            tasks: false,
            socket: "/s/docker.sock".into(),
        },
    };
    assert_eq!(Config::load(overrides).unwrap(), expected);
}

#[test]
fn flags_override_file() {
    let (_dir, mut overrides) = file("run-dir = '/r'\nlog-level = 'debug'");
    overrides.run_dir = Some("/other".into());
    let config = Config::load(overrides).unwrap();
    assert_eq!(config.socket, Path::new("/other/weft.sock"));
    assert_eq!(config.log_level, "debug");
}

#[test]
fn config_error_has_file_and_line() {
    let error = refused("data-dir = '/d'\nencrypted = true\n");
    assert!(error.contains("weft.toml:2: "), "{error}");
    assert!(
        error.contains("encrypted") && error.contains("data-dir"),
        "{error}"
    );
    assert!(refused("[timing]\nheartbeat = '5'").contains("500ms, 5s, 2m"));
    assert!(refused("[timing]\nelection = '5s'").contains("election-min"));
    assert!(refused("data-dir = ").contains("weft.toml:1: "));
    assert!(refused("log-format = 'xml'").contains("json"));
}

#[test]
fn conflicting_values_are_rejected() {
    assert!(refused("data-dir = 'd'").contains("not an absolute path"));
    assert!(refused("data-dir = '/x'\nrun-dir = '/x'").contains("must survive reboots"));
    assert!(refused("node-name = 'a b'").contains("not a node name"));
    assert_eq!(group("54321").unwrap().as_raw(), 54321);
    let refusal = refused("socket-group = 'no-such-group'");
    assert!(
        refusal.contains("`no-such-group`") && refusal.contains("groupadd"),
        "{refusal}"
    );
    assert!(refused("resync = '0ms'").contains("the minimum is 100ms"));
    let refusal = refused("[encryption]\nrekey = '500ms'");
    assert!(
        refusal.contains("500ms") && refusal.contains("1s to 24h"),
        "{refusal}"
    );
    let refusal = refused("[encryption]\npath = 'user'");
    assert!(
        refusal.contains("`user`") && refusal.contains("userspace-port"),
        "{refusal}"
    );
    assert!(refused("[docker]\nsocket = '/run/weft/docker.sock'").contains("that weft serves"));
    assert!(refused("[docker]\nnetworks = ['my.app']").contains("docker.networks: `my.app`"));
    for (range, reason) in [
        ("10.200.0.0/12", "/16 to /30"),
        ("10.200.0.9/20", "write 10.200.0.0/20"),
        ("169.254.8.0/22", "link-local"),
    ] {
        let refusal = refused(&format!("gateway-subnet = '{range}'"));
        assert!(
            refusal.contains(range) && refusal.contains(reason),
            "{refusal}"
        );
    }
    assert!(refused("[timing]\nelection-min = '60ms'").contains("twice timing.heartbeat"));
    assert!(refused("[timing]\nelection-max = '100ms'").contains("longer than"));
    assert!(refused("[timing]\ndetection = '200ms'").contains("timing.detection"));
}

#[test]
fn explicit_config_file_must_exist() {
    let overrides = Overrides {
        file: Some("/nonexistent/weft.toml".into()),
        ..Overrides::default()
    };
    let error = Config::load(overrides).unwrap_err();
    assert!(matches!(error, ConfigError::Read { .. }), "{error}");
}

#[test]
fn cli_and_agent_use_same_socket() {
    let path = |path: &str| Some(PathBuf::from(path));
    assert_eq!(client_socket(path("/s"), path("/r")), Path::new("/s"));
    assert_eq!(client_socket(None, path("/r")), Path::new("/r/weft.sock"));
}
