//! `/networks/prune`. The engine would also delete the copies of the cluster's networks, and a real Swarm's networks.

mod volumes;

use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use weft_engine::{EngineError, TIMEOUT};
use weft_model::Labels;
use weft_tasks::filter::Filters;

use super::call::{Answer, Call, ok, unix_time};
use super::identity::{is_local, is_predefined};

pub(super) use self::volumes::volumes;

/// The engine's network for the egress of containers on overlays. In a Swarm it is always in use.
const GATEWAY_BRIDGE: &str = "docker_gwbridge";

/// Value of the filter `until`.
#[derive(Clone, Copy)]
enum Until {
    Instant(Timestamp),
    /// In the engine's time zone.
    Local(DateTime),
}

pub(super) async fn networks(call: &Call) -> Answer {
    let filters = call.filters(&["label", "label!", "until"])?;
    let until = until(&filters, Timestamp::now())?;
    let (shared, mut deleted) = (&call.shared, Vec::new());
    let listing = shared.engine.get::<Vec<Value>>("/networks", TIMEOUT);
    for network in shared.unless_hung(listing).await? {
        if !may_prune(&network, &filters, until) {
            continue;
        }
        let id = network["Id"].as_str().unwrap_or_default();
        match shared.engine.remove_network(id).await {
            Ok(()) => deleted.push(network["Name"].clone()),
            // It is in use, or gone.
            Err(EngineError::Refused { .. } | EngineError::NotFound(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    ok(json!({"NetworksDeleted": (!deleted.is_empty()).then_some(deleted)}))
}

fn until(filters: &Filters, now: Timestamp) -> Result<Option<Until>, String> {
    let text = match filters.values("until") {
        [] => return Ok(None),
        [text] => text,
        _ => return Err("the filter until appears twice; give it once".to_owned()),
    };
    let ago = || now.checked_sub(text.parse::<SignedDuration>().ok()?).ok();
    let since_epoch = || Timestamp::UNIX_EPOCH.checked_add(unix_time(text)?).ok();
    let instant = since_epoch().or_else(ago).or_else(|| text.parse().ok());
    let until = instant
        .map(Until::Instant)
        .or_else(|| text.parse().ok().map(Until::Local));
    until.map(Some).ok_or_else(|| {
        format!(
            "invalid filter until={text}; use a duration such as 24h, a date, or seconds since 1970"
        )
    })
}

fn may_prune(network: &Value, filters: &Filters, until: Option<Until>) -> bool {
    let labels = serde_json::from_value(network["Labels"].clone()).unwrap_or_default();
    let created = network["Created"].as_str().unwrap_or_default();
    let is_old = match until {
        None => true,
        Some(Until::Instant(until)) => created.parse().is_ok_and(|it: Timestamp| it <= until),
        Some(Until::Local(until)) => {
            let local = created.trim_end_matches('Z').parse();
            local.is_ok_and(|it: DateTime| it <= until)
        }
    };
    is_old
        && is_local(network)
        && !is_predefined(network["Name"].as_str().unwrap_or_default())
        && network["Name"] != GATEWAY_BRIDGE
        && network["ConfigOnly"] != true
        && has_labels(filters, &labels)
}

fn has_labels(filters: &Filters, labels: &Labels) -> bool {
    filters.labels("label", labels)
        && (filters.values("label!").is_empty() || !filters.labels("label!", labels))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prunes(filters: Value, change: Value) -> Result<bool, String> {
        let mut network = json!({
            "Id": "a", "Name": "app", "Driver": "bridge", "Scope": "local",
            "Created": "2026-01-01T12:00:00.5+02:00", "Labels": {"keep": "yes"},
        });
        network
            .as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        let filters = Filters::parse(&filters.to_string())?;
        let until = until(&filters, "2026-01-01T12:00:00Z".parse().unwrap())?;
        Ok(may_prune(&network, &filters, until))
    }

    #[test]
    fn only_plain_local_networks_are_pruned() {
        assert_eq!(prunes(json!({}), json!({"Labels": null})), Ok(true));
        for change in [
            json!({"Driver": "weft", "Options": {"weft.network": "app"}}),
            json!({"Scope": "swarm"}),
            json!({"Name": "none"}),
            json!({"Name": GATEWAY_BRIDGE}),
            json!({"ConfigOnly": true}),
        ] {
            assert_eq!(prunes(json!({}), change.clone()), Ok(false), "{change}");
        }
    }

    #[test]
    fn filters_are_dockers() {
        for (key, selecting, sparing) in [
            ("label", "keep=yes", "keep=no"),
            ("label!", "other", "keep"),
            ("until", "1h30m", "2h"),
            ("until", "1767261601", "1767261600.4"),
            ("until", "2026-01-01T10:00:01Z", "2026-01-01T12:00:00+02:00"),
            ("until", "2026-01-01T12:01", "2026-01-01"),
        ] {
            for (value, wanted) in [(selecting, true), (sparing, false)] {
                assert_eq!(
                    prunes(json!({key: [value]}), json!({})),
                    Ok(wanted),
                    "{value}"
                );
            }
        }
        assert!(prunes(json!({"until": ["soon"]}), json!({})).is_err());
    }
}
