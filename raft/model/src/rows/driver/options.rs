use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Driver;

/// Options of driver `macvlan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Macvlan {
    /// Name of the parent interface on every node.
    pub parent: String,
    /// Connectivity between endpoints on one node.
    pub mode: MacvlanMode,
    /// Whether endpoints can communicate with their own node.
    pub host_access: bool,
}

/// Connectivity between endpoints of one parent interface (`IFLA_MACVLAN_MODE`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MacvlanMode {
    /// Direct.
    #[default]
    Bridge,
    /// None.
    Private,
    /// Through the external switch, which reflects frames to the port they came from (IEEE 802.1Qbg).
    Vepa,
    /// A single endpoint has exclusive use of the interface.
    Passthru,
}

/// Options of driver `ipvlan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipvlan {
    /// Name of the parent interface on every node.
    pub parent: String,
    /// Where packets are routed.
    pub mode: IpvlanMode,
    /// Whether endpoints can communicate with their own node.
    pub host_access: bool,
}

/// Where packets of the endpoints are routed (`IFLA_IPVLAN_MODE`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanMode {
    /// In the endpoint's network namespace.
    #[default]
    L2,
    /// On the node; without broadcast and multicast.
    L3,
    /// Like `L3`, with the packets passing the node's netfilter hooks.
    L3s,
}

/// Options of driver `vlan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vlan {
    /// Name of the parent interface on every node.
    pub parent: String,
    /// VLAN identifier, 1 to 4094 (IEEE 802.1Q).
    pub id: u16,
}

const MACVLAN_MODES: [(&str, MacvlanMode); 4] = [
    ("bridge", MacvlanMode::Bridge),
    ("private", MacvlanMode::Private),
    ("vepa", MacvlanMode::Vepa),
    ("passthru", MacvlanMode::Passthru),
];
const IPVLAN_MODES: [(&str, IpvlanMode); 3] = [
    ("l2", IpvlanMode::L2),
    ("l3", IpvlanMode::L3),
    ("l3s", IpvlanMode::L3s),
];
const FLAGS: [(&str, bool); 2] = [("true", true), ("false", false)];
const VLAN_IDS: RangeInclusive<u16> = 1..=4094;

const PARENT: &str = "parent";
const MODE: &str = "mode";
const HOST_ACCESS: &str = "host-access";
const KUBERNETES: &str = "kubernetes";
const ID: &str = "id";

impl Macvlan {
    pub(super) fn read(options: &mut Options<'_>) -> Result<Self, String> {
        Ok(Self {
            parent: options.parent()?,
            mode: options.choice(MODE, &MACVLAN_MODES)?.unwrap_or_default(),
            host_access: options.flag(HOST_ACCESS)?,
        })
    }

    pub(super) fn list(&self) -> BTreeMap<String, String> {
        list([
            (PARENT, self.parent.clone()),
            (MODE, self.mode.to_string()),
            (HOST_ACCESS, self.host_access.to_string()),
        ])
    }
}

impl Ipvlan {
    pub(super) fn read(options: &mut Options<'_>) -> Result<Self, String> {
        Ok(Self {
            parent: options.parent()?,
            mode: options.choice(MODE, &IPVLAN_MODES)?.unwrap_or_default(),
            host_access: options.flag(HOST_ACCESS)?,
        })
    }

    pub(super) fn list(&self) -> BTreeMap<String, String> {
        list([
            (PARENT, self.parent.clone()),
            (MODE, self.mode.to_string()),
            (HOST_ACCESS, self.host_access.to_string()),
        ])
    }
}

impl Vlan {
    pub(super) fn read(options: &mut Options<'_>) -> Result<Self, String> {
        let parent = options.parent()?;
        let wanted = || format!("a VLAN from {} to {}", VLAN_IDS.start(), VLAN_IDS.end());
        let id = options.take(ID).ok_or_else(|| {
            let wanted = wanted();
            format!("driver vlan needs --opt {ID}=NUMBER, {wanted}")
        })?;
        let number = id.parse().ok().filter(|id| VLAN_IDS.contains(id));
        let id = number.ok_or_else(|| refused(ID, id, &wanted()))?;
        Ok(Self { parent, id })
    }

    pub(super) fn list(&self) -> BTreeMap<String, String> {
        list([(PARENT, self.parent.clone()), (ID, self.id.to_string())])
    }
}

impl fmt::Display for MacvlanMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(name_of(&MACVLAN_MODES, self))
    }
}

impl fmt::Display for IpvlanMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(name_of(&IPVLAN_MODES, self))
    }
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: &T) -> &'static str {
    let found = names.iter().find(|(_, known)| known == value);
    found.map_or("?", |(name, _)| name)
}

/// Options of driver `overlay`.
pub(super) fn host_access(is_there: bool) -> BTreeMap<String, String> {
    list([(HOST_ACCESS, is_there.to_string())])
}

/// Options of an overlay network for pods.
pub(super) fn of_pods() -> BTreeMap<String, String> {
    list([HOST_ACCESS, KUBERNETES].map(|key| (key, true.to_string())))
}

fn list<const N: usize>(options: [(&str, String); N]) -> BTreeMap<String, String> {
    options.map(|(key, value)| (key.to_owned(), value)).into()
}

/// Options given by the user, and the names that the driver has read.
pub(super) struct Options<'a> {
    driver: &'a str,
    given: &'a BTreeMap<String, String>,
    known: BTreeSet<&'static str>,
}

impl<'a> Options<'a> {
    pub(super) fn new(driver: &'a str, given: &'a BTreeMap<String, String>) -> Self {
        Self {
            driver,
            given,
            known: BTreeSet::new(),
        }
    }

