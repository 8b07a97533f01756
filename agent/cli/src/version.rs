//! Version of this program.

use std::sync::LazyLock;

use weft_model::codec::NEWEST_VERSION;

/// Commit of a release build; empty if unknown.
const COMMIT: &str = env!("WEFT_COMMIT");

/// Returns version, commit and protocol: `0.6.0 (commit 0123456789ab, protocol 15)`.
pub(crate) fn details() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let commit = match COMMIT {
            "" => String::new(),
            commit => format!("commit {commit}, "),
        };
        format!(
            "{} ({commit}protocol {NEWEST_VERSION})",
            env!("CARGO_PKG_VERSION")
        )
    });
    &TEXT
}
