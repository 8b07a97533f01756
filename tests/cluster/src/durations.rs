//! Limits for how long weft may take. Beside other labs, a duration says more about the machine than about weft.

use std::env;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

/// `assert` for a case that has the machine to itself. `tests/run` sets `unlisted` for cases that the tier `timed`
/// lacks, because no run would ever assert their limits.
const MODE: &str = "WEFT_TEST_DURATIONS";

/// Fails if `took` has reached `limit` in the tier `timed`, which runs one case at a time. Elsewhere, prints that.
pub fn check(what: &str, took: Duration, limit: Duration) -> Result<()> {
    let message = format!("{what}: {took:?}, and the limit is {limit:?}");
    match env::var(MODE).as_deref() {
        Ok("assert") => ensure!(took < limit, message),
        Ok("unlisted") => {
            bail!("{what} has a limit; list the case as timed in tests/support/tiers")
        }
        _ if took >= limit => println!("    slow beside other tests: {message}"),
        _ => {}
    }
    Ok(())
}
