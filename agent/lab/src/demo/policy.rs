//! The demo's network policy.

use weft_api::types::Endpoint;

use super::steps::{Checked, check, first, ip, pair};
use crate::{Host, PingSpec};

pub(super) const CREATE: &str = "weft policy create guard --for name=c2 --allow-from name=c1";
/// Time after which a forbidden ping counts as dropped.
const DROPPED_AFTER_MS: u64 = 200;

/// Restricts c2, pings it from two containers of h1, and removes the policy.
pub(super) fn enforced(hosts: &[Host], endpoints: &[Endpoint]) -> Checked<()> {
    let (host, (_, c2)) = (first(hosts)?, pair(endpoints)?);
    host.weft(&Vec::from_iter(CREATE.split(' ').skip(1)))?;
    let allowed = PingSpec::once(ip(c2));
    let denied = PingSpec {
        timeout_ms: DROPPED_AFTER_MS,
        ..allowed.clone()
    };
    check(host.ping(Some("c1"), &allowed)?.received == 1, || {
        "c1 does not reach c2".to_owned()
    })?;
    check(host.ping(Some("web1"), &denied)?.received == 0, || {
        "web1 still reaches c2".to_owned()
    })?;
    host.weft(&["policy", "rm", "guard"])?;
    Ok(((), "c2 answers c1, and no longer web1".to_owned()))
}
