//! Host information for the agent: addresses, links, routes and path MTUs, read over rtnetlink in the
//! network namespace of the calling thread; notifications of changes; and measured path MTUs to other
//! hosts ([`PathSearch`], [`EchoSocket`]).
//!
//! Reading ([`facts`], [`mtus_to`]) and choosing ([`HostFacts::pick_advertise`] and its siblings)
//! are apart: choosing is pure and works on any [`HostFacts`].

mod echo;
mod facts;
pub mod firewall;
mod injector;
mod monitor;
mod next_hop;
mod pick;
mod read;
mod route;
mod routes;
#[doc(hidden)]
pub mod samples;
mod search;
mod socket;
mod vxlan;
mod way;

pub use echo::EchoSocket;
pub(crate) use echo::send_probe;
pub use facts::{
    DefaultRoute, HostAddress, HostError, HostFacts, HostLink, RouteNextHop, is_own_link,
};
pub use injector::Injector;
pub(crate) use monitor::link_name;
pub use monitor::{HostChange, HostMonitor, monitor};
pub use next_hop::NextHop;
pub use pick::{PickError, Purpose};
pub(crate) use read::hop_router;
pub use read::{facts, links_and_addresses};
pub use route::{RejectingRoute, mtus_to, unrouted};
pub(crate) use route::{route_device, route_mtu};
pub use routes::ROUTES_MAX;
pub use search::{PathSearch, SearchTurns};
pub use vxlan::taken_vni;
pub use way::{Way, Ways};
