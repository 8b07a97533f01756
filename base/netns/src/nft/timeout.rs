//! Conntrack timeout policies, as objects that rules assign to flows.

use super::object::NftObject;
use crate::netlink::attr::{Attr, AttrWriter, Attrs, Malformed};

/// `NFT_OBJECT_CT_TIMEOUT`.
pub(super) const TYPE_TIMEOUT: u32 = 7;

/// Idle timeouts of a flow in some of its states. The other states use the values that the namespace's
/// sysctls had when the object was created. A rule assigns the policy with a flow's first packet; it applies
/// until the object is deleted.
///
/// Requires `CONFIG_NF_CONNTRACK_TIMEOUT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeout {
    /// Its table.
    pub table: String,
    /// Its name.
    pub name: String,
    /// Transport protocol (`IPPROTO_*`) of the affected flows.
    pub protocol: u8,
    /// Timeouts in seconds by state. When read back, contains all states.
    pub states: Vec<(FlowState, u32)>,
}

/// State of a flow, by its protocol's number (linux/netfilter/nfnetlink_cttimeout.h `enum ctattr_timeout_*`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowState(pub u16);

impl FlowState {
    /// An established TCP connection.
    pub const TCP_ESTABLISHED: Self = Self(3);
    /// A TCP connection that one side has closed, and on which the other may still send.
    pub const TCP_CLOSE_WAIT: Self = Self(5);
    /// A UDP flow without replies.
    pub const UDP_UNREPLIED: Self = Self(1);
    /// A UDP flow with replies.
    pub const UDP_REPLIED: Self = Self(2);
}

impl Timeout {
    fn read_content(&mut self, content: Attr<'_>) -> Result<(), Malformed> {
        for attr in content.nested() {
            let attr = attr?;
            match attr.kind {
                2 => self.protocol = attr.u8()?,
                3 => {
                    for state in attr.nested() {
                        let state = state?;
                        self.states.push((FlowState(state.kind), state.u32()?));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl NftObject for Timeout {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(2, &self.name);
        attrs.u32(3, TYPE_TIMEOUT);
        attrs.nested(4, |content| {
            content.bytes(2, &[self.protocol]);
            content.nested(3, |states| {
                for (state, seconds) in &self.states {
                    states.u32(state.0, *seconds);
                }
            });
        });
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let mut timeout = Self {
            table: String::new(),
            name: String::new(),
            protocol: 0,
            states: Vec::new(),
        };
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => timeout.table = attr.string(),
                2 => timeout.name = attr.string(),
                4 => timeout.read_content(attr)?,
                _ => {}
            }
        }
        Ok(timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_round_trips() {
        let timeout = Timeout {
            table: "weft-lb".to_owned(),
            name: "udp-300s".to_owned(),
            protocol: 17,
            states: vec![
                (FlowState::UDP_UNREPLIED, 300),
                (FlowState::UDP_REPLIED, 300),
            ],
        };
        let mut attrs = AttrWriter::default();
        timeout.write(&mut attrs);
        let bytes = attrs.finish().unwrap();
        assert_eq!(Timeout::read(Attrs::new(&bytes)), Ok(timeout));
    }
}
