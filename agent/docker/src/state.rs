//! Derives from a container's state whether it may get connections, and whether it has the addresses it asked for.
#![deny(clippy::disallowed_methods, reason = "a pure conversion")]

use std::collections::BTreeSet;
use std::net::IpAddr;

use nix::sys::signal::Signal;
use weft_engine::objects::{Container, RequestedAddresses};
use weft_model::{Endpoint, Hold};

/// The first real-time signal, as Docker numbers it.
const SIGRTMIN: i32 = 34;

/// Returns why a container must get no new connections. It has recently received `signals`.
pub(super) fn hold(container: &Container, signals: &BTreeSet<i32>) -> Option<Hold> {
    // Other signals make programs reload their settings or reopen their logs.
    let ending = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGKILL].map(|signal| signal as i32);
    let mut ending = { ending.into_iter() }.chain(signal_number(&container.config.stop_signal));
    if ending.any(|signal| signals.contains(&signal)) {
        return Some(Hold::Stopping);
    }
    let state = &container.state;
    match (state.status.as_str(), state.health.status.as_str()) {
        ("paused", _) => Some(Hold::Paused),
        ("created", _) | ("running", "starting") => Some(Hold::Starting),
        ("running", "unhealthy") => Some(Hold::Unhealthy),
        ("running", _) => None,
        _ => Some(Hold::Stopping),
    }
}

/// Parses a signal as `docker run --stop-signal` does.
fn signal_number(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    if let Some(offset) = name.strip_prefix("RTMIN") {
        return Some(SIGRTMIN + offset.parse::<u8>().map_or(0, i32::from));
    }
    let named = format!("SIG{name}").parse::<Signal>();
    named
        .map(|signal| signal as i32)
        .ok()
        .or_else(|| name.parse().ok())
}

/// Checks that an endpoint has the addresses of `--ip` and `--ip6`. Docker does not pass them to the plugin: before
/// version 29.0.4 it refuses them, and from then on it ignores them.
pub(super) fn check_addresses(
    requested: &RequestedAddresses,
    row: &Endpoint,
    network: &str,
) -> Result<(), String> {
    for (text, key) in [(&requested.ipv4, "ip"), (&requested.ipv6, "ip6")] {
        if let Ok(address) = text.parse::<IpAddr>()
            && !row.addresses().any(|own| own == address)
        {
            return Err(format!(
                "Docker does not pass the address {address} to weft; use --network \
                 name={network},driver-opt=weft.{key}={address}, or in a Compose file driver_opts with weft.{key}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_model::samples::endpoint;

    use super::*;

    #[test]
    fn only_running_healthy_containers_get_connections() {
        for (status, health, wanted) in [
            ("running", "", None),
            ("running", "healthy", None),
            ("running", "starting", Some(Hold::Starting)),
            ("created", "", Some(Hold::Starting)),
            ("running", "unhealthy", Some(Hold::Unhealthy)),
            ("paused", "healthy", Some(Hold::Paused)),
            ("exited", "", Some(Hold::Stopping)),
        ] {
            let mut container = Container::default();
            status.clone_into(&mut container.state.status);
            health.clone_into(&mut container.state.health.status);
            assert_eq!(hold(&container, &[].into()), wanted, "{status} {health}");
        }
    }

    #[test]
    fn only_stop_signals_hold() {
        for (own, received, stops) in [
            ("", 15, true),
            ("", 1, false),
            ("", 3, false),
            ("SIGQUIT", 3, true),
            ("winch", 28, true),
            ("10", 10, true),
            ("SIGRTMIN+3", 37, true),
        ] {
            let mut container = Container::default();
            "running".clone_into(&mut container.state.status);
            own.clone_into(&mut container.config.stop_signal);
            let found = hold(&container, &[received].into());
            assert_eq!(found, stops.then_some(Hold::Stopping), "{own} {received}");
        }
    }

    #[test]
    fn ignored_address_is_refused() {
        let check = |ipv4: &str, ipv6: &str| {
            let (ipv4, ipv6) = (ipv4.to_owned(), ipv6.to_owned());
            check_addresses(
                &RequestedAddresses { ipv4, ipv6 },
                &endpoint(9, 1, 1),
                "app",
            )
        };
        assert_eq!(check("", ""), Ok(()));
        assert_eq!(check("10.0.1.9", ""), Ok(()));
        let refused = check("10.0.1.50", "").unwrap_err();
        assert!(
            refused.contains("name=app,driver-opt=weft.ip=10.0.1.50"),
            "{refused}"
        );
        assert!(
            check("", "fd00::9")
                .unwrap_err()
                .contains("weft.ip6=fd00::9")
        );
    }
}
