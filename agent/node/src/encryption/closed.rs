//! Distinguishes repairs of this host's configuration for encrypted networks from ordinary changes.

use weft_encrypt::host::{HostReport, HostSpec};

/// Last configuration of the host that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Closed {
    spec: HostSpec,
    /// Whether the data path's TAP device existed.
    tap: bool,
}

impl Closed {
    pub(super) fn new(spec: HostSpec, report: &HostReport) -> Self {
        let tap = report.tap;
        Self { spec, tap }
    }

    /// Returns whether the changes since `before` only reverted those of another program, because the desired
    /// configuration is the same. Configuring a new TAP device of the data path is not a repair.
    pub(super) fn is_repair(&self, before: Option<&Self>) -> bool {
        before.is_some_and(|before| before.spec == self.spec && before.tap >= self.tap)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use weft_encrypt::host::Mode;

    use super::*;

    #[test]
    fn new_tap_is_no_repair() {
        let closed = |mtu, tap| {
            let spec = HostSpec {
                mode: Mode::Userspace,
                local: Ipv4Addr::new(192, 0, 2, 1).into(),
                inner_port: 4790,
                tap_mtu: mtu,
                allowed: BTreeMap::new(),
                as_esp_except: Default::default(),
                test_vni: None,
                routes: Default::default(),
                esp_port: 4500,
                wire: Default::default(),
            };
            let report = HostReport {
                tap,
                ..HostReport::default()
            };
            Closed::new(spec, &report)
        };
        let (without, with) = (closed(1500, false), closed(1500, true));
        assert!(!without.is_repair(None));
        assert!(!with.is_repair(Some(&without)));
        assert!(with.is_repair(Some(&with)));
        assert!(without.is_repair(Some(&with)));
        assert!(!with.is_repair(Some(&closed(1400, true))));
    }
}
