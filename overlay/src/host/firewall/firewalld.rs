//! weft's zone in firewalld, and two policies that permit forwarding from and to it.
//!
//! The zone opens no port of the host. firewalld creates zones and policies only from files, at a reload, so they
//! also survive later reloads and reboots. Devices of `host-gw` networks come and go, and join the zone at run time.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use zbus::message::Flags;
use zbus::{Array, DynamicType, Message, OwnedVariant, Type, Variant};

use super::dbus::Bus;
use crate::router;

/// firewalld's table in nftables.
pub(super) const TABLE: &str = "firewalld";
/// Table that drops everything during a reload.
pub(super) const RELOADING: &str = "firewalld_policy_drop";
/// A chain of firewalld's backend for iptables.
pub(super) const IPTABLES_CHAIN: &str = "FORWARD_direct";

const CONFIGURATION: &str = "/etc/firewalld";
const ZONE: &str = "weft";
/// Name, ingress zone and egress zone of each policy. `ANY` excludes the host itself.
const POLICIES: [(&str, &str, &str); 2] = [("weft-in", "ANY", ZONE), ("weft-out", ZONE, "ANY")];
/// The administrator's policies come first.
const PRIORITY: i16 = 32_000;
/// Identifies the files that weft has created. firewalld keeps it when it rewrites a file.
const DESCRIPTION: &str = "<description>Created by the weft agent.</description>";

const SERVICE: &str = "org.fedoraproject.FirewallD1";
const ZONES: &str = "org.fedoraproject.FirewallD1.zone";
const POLICY: &str = "org.fedoraproject.FirewallD1.policy";
/// Interface of each kind of object, and its methods to list, read and write run-time settings.
const SETTINGS: [(&str, [&str; 3]); 2] = [
    (ZONES, ["getZones", "getZoneSettings2", "setZoneSettings2"]),
    (
        POLICY,
        ["getPolicies", "getPolicySettings", "setPolicySettings"],
    ),
];
const TIMEOUT: Duration = Duration::from_secs(10);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Maintains the zone of a running firewalld.
#[derive(Debug, Default)]
pub(super) struct Firewalld {
    /// Whether firewalld has reloaded the files. Another reload would not help if it ignores them.
    reloaded: bool,
    /// Whether firewalld may still use files that were removed.
    stale: bool,
}

impl Firewalld {
    /// Puts devices into the zone, unless the administrator has chosen another one. Returns the number of changes.
    pub(super) fn permit(&mut self, fixed: &[&str], routed: &[&str]) -> io::Result<usize> {
        let mut bus = Bus::connect(TIMEOUT)?;
        let mut ops = 0;
        // Fails before any change if firewalld is too old for policies.
        let policies: Vec<String> = body(&bus.call(call(POLICY, "getPolicies", &())?)?)?;
        let is_loaded = POLICIES
            .iter()
            .all(|(name, ..)| policies.iter().any(|found| found == name));
        if !files().all(|file| file.exists()) {
            write_files(&available(&mut bus, fixed)?)?;
            self.reloaded = false;
            ops += 1;
        }
        if !is_loaded && !self.reloaded {
            reload(&mut bus, &mut self.reloaded)?;
            ops += 1;
        }
        let bound: Vec<String> = body(&bus.call(call(ZONES, "getInterfaces", &ZONE)?)?)?;
        let mut missing = [fixed, routed].concat();
        missing.retain(|device| !bound.iter().any(|found| found == device));
        for device in available(&mut bus, &missing)? {
            bus.call(call(ZONES, "addInterface", &(ZONE, device))?)?;
            ops += 1;
        }
        for device in &bound {
            if router::is_device(device) && !routed.contains(&device.as_str()) {
                bus.call(call(ZONES, "removeInterface", &(ZONE, device))?)?;
                ops += 1;
            }
        }
        Ok(ops)
    }

    /// Removes the zone and the policies. Returns the number of changes.
    pub(super) fn remove(&mut self) -> io::Result<usize> {
        self.stale |= remove_files()?;
        if !self.stale {
            return Ok(0);
        }
        let mut done = false;
        let result = reload(&mut Bus::connect(TIMEOUT)?, &mut done);
        self.stale = !done;
        result.map(|()| 1)
    }
}

/// Builds a call that does not make the bus start a stopped firewalld.
fn call(
    interface: &str,
    method: &str,
    arguments: &(impl Serialize + DynamicType),
) -> io::Result<Message> {
    Message::method_call("/org/fedoraproject/FirewallD1", method)
        .destination(SERVICE)
        .interface(interface)
        .with_flags(Flags::NO_AUTO_START)
        .build(arguments)
        .map_err(io::Error::other)
}

fn body<T: DeserializeOwned + Type>(reply: &Message) -> io::Result<T> {
    reply.body().deserialize().map_err(io::Error::other)
}

/// Returns the devices that are in no other zone.
fn available<'a>(bus: &mut Bus, devices: &[&'a str]) -> io::Result<Vec<&'a str>> {
    let mut found = Vec::new();
    for device in devices {
        let zone: String = body(&bus.call(call(ZONES, "getZoneOfInterface", device)?)?)?;
        found.extend((zone.is_empty() || zone == ZONE).then_some(*device));
    }
    Ok(found)
}

