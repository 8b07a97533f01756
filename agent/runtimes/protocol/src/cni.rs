//! The Container Network Interface, versions 0.3.0 to 1.1.0.

mod call;
mod config;
mod container;
mod error;
mod result;
#[cfg(test)]
mod tests;
mod version;

pub use call::{Call, Command, NetworkConfig, call, config};
pub use config::network_config;
pub use error::{CniError, Code};
pub use result::CniResult;
pub use version::CniVersion;
