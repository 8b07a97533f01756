//! Floating IPs: the hosts of a segment elect the holder of each address by ARP or neighbour discovery.
//!
//! The holder's kernel answers the probes, so the address stays while no process of weft runs there, and no firewall
//! needs a rule. `election` has the protocol, `link` its sockets, and [`keep`] connects them to the kernel's addresses.

mod election;
mod keeper;
mod link;
mod spec;

pub use keeper::{keep, remove_all};
pub use link::{AddressUser, find_user, own_address};
pub use spec::{AddressSpec, AddressState, FloatingSpec, FloatingState, Holder, SegmentNode};