/// Reloads firewalld, sets `done`, and restores the run-time settings of other zones and policies, which a reload
/// discards.
fn reload(bus: &mut Bus, done: &mut bool) -> io::Result<()> {
    let mut objects = Vec::new();
    for (interface, [list, read, write]) in SETTINGS {
        let names: Vec<String> = body(&bus.call(call(interface, list, &())?)?)?;
        let others = names
            .into_iter()
            .filter(|name| name != ZONE && POLICIES.iter().all(|(own, ..)| name != own));
        objects.extend(others.map(|name| (interface, read, write, name)));
    }
    let reads = objects
        .iter()
        .map(|(interface, read, _, name)| call(interface, read, name));
    let calls = reads
        .clone()
        .chain([call(SERVICE, "reload", &())])
        .chain(reads);
    bus.timeout = RELOAD_TIMEOUT;
    let outcomes = bus.call_all(&calls.collect::<io::Result<Vec<_>>>()?)?;
    *done = true;
    let (before, after) = outcomes.split_at(objects.len());
    if let Some(Err(reason)) = after.first() {
        return Err(io::Error::other(format!("reload: {reason}")));
    }
    let settings = before.iter().zip(after.iter().skip(1));
    for ((interface, _, write, name), settings) in objects.iter().zip(settings) {
        let (Ok(before), Ok(after)) = settings else {
            continue;
        };
        let mut restore = || {
            let lost = lost_settings(body(before)?, &body(after)?);
            if !lost.is_empty() {
                bus.call(call(interface, write, &(name, lost))?)?;
            }
            io::Result::Ok(())
        };
        if let Err(error) = restore() {
            tracing::warn!(%error, name, "cannot restore run-time settings of firewalld");
        }
    }
    Ok(())
}

/// Returns the lists and flags of a zone or policy that had other values before a reload, with those values.
fn lost_settings(
    before: BTreeMap<String, OwnedVariant>,
    after: &BTreeMap<String, OwnedVariant>,
) -> BTreeMap<String, Variant<'static>> {
    let mut wanted: BTreeMap<String, Variant<'static>> = before
        .into_iter()
        .map(|(key, value)| (key, value.into()))
        .collect();
    wanted.retain(|_, value| matches!(value, Variant::Array(_) | Variant::Bool(_)));
    // firewalld omits empty lists.
    for (key, value) in after {
        let empty = match &**value {
            Variant::Array(list) => Variant::Array(Array::new(list.element_signature())),
            Variant::Bool(_) => Variant::Bool(false),
            _ => continue,
        };
        wanted.entry(key.clone()).or_insert(empty);
    }
    wanted.retain(|key, value| after.get(key).is_none_or(|current| **current != *value));
    wanted
}

fn file(directory: &str, name: &str) -> PathBuf {
    Path::new(CONFIGURATION).join(format!("{directory}/{name}.xml"))
}

/// Returns the paths of all files, with the zone last, because the policies need it.
pub(super) fn files() -> impl Iterator<Item = PathBuf> {
    let policies = POLICIES.iter().map(|(name, ..)| file("policies", name));
    policies.chain([file("zones", ZONE)])
}

/// Creates missing files. Existing ones may contain the administrator's additions.
fn write_files(devices: &[&str]) -> io::Result<()> {
    let devices = devices
        .iter()
        .map(|name| format!("  <interface name=\"{name}\"/>\n"));
    let devices: Vec<String> = devices.collect();
    let zone = format!("<zone>\n  {DESCRIPTION}\n{}</zone>\n", devices.concat());
    create(&file("zones", ZONE), &zone)?;
    for (name, from, to) in POLICIES {
        let policy = format!(
            "<policy target=\"ACCEPT\" priority=\"{PRIORITY}\">\n  {DESCRIPTION}\n  \
             <ingress-zone name=\"{from}\"/>\n  <egress-zone name=\"{to}\"/>\n</policy>\n"
        );
        create(&file("policies", name), &policy)?;
    }
    Ok(())
}

/// Creates a file atomically: firewalld would not start with a partial one.
fn create(path: &Path, element: &str) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let partial = path.with_extension("new");
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        let text = format!("<?xml version=\"1.0\" encoding=\"utf-8\"?>\n{element}");
        weft_base::files::replace_durably(path, &partial, text.as_bytes(), 0o644)
    };
    write().map_err(|error| io::Error::other(format!("cannot write {}: {error}", path.display())))
}

/// Removes weft's files and firewalld's backups of them. Returns whether there were any.
pub(super) fn remove_files() -> io::Result<bool> {
    let mut removed = false;
    for path in files().flat_map(|file| [file.with_extension("xml.old"), file]) {
        match fs::read_to_string(&path) {
            Ok(text) if text.contains(DESCRIPTION) => {
                fs::remove_file(&path)?;
                removed = true;
            }
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings<const N: usize>(
        values: [(&str, Variant<'_>); N],
    ) -> BTreeMap<String, OwnedVariant> {
        values
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.try_into().unwrap()))
            .collect()
    }

    #[test]
    fn calls_do_not_start_firewalld() {
        let message = call(ZONES, "getInterfaces", &ZONE).unwrap();
        assert_eq!(message.primary_header().flags(), Flags::NO_AUTO_START);
    }

    #[test]
    fn changed_lists_and_flags_are_restored() {
        let before = settings([
            ("target", "DROP".into()),
            ("sources", vec!["192.0.2.0/24"].into()),
            ("ports", vec![("80", "tcp")].into()),
        ]);
        let after = settings([
            ("target", "default".into()),
            ("sources", vec!["192.0.2.0/24"].into()),
            ("services", vec!["ssh"].into()),
            ("masquerade", true.into()),
            ("forward", false.into()),
        ]);
        let expected = BTreeMap::from([
            ("ports".to_owned(), vec![("80", "tcp")].into()),
            ("services".to_owned(), Vec::<&str>::new().into()),
            ("masquerade".to_owned(), false.into()),
        ]);
        assert_eq!(lost_settings(before, &after), expected);
    }
}