    /// Reads the options of driver `overlay`.
    pub(super) fn overlay(&mut self) -> Result<Driver, String> {
        let host_access = self.choice(HOST_ACCESS, &FLAGS)?;
        match (self.flag(KUBERNETES)?, host_access) {
            (true, Some(false)) => Err(format!(
                "option `{HOST_ACCESS}=false` contradicts `{KUBERNETES}=true`, because nodes must reach \
                 their pods; omit it"
            )),
            (true, _) => Ok(Driver::PodOverlay(())),
            (false, Some(true)) => Ok(Driver::HostOverlay),
            (false, _) => Ok(Driver::Overlay),
        }
    }

    fn take(&mut self, key: &'static str) -> Option<&'a str> {
        self.known.insert(key);
        self.given.get(key).map(String::as_str)
    }

    fn parent(&mut self) -> Result<String, String> {
        let parent = self.take(PARENT).filter(|name| !name.is_empty());
        parent.map(str::to_owned).ok_or_else(|| {
            format!(
                "driver {} needs --opt {PARENT}=INTERFACE, the parent interface on the hosts, such \
                 as eth1",
                self.driver
            )
        })
    }

    fn flag(&mut self, key: &'static str) -> Result<bool, String> {
        let value = self.choice(key, &FLAGS)?;
        Ok(value.unwrap_or_default())
    }

    fn choice<T: Copy>(
        &mut self,
        key: &'static str,
        known: &[(&str, T)],
    ) -> Result<Option<T>, String> {
        let Some(given) = self.take(key) else {
            return Ok(None);
        };
        let found = known.iter().find(|(name, _)| *name == given);
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        let value = found.ok_or_else(|| refused(key, given, &listed(&names, "or")))?;
        Ok(Some(value.1))
    }

    /// Rejects options that the driver did not read.
    pub(super) fn finish(self) -> Result<(), String> {
        let mut given = self.given.keys();
        let Some(unknown) = given.find(|key| !self.known.contains(key.as_str())) else {
            return Ok(());
        };
        let driver = self.driver;
        let known: Vec<&str> = self.known.into_iter().collect();
        let there = match known.as_slice() {
            [] => "it has no options".to_owned(),
            known => format!("it accepts {}", listed(known, "and")),
        };
        let unknown = unknown.escape_debug();
        Err(format!(
            "driver {driver} has no option `{unknown}`; {there}"
        ))
    }
}

fn refused(key: &str, given: &str, accepted: &str) -> String {
    let given = given.escape_debug();
    format!("invalid option `{key}={given}`; use {accepted}")
}

/// Joins names as `a, b and c`, with `word` before the last.
pub(super) fn listed(names: &[&str], word: &str) -> String {
    match names {
        [] => String::new(),
        [name] => (*name).to_owned(),
        [names @ .., last] => format!("{} {word} {last}", names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(text: &str) -> BTreeMap<String, String> {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn read<T>(
        driver: &str,
        text: &str,
        read: impl FnOnce(&mut Options<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let given = given(text);
        let mut options = Options::new(driver, &given);
        let value = read(&mut options)?;
        options.finish()?;
        Ok(value)
    }

    #[test]
    fn options_round_trip() {
        for text in [
            "parent=eth1 mode=bridge host-access=false",
            "parent=eth1 mode=passthru host-access=true",
        ] {
            let read = read("macvlan", text, Macvlan::read).unwrap();
            assert_eq!(Driver::Macvlan(read).options(), given(text));
        }
        let text = "parent=bond0 mode=l3s host-access=false";
        let ipvlan = read("ipvlan", text, Ipvlan::read).unwrap();
        assert_eq!(Driver::Ipvlan(ipvlan).options(), given(text));
        let text = "parent=eth1 id=4094";
        let vlan = read("vlan", text, Vlan::read).unwrap();
        assert_eq!(Driver::Vlan(vlan).options(), given(text));
        let defaults = read("macvlan", "parent=eth1", Macvlan::read).unwrap();
        assert_eq!(defaults.mode, MacvlanMode::Bridge);
        assert!(!defaults.host_access);
        let pods = Driver::new("overlay", &given("kubernetes=true")).unwrap();
        assert!(pods.is_for_pods());
        assert_eq!(Driver::new("overlay", &pods.options()), Ok(pods));
    }

    #[test]
    fn invalid_options_name_valid_ones() {
        let refusals = [
            (
                read("macvlan", "mode=vepa", Macvlan::read).map(drop),
                "driver macvlan needs --opt parent=INTERFACE, the parent interface on the hosts, \
                 such as eth1",
            ),
            (
                read("macvlan", "parent=a mode=l2", Macvlan::read).map(drop),
                "invalid option `mode=l2`; use bridge, private, vepa or passthru",
            ),
            (
                read("ipvlan", "parent=a vlan=7", Ipvlan::read).map(drop),
                "driver ipvlan has no option `vlan`; it accepts host-access, mode and parent",
            ),
            (
                read("vlan", "parent=a", Vlan::read).map(drop),
                "driver vlan needs --opt id=NUMBER, a VLAN from 1 to 4094",
            ),
            (
                read("vlan", "parent=a id=4095", Vlan::read).map(drop),
                "invalid option `id=4095`; use a VLAN from 1 to 4094",
            ),
            (
                Driver::new("overlay", &given("parent=a")).map(drop),
                "driver overlay has no option `parent`; it accepts host-access and kubernetes",
            ),
            (
                Driver::new("overlay", &given("kubernetes=true host-access=false")).map(drop),
                "option `host-access=false` contradicts `kubernetes=true`, because nodes must reach \
                 their pods; omit it",
            ),
        ];
        for (refused, said) in refusals {
            assert_eq!(refused, Err(said.to_owned()));
        }
    }
}
