use weft_api::publish;

use super::*;

fn host() -> HostPorts {
    let listening = [
        (Protocol::Tcp, 22, "0.0.0.0", 2),
        (Protocol::Tcp, 8080, "127.0.0.1", 1),
        (Protocol::Udp, 53, "::", 0),
        (Protocol::Udp, 67, "2001:db8::1", 0),
        (Protocol::Udp, 68, "192.0.2.1", 0),
    ];
    let listening =
        listening.map(|(protocol, port, ip, inode)| ((protocol, port, ip.parse().unwrap()), inode));
    HostPorts {
        listening: listening.into(),
        ephemeral: ephemeral("32768\t60999\n"),
        reserved: reserved("8080,40000-40002\n"),
        ..HostPorts::default()
    }
}

fn warnings(spec: &str) -> Vec<String> {
    let found = host().warnings(&publish::parse(spec).unwrap(), |_| true);
    found.iter().map(ToString::to_string).collect()
}

#[test]
fn ranges_of_ports_are_parsed() {
    assert_eq!(host().ephemeral, Some(32768..=60999));
    assert_eq!(host().reserved, BTreeSet::from([8080, 40000, 40001, 40002]));
}

#[test]
fn invalid_ranges_are_skipped() {
    assert_eq!(ephemeral(""), None);
    assert_eq!(ephemeral("1 x"), None);
    assert_eq!(reserved("\n"), BTreeSet::new());
    assert_eq!(reserved("1-x,7"), BTreeSet::from([7]));
}

#[test]
fn listener_on_published_port_is_reported() {
    for spec in [
        "22:22",
        "published=22,target=22,ip=192.0.2.1",
        "published=8080,target=80,ip=127.0.0.1",
        "53:53/udp",
    ] {
        let warnings = warnings(spec);
        assert_eq!(warnings.len(), 1, "{spec}: {warnings:?}");
        assert!(warnings[0].contains("listens on port"), "{warnings:?}");
    }
    for spec in [
        "8081:80",
        // The program remains reachable at 127.0.0.1.
        "8080:80",
        "22:22/udp",
        "53:53/tcp",
        "published=8080,target=80,ip=192.0.2.1",
        // The listener may be the data-plane process.
        "published=8080,target=80,source=proxy-v2",
        "published=8080,target=80,source=proxy-v2,mode=host,ip=127.0.0.1",
    ] {
        assert_eq!(warnings(spec), [""; 0], "{spec}");
    }
}

#[test]
fn ephemeral_port_is_reported_unless_reserved() {
    for (spec, said) in [
        ("32768:80", "includes published port 32768/tcp;"),
        ("60999-61000:1-2", "includes published port 60999/tcp;"),
        ("39999-40003:1-5", "published ports 39999/tcp, 40003/tcp;"),
        ("50000-50009:1-10/udp", "published ports 50000-50009/udp;"),
    ] {
        let warnings = warnings(spec);
        assert_eq!(warnings.len(), 1, "{spec}: {warnings:?}");
        assert!(warnings[0].contains(said), "{warnings:?}");
        assert!(warnings[0].contains("range 32768-60999 "), "{warnings:?}");
    }
    for spec in ["32767:80", "61000:80", "40000-40002:1-3"] {
        assert_eq!(warnings(spec), [""; 0], "{spec}");
    }
}

#[test]
fn port_warning_is_shortened() {
    let ports: Vec<Port> = (0..20)
        .flat_map(|n| publish::parse(&format!("{}:80", 40_010 + 2 * n)).unwrap())
        .collect();
    let warnings = host().warnings(&ports, |_| true);
    assert!(
        warnings[0].reason.contains("40024/tcp, and others"),
        "{warnings:?}"
    );
}

#[test]
fn this_host_is_read() {
    let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let published = publish::parse(&format!("{port}:80")).unwrap();
    let warnings = HostPorts::read().unwrap().warnings(&published, |_| true);
    assert!(
        warnings[0]
            .reason
            .contains(&format!("listens on port {port}/tcp")),
        "{warnings:?}"
    );
}
