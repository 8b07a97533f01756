//! Relays connections in user space instead of the kernel, to prepend a PROXY protocol header, from which the
//! backend learns the client's address.
//!
//! This module makes the decisions, without sockets or clock: the desired state of the process
//! ([`RelaySpec`]), the changes toward it ([`plan`]), the connection limits per port ([`PortQuotas`]), the
//! selection of backends ([`BackendSelector`]), and the encoding of the header ([`header`]).

mod chooser;
pub mod header;
mod plan;
mod shares;
mod spec;

pub use chooser::BackendSelector;
pub use plan::{ListenerBackend, RelayPlan, plan};
pub use shares::PortQuotas;
pub use spec::{
    LISTENERS_MAX, RelayBackend, RelayListener, RelaySpec, RelaySpecError, Scheduler, check,
};
