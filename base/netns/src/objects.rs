//! Addresses, routes, routing rules and table entries as plain values, converted from and to netlink messages.

mod address;
mod entry;
mod mac;
mod route;
mod rule;

pub use address::{interface_address, is_floating, is_link_local};
pub use entry::{Entry, Forward};
pub use mac::Mac;
pub use route::{LOCAL_TABLE, MAIN_TABLE, Route, RouteKind, route_address};
pub use rule::{DeviceName, RoutingRule, RuleAction, RuleSelector};
