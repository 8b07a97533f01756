//! Refuses volumes that differ from a task's spec. Docker uses an existing volume as it is.

use weft_engine::objects::Volume;
use weft_engine::{Engine, EngineError, TIMEOUT};
use weft_tasks::spec::{ContainerSpec, Mount, MountKind};

use super::runner::{Fault, Step};

/// Fails if a volume has other settings than the expanded spec, because the task would write to the former place.
pub(super) async fn check(engine: &Engine, spec: &ContainerSpec) -> Step {
    for mount in spec.mounts.iter().filter(|mount| is_defined(mount)) {
        let volume = match engine.volume(&mount.source, TIMEOUT).await {
            Err(EngineError::NotFound(_)) => continue,
            found => found?,
        };
        if let Some(difference) = difference(mount, &volume) {
            return Err(Fault::Final(difference));
        }
    }
    Ok(())
}

/// Whether a mount has settings for its volume. In a stack, only mounts of external volumes have none.
fn is_defined(mount: &Mount) -> bool {
    let (labels, driver) = (
        &mount.volume_options.labels,
        &mount.volume_options.driver_config,
    );
    mount.kind == Some(MountKind::Volume)
        && !mount.source.is_empty()
        && !(labels.is_empty() && driver.name.is_empty() && driver.options.is_empty())
}

/// Names no values, because options may contain passwords.
fn difference(mount: &Mount, volume: &Volume) -> Option<String> {
    let wanted = &mount.volume_options.driver_config;
    let driver = |name: &str| match name.trim_end_matches(":latest") {
        "" => "local".to_owned(),
        name => name.to_owned(),
    };
    // Docker does not know the options of a plugin's volume that another host has created.
    let has_options = volume.driver == "local" || !volume.options.is_empty();
    let what = if driver(&wanted.name) != driver(&volume.driver) {
        "another driver"
    } else if has_options && wanted.options != volume.options {
        "other options"
    } else {
        return None;
    };
    let name = &volume.name;
    Some(format!(
        "volume {name} exists with {what}, and Docker never changes a volume; give it a new name, or return to its former settings"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn other_driver_or_options_are_named() {
        let (old, new) = (json!({"device": ":/old"}), json!({"device": ":/new"}));
        for (wanted, driver, options, expected) in [
            (json!({"Options": old}), "local", &old, None),
            (json!({"Options": new}), "local", &old, Some("options")),
            (json!({}), "local", &old, Some("options")),
            (
                json!({"Name": "nas"}),
                "local",
                &json!(null),
                Some("driver"),
            ),
            (
                json!({"Name": "nas", "Options": new}),
                "nas:latest",
                &json!(null),
                None,
            ),
        ] {
            let settings = json!({"Labels": {"stack": "shop"}, "DriverConfig": wanted});
            let mount =
                from_value(json!({"Type": "volume", "Source": "data", "VolumeOptions": settings}))
                    .unwrap();
            let volume = from_value(json!({"Name": "data", "Driver": driver, "Options": options}));
            let found = difference(&mount, &volume.unwrap());
            assert!(is_defined(&mount));
            assert_eq!(found.is_some(), expected.is_some(), "{wanted}");
            assert!(
                found
                    .zip(expected)
                    .is_none_or(|(text, word)| text.contains(word) && !text.contains(":/"))
            );
        }
        assert!(!is_defined(
            &from_value(json!({"Type": "volume", "Source": "external"})).unwrap()
        ));
    }
}
