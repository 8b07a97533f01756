//! The settings that Docker's clients give a network, and the upgrade of networks whose `Attachable` had no effect.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_model::command::{Command, NetworkChange};
use weft_model::protocol::Feature;
use weft_model::{Endpoint, EndpointKind, Labels, Network, Role, View};

/// Label of a network with its [`DockerSettings`].
pub const SETTINGS: &str = "weft.docker";
/// Option that encrypts a network.
pub const ENCRYPTED: &str = "encrypted";
/// Option with the mode of the fast path.
pub const FAST_PATH: &str = "weft.fast-path";
/// Option that replicates broadcast and multicast.
pub const MULTICAST: &str = "weft.multicast";

/// Settings that clients expect to read back as they have written them.
#[derive(Default, Serialize, Deserialize)]
pub struct DockerSettings {
    /// Whether workers may attach ordinary containers.
    pub attachable: bool,
    /// The driver's options.
    pub options: Labels,
    /// Whether the network's own setting has replaced `attachable`, which 0.5.0 only stores.
    #[serde(default)]
    pub is_applied: bool,
}

impl DockerSettings {
    /// Returns the settings of a network, with the changes of `weft network update`.
    pub fn of(row: &Network) -> Self {
        let mut settings = Self::stored(row).unwrap_or(Self {
            is_applied: true,
            ..Self::default()
        });
        if settings.is_applied {
            settings.attachable = row.settings.attachable && !row.ingress;
        }
        if row.settings.encrypted {
            settings.options.entry(ENCRYPTED.to_owned()).or_default();
        } else {
            settings.options.remove(ENCRYPTED);
        }
        let mode = row.settings.fast_mode();
        if let Some(value) = settings.options.get_mut(FAST_PATH)
            && value.parse() != Ok(mode)
        {
            *value = mode.to_string();
        }
        if let Some(value) = settings.options.get_mut(MULTICAST) {
            *value = row.settings.multicast.to_string();
        }
        settings
    }

    /// Returns the label that stores them.
    pub fn label(&self) -> (String, String) {
        (SETTINGS.to_owned(), serde_json::json!(self).to_string())
    }

    fn stored(row: &Network) -> Option<Self> {
        serde_json::from_str(row.labels.get(SETTINGS)?).ok()
    }
}

/// A network whose `Attachable` is only stored.
pub struct UnappliedNetwork<'a> {
    /// The network.
    pub row: &'a Network,
    /// Names of the ordinary containers that workers have on it.
    pub guests: BTreeSet<&'a str>,
    stored: DockerSettings,
}

impl<'a> UnappliedNetwork<'a> {
    /// Lists them. Only a manager's view has all their endpoints.
    pub fn all(view: &'a View) -> impl Iterator<Item = Self> {
        view.networks.values().filter_map(|row| {
            let stored = DockerSettings::stored(row).filter(|stored| !stored.is_applied)?;
            let guests = guests(view).filter(|guest| guest.network == row.id);
            Some(Self {
                row,
                guests: guests.map(|guest| guest.name.as_str()).collect(),
                stored,
            })
        })
    }

    /// Whether it admits the containers of workers, although its creator did not ask for that.
    pub fn is_open_unasked(&self) -> bool {
        self.row.settings.attachable && !self.stored.attachable && !self.row.ingress
    }

    fn conversion(self) -> Command {
        let mut change = NetworkChange::default();
        // A guest could not start again on a closed network.
        if self.is_open_unasked() && self.guests.is_empty() {
            change.settings.attachable = Some(false);
        }
        let applied = DockerSettings {
            is_applied: true,
            ..self.stored
        };
        change.labels_add.extend([applied.label()]);
        Command::UpdateNetwork {
            id: self.row.id,
            change: Box::new(change),
        }
    }
}

/// Returns the endpoints of the workers' containers that are no tasks.
pub fn guests(view: &View) -> impl Iterator<Item = &Endpoint> {
    view.endpoints.values().map(AsRef::as_ref).filter(|row| {
        let node = view.nodes.get(&row.node);
        row.kind != EndpointKind::Host
            && !row.is_of_task()
            && node.is_some_and(|node| node.role == Role::Worker)
    })
}

/// Returns the commands that apply `Attachable` to the networks that only store it.
pub fn conversions(view: &View) -> Vec<Command> {
    if !view.has(Feature::ConfinedWorkers) {
        return Vec::new();
    }
    let networks = UnappliedNetwork::all(view);
    networks.map(UnappliedNetwork::conversion).collect()
}
