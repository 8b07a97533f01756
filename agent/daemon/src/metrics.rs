//! The metrics page: Prometheus' text format 0.0.4 over HTTP/1.1.
//!
//! - [`page`]: the format.
//! - [`server`]: access control, timeouts and connection limits.
//!
//! The daemon provides the metrics.

pub(crate) mod page;
pub(crate) mod server;

pub(crate) use page::{MetricKind, MetricsPage};
pub(crate) use server::{PageSource, start};
