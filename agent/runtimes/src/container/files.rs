//! Contents of `/etc/resolv.conf` and `/etc/hosts` in a container.

use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;

use weft_lb::dns::{OWN_ADDRESS, ResolvConf};

/// Returns the contents of `/etc/resolv.conf`: the DNS server inside the container, and the host's search
/// domains. `ndots:0` makes resolvers query every name as it is first, even a single label (resolv.conf(5)).
pub(super) fn resolv_conf(host: &ResolvConf) -> String {
    let mut text = format!("# Written by weft.\nnameserver {OWN_ADDRESS}\n");
    if !host.search.is_empty() {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "search {}", host.search.join(" "));
    }
    text.push_str("options ndots:0\n");
    text
}

/// Reads the host's own file. The result is empty if the file cannot be read.
pub(super) fn host_resolv_conf() -> ResolvConf {
    let text = fs::read("/etc/resolv.conf").unwrap_or_default();
    ResolvConf::parse(&text)
}

const LOCALHOST: &str = "\
# Written by weft.
127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
";

/// An address of the container with its names, the canonical one first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostsEntry {
    pub(super) address: IpAddr,
    pub(super) names: Vec<String>,
}

/// Returns the contents of `/etc/hosts`: localhost and the container's own names (hosts(5)).
pub(super) fn hosts(entries: &[HostsEntry]) -> String {
    let mut text = LOCALHOST.to_owned();
    for entry in entries {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{}\t{}", entry.address, entry.names.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn hosts_file_has_localhost_and_own_names() {
        let text = hosts(&[
            HostsEntry {
                address: Ipv4Addr::new(10, 0, 1, 2).into(),
                names: vec!["api".to_owned(), "api.web".to_owned(), "backend".to_owned()],
            },
            HostsEntry {
                address: Ipv4Addr::new(10, 0, 2, 9).into(),
                names: vec!["api".to_owned()],
            },
        ]);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert_eq!(
            lines,
            [
                "127.0.0.1\tlocalhost",
                "::1\tlocalhost ip6-localhost ip6-loopback",
                "10.0.1.2\tapi api.web backend",
                "10.0.2.9\tapi",
            ]
        );
    }

    #[test]
    fn resolv_conf_uses_embedded_dns_without_search() {
        let host = ResolvConf::parse(b"nameserver 192.0.2.1\nsearch a.example b.example\n");
        let text = resolv_conf(&host);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        let expected = [
            "nameserver 127.0.0.11",
            "search a.example b.example",
            "options ndots:0",
        ];
        assert_eq!(lines, expected);
        assert!(!resolv_conf(&ResolvConf::default()).contains("search"));
    }
}
