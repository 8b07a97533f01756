//! Reconciles links, addresses, routes, rules and forwarding entries with the kernel.
//!
//! A component describes its objects as a [`State`]: one set of [`Objects`] per namespace. It reads the objects that
//! it owns into a second state, through a [`Session`]. [`plan`] compares the two, and [`reconcile`] applies the
//! resulting operations.
//!
//! The observed state defines ownership. The engine removes every observed object that is not wanted, and never
//! touches an object that the component did not read.

mod execute;
mod link;
mod op;
mod plan;
mod read;
mod reconcile;
pub mod requests;
mod session;
mod state;
mod view;

pub use link::{Kind, Link, SegmentDevice, Setting, TAP_QUEUE, TAP_SETTINGS};
pub use op::{Change, Op, RouteMode};
pub use plan::{is_settled, plan};
pub use reconcile::{ApplyError, Outcome, Reconciler, Step, reconcile};
pub use session::{NetnsRef, Session, Unavailable};
pub use state::{Objects, Place, State};
pub use view::LinkView;
