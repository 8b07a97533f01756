//! NAT router between two hosts: gives packets of the left one its own address and another port.

use weft_test_netns::{Ns, join};

use super::succeed;

/// Its address on the side of the right host, 192.0.2.2.
pub(crate) const OUTSIDE: &str = "192.0.2.254";

/// The router.
pub(crate) struct Translator(pub(crate) Ns);

impl Translator {
    /// Connects the left host, 10.1.1.1, and the right one, 192.0.2.2, by a router that translates to ports
    /// from `first` on.
    pub(crate) fn between(left: &Ns, right: &Ns, first: u16) -> Self {
        let router = Ns::new();
        join(
            "under",
            (left, &["10.1.1.1/24"]),
            (&router, &["10.1.1.254/24"]),
        );
        join(
            "out",
            (&router, &["192.0.2.254/24"]),
            (right, &["192.0.2.2/24"]),
        );
        succeed(left, "ip route add default via 10.1.1.254");
        // Source validation requires some route to the source addresses.
        succeed(right, "ip route add default via 192.0.2.254");
        router.0.set_sysctl("ipv4/ip_forward", "1").unwrap();
        succeed(&router, "nft add table ip nat");
        let chain = "type nat hook postrouting priority 100 ;";
        succeed(&router, &format!("nft add chain ip nat post {{ {chain} }}"));
        let chain = "type filter hook forward priority 0 ;";
        succeed(&router, &format!("nft add chain ip nat pass {{ {chain} }}"));
        let translator = Self(router);
        translator.translate(Some(first));
        translator
    }

    /// Translates to ports from `first` on, or routes packets unchanged. Forgets all earlier mappings.
    pub(crate) fn translate(&self, first: Option<u16>) {
        let Some(first) = first else {
            return self.rules(&[]);
        };
        let last = first + 10;
        self.rules(&[
            &format!("post oifname out udp sport 4500 masquerade to :{first}-{last}"),
            // Outside hosts cannot reach inside addresses by themselves.
            "pass iifname out ct state new drop",
        ]);
    }

    fn rules(&self, rules: &[&str]) {
        succeed(&self.0, "nft flush table ip nat");
        for rule in rules {
            succeed(&self.0, &format!("nft add rule ip nat {rule}"));
        }
        // Taking the link down removes the flows that used its address.
        succeed(&self.0, "ip link set out down");
        succeed(&self.0, "ip link set out up");
    }
}
