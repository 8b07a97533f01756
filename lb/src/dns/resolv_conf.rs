use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// Address of the DNS server inside containers.
pub const OWN_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Returns the server's address that a plugin reports for an interface. Podman removes a network's servers from a
/// container that leaves it, so each interface needs its own.
pub fn address_for(ifname: &str) -> Ipv4Addr {
    match ifname
        .strip_prefix("eth")
        .and_then(|number| number.parse().ok())
    {
        Some(0) => OWN_ADDRESS,
        Some(number) => Ipv4Addr::new(127, 0, 11, number),
        None => {
            let [.., high, low] = weft_netns::fnv1a(ifname.as_bytes()).to_be_bytes();
            Ipv4Addr::new(127, 11, high, low)
        }
    }
}
/// Limit for name servers (`MAXNS`, resolv.conf(5)).
const NAME_SERVERS_MAX: usize = 3;
/// Limit for search domains (resolv.conf(5): "unlimited" since glibc 2.26; six before).
const SEARCH_MAX: usize = 16;

/// Content of a host's `/etc/resolv.conf` (resolv.conf(5)).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// Name servers in order of preference.
    pub name_servers: Vec<NameServer>,
    /// Ignored name servers: the containers' own DNS address would cause a forwarding loop.
    pub refused: Vec<IpAddr>,
    /// Search domains.
    pub search: Vec<String>,
    /// Timeout per name server, if configured.
    pub timeout: Option<Duration>,
    /// Number of attempts over all name servers, if configured.
    pub attempts: Option<u32>,
    /// Whether queries use TCP only (`use-vc`).
    pub tcp_only: bool,
}

/// An upstream resolver of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServer {
    /// Its address.
    pub address: IpAddr,
    /// Name or index of the interface for a link-local address (RFC 4007 section 11).
    pub interface: Option<String>,
}

impl ResolvConf {
    /// Parses the file's content; pass an empty slice if the file is missing. Ignores unknown lines, as
    /// resolvers do; comments may have any encoding.
    pub fn parse(text: &[u8]) -> Self {
        let mut conf = Self::default();
        for line in String::from_utf8_lossy(text).lines() {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("nameserver") => conf.name_server(words.next().unwrap_or_default()),
                Some("search" | "domain") => {
                    // The last entry wins.
                    conf.search = words.map(str::to_owned).take(SEARCH_MAX).collect();
                }
                Some("options") => words.for_each(|option| conf.option(option)),
                _ => {}
            }
        }
        if conf.name_servers.is_empty() && conf.refused.is_empty() {
            // "If no nameserver entries are present, the default is to use the name server on the local
            // machine."
            conf.name_servers.push(NameServer {
                address: Ipv4Addr::LOCALHOST.into(),
                interface: None,
            });
        }
        conf
    }

    fn name_server(&mut self, text: &str) {
        let (address, interface) = match text.split_once('%') {
            Some((address, interface)) => (address, Some(interface.to_owned())),
            None => (text, None),
        };
        let Ok(address) = address.parse::<IpAddr>() else {
            return;
        };
        if address.to_canonical() == IpAddr::V4(OWN_ADDRESS) {
            self.refused.push(address);
        } else if self.name_servers.len() < NAME_SERVERS_MAX {
            self.name_servers.push(NameServer { address, interface });
        }
    }

    fn option(&mut self, option: &str) {
        self.tcp_only |= option == "use-vc";
        let Some((name, value)) = option.split_once(':') else {
            return;
        };
        let Ok(value) = value.parse::<u32>() else {
            return;
        };
        // Limits from resolv.conf(5).
        match name {
            "timeout" => self.timeout = Some(Duration::from_secs(value.clamp(1, 30).into())),
            "attempts" => self.attempts = Some(value.clamp(1, 5)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(address: &str, interface: Option<&str>) -> NameServer {
        NameServer {
            address: address.parse().unwrap(),
            interface: interface.map(str::to_owned),
        }
    }

    #[test]
    fn resolv_conf_is_parsed() {
        let conf = ResolvConf::parse(
            b"# nameserver 192.0.2.9\nnameserver 192.0.2.1 ; near\nnameserver\tfe80::1%eth0\n\
             # B\xfcro\nnameserver nonsense\nnameserver 127.0.0.11\nnameserver ::ffff:127.0.0.11\n\
             nameserver fe80::2%3\nnameserver 192.0.2.4\ndomain old.example\n\
             search example.org corp\noptions timeout:0 attempts:99 rotate edns0 ndots:x\n\
             options use-vc\n",
        );
        let expected = [
            server("192.0.2.1", None),
            server("fe80::1", Some("eth0")),
            server("fe80::2", Some("3")),
        ];
        assert_eq!(conf.name_servers, expected);
        assert_eq!(conf.refused.len(), 2);
        assert_eq!(conf.search, ["example.org", "corp"]);
        assert_eq!(conf.timeout, Some(Duration::from_secs(1)));
        assert_eq!(conf.attempts, Some(5));
        assert!(conf.tcp_only);
    }

    #[test]
    fn local_name_server_is_the_default() {
        for text in [&b""[..], b"search corp.example\n", b"nameserver nonsense\n"] {
            let conf = ResolvConf::parse(text);
            assert_eq!(conf.name_servers, [server("127.0.0.1", None)]);
            assert!(!conf.tcp_only);
        }
        let own = ResolvConf::parse(b"nameserver 127.0.0.11\n");
        assert!(own.name_servers.is_empty());
    }
}
