//! Serde helpers for fields and variants that were added to encoded types in later versions.
//!
//! ```text
//! /// A field: takes no space in older versions, where it has its default.
//! #[serde(serialize_with = "since::write::<8, _, _>", deserialize_with = "since::read::<8, _, _>")]
//! pub field: Option<u16>,
//! /// The contents of a new variant: always requires the version that added it.
//! Variant(#[serde(serialize_with = "since::always::<8, _, _>")] u16),
//! ```

use std::cell::Cell;

use serde::ser::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::NEWEST_VERSION;

thread_local! {
    /// Version of the value in progress on this thread, and the later version that it requires, if any.
    static VERSION: Cell<(u16, u16)> = const { Cell::new((NEWEST_VERSION, 0)) };
}

/// Reads or writes a value in `version`. The second result is the later version that the value requires,
/// or zero.
pub(super) fn in_version<R>(version: u16, act: impl FnOnce() -> R) -> (R, u16) {
    VERSION.set((version, 0));
    let result = act();
    let (_, needed) = VERSION.replace((NEWEST_VERSION, 0));
    (result, needed)
}

/// Serializes a field that version `V` added.
///
/// # Errors
/// In an older version, if the field does not have its default.
pub fn write<const V: u16, T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Serialize + Default + PartialEq,
    S: Serializer,
{
    write_unless::<V, T, S>(&T::default(), value, serializer)
}

/// Like [`write()`], for a flag with this default.
///
/// # Errors
/// In an older version, if the flag does not have its default.
pub fn write_flag<const V: u16, const DEFAULT: bool, S: Serializer>(
    value: &bool,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    write_unless::<V, bool, S>(&DEFAULT, value, serializer)
}

fn write_unless<const V: u16, T, S>(
    default: &T,
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error>
where
    T: Serialize + PartialEq,
    S: Serializer,
{
    if VERSION.get().0 < V && value == default {
        // bincode writes nothing for a unit.
        return serializer.serialize_unit();
    }
    always::<V, T, S>(value, serializer)
}

/// Serializes the contents of a variant that version `V` added.
///
/// # Errors
/// In an older version.
pub fn always<const V: u16, T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Serialize,
    S: Serializer,
{
    require(V, value, serializer)
}

/// Serializes a version number such that only agents with that version can read it: 15 requires version 15.
///
/// # Errors
/// In an older version.
pub fn itself<S: Serializer>(version: &u16, serializer: S) -> Result<S::Ok, S::Error> {
    require(*version, version, serializer)
}

fn require<T: Serialize, S: Serializer>(
    needed: u16,
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let (version, _) = VERSION.get();
    if version < needed {
        VERSION.set((version, needed));
        return Err(S::Error::custom(format_args!(
            "it requires protocol {needed}"
        )));
    }
    value.serialize(serializer)
}

/// Deserializes a field that version `V` added; returns its default in an older version.
///
/// # Errors
/// Errors of the deserializer.
pub fn read<'de, const V: u16, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    match VERSION.get().0 < V {
        true => Ok(T::default()),
        false => T::deserialize(deserializer),
    }
}

/// Like [`read()`], for a flag with this default.
///
/// # Errors
/// Errors of the deserializer.
pub fn read_flag<'de, const V: u16, const DEFAULT: bool, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<bool, D::Error> {
    match VERSION.get().0 < V {
        true => Ok(DEFAULT),
        false => bool::deserialize(deserializer),
    }
}
