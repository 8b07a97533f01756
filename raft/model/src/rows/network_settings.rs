use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[cfg(doc)]
use crate::codec::since;
use crate::codec::since::{Since, TrueBefore};

/// Options of a network. The API, the log and the stored network share this type.
///
/// Its JSON fields belong to the local API. In the log, fields are encoded in order: append new ones, with
/// [`since`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NetworkSettings {
    /// No external connectivity and no external DNS.
    pub internal: bool,
    /// Replicate broadcast and multicast to the member nodes.
    pub multicast: bool,
    /// Encrypt traffic between nodes with ESP; traffic that cannot be encrypted is dropped.
    pub encrypted: bool,
    /// Allow workers to attach containers and to change the network; otherwise only managers may.
    #[serde(with = "TrueBefore::<10>")]
    pub attachable: bool,
    /// Record flows even while nobody watches them.
    #[serde(with = "Since::<12>")]
    pub flows: bool,
    /// Whether `fast_path_mode` is `on`.
    #[serde(with = "Since::<12>")]
    pub fast_path: bool,
    /// Where known unicast is forwarded with eBPF. Has no effect on an encrypted network. Default of a new overlay
    /// network: `auto`.
    // Rows have only `auto` here, so that earlier versions can read the other modes.
    #[serde(with = "Since::<13>")]
    pub fast_path_mode: Option<FastPathMode>,
}

/// Changes of [`NetworkSettings`]; `None` keeps the current value. Encoded like these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NetworkSettingsChange {
    /// See `NetworkCreateRequest`. Nodes apply the change one after the other; until all have done so, nodes
    /// with different settings cannot communicate.
    pub encrypted: Option<bool>,
    /// See `NetworkCreateRequest`.
    pub multicast: Option<bool>,
    /// See `NetworkCreateRequest`. Existing endpoints stay.
    pub attachable: Option<bool>,
    /// See `NetworkCreateRequest`.
    #[serde(with = "Since::<12>")]
    pub flows: Option<bool>,
    /// Sets `fast_path_mode` to `on` or `off`.
    #[serde(with = "Since::<12>")]
    pub fast_path: Option<bool>,
    /// See `NetworkCreateRequest`. Switching loses no packet.
    #[serde(with = "Since::<13>")]
    pub fast_path_mode: Option<FastPathMode>,
}

/// Where a network uses the fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum FastPathMode {
    /// Nowhere.
    Off,
    /// On each host where it changes nothing but speed.
    Auto,
    /// Wherever the kernel can, around the hosts' firewalls.
    On,
}

impl FastPathMode {
    /// Returns the fields `fast_path` and `fast_path_mode` of a request, of which earlier versions know the first.
    pub fn fields(self) -> (Option<bool>, Option<Self>) {
        match self {
            Self::Auto => (None, Some(self)),
            Self::Off | Self::On => (Some(self == Self::On), None),
        }
    }

    /// Returns the mode that these fields of a request ask for.
    ///
    /// # Errors
    /// If they contradict each other.
    pub fn of_fields(flag: Option<bool>, mode: Option<Self>) -> Result<Option<Self>, String> {
        match flag.zip(mode) {
            Some((flag, mode)) if flag != (mode == Self::On) => Err(format!(
                "fast_path {flag} contradicts fast_path_mode `{mode}`; give only one of them"
            )),
            _ => Ok(mode.or(flag.map(Self::from))),
        }
    }
}

impl From<bool> for FastPathMode {
    fn from(is_on: bool) -> Self {
        if is_on { Self::On } else { Self::Off }
    }
}

impl FromStr for FastPathMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "true" | "on" => Ok(Self::On),
            "false" | "off" => Ok(Self::Off),
            "auto" => Ok(Self::Auto),
            _ => Err("use auto, true or false"),
        }
    }
}

impl fmt::Display for FastPathMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Auto => "auto",
            Self::On => "on",
        })
    }
}

impl NetworkSettings {
    /// Returns where the network uses the fast path.
    pub fn fast_mode(&self) -> FastPathMode {
        self.fast_path_mode.unwrap_or(self.fast_path.into())
    }

    /// Returns the settings with another mode of the fast path.
    #[must_use]
    pub fn with_fast_mode(self, mode: FastPathMode) -> Self {
        Self {
            fast_path: mode == FastPathMode::On,
            fast_path_mode: mode.fields().1,
            ..self
        }
    }
}

impl Default for NetworkSettings {
    fn default() -> Self {
        Self {
            internal: false,
            multicast: false,
            encrypted: false,
            attachable: true,
            flows: false,
            fast_path: false,
            fast_path_mode: None,
        }
    }
}

impl NetworkSettingsChange {
    /// Returns the settings after the change.
    pub fn applied_to(self, old: NetworkSettings) -> NetworkSettings {
        let mode = self.fast_path_mode.or(self.fast_path.map(Into::into));
        NetworkSettings {
            multicast: self.multicast.unwrap_or(old.multicast),
            encrypted: self.encrypted.unwrap_or(old.encrypted),
            attachable: self.attachable.unwrap_or(old.attachable),
            flows: self.flows.unwrap_or(old.flows),
            ..old.with_fast_mode(mode.unwrap_or(old.fast_mode()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_and_mode_must_agree() {
        use FastPathMode::{Auto, Off, On};
        for mode in [Auto, Off, On] {
            let (flag, field) = mode.fields();
            assert_eq!(FastPathMode::of_fields(flag, field), Ok(Some(mode)));
            // The fields as a network shows them.
            assert_eq!(
                FastPathMode::of_fields(Some(mode == On), Some(mode)),
                Ok(Some(mode))
            );
            assert!(FastPathMode::of_fields(Some(mode != On), Some(mode)).is_err());
        }
        assert_eq!(FastPathMode::of_fields(None, None), Ok(None));
    }
}
