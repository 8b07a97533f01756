//! Serde helpers for fields and variants that were added to encoded types in later versions.
//!
//! ```text
//! /// A field: takes no space in older versions, where it has its default.
//! #[serde(with = "Since::<8>")]
//! pub field: Option<u16>,
//! /// The contents of a new variant: always requires the version that added it.
//! Variant(#[serde(with = "Requires::<8>")] u16),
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

/// A field that version `V` added. In older versions, it has its default and takes no space.
#[derive(Debug)]
pub struct Since<const V: u16>;

impl<const V: u16> Since<V> {
    /// Fails in an older version, unless the field has its default.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        write_unless(V, &T::default(), value, serializer)
    }

    /// Returns the default in an older version.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if is_before(V) {
            return Ok(T::default());
        }
        T::deserialize(deserializer)
    }
}

/// Like [`Since`], for a flag that is true in older versions.
#[derive(Debug)]
pub struct TrueBefore<const V: u16>;

impl<const V: u16> TrueBefore<V> {
    /// Fails in an older version, unless the flag is true.
    pub fn serialize<S: Serializer>(value: &bool, serializer: S) -> Result<S::Ok, S::Error> {
        write_unless(V, &true, value, serializer)
    }

    /// Returns true in an older version.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
        if is_before(V) {
            return Ok(true);
        }
        bool::deserialize(deserializer)
    }
}

/// The contents of a variant that version `V` added.
#[derive(Debug)]
pub struct Requires<const V: u16>;

impl<const V: u16> Requires<V> {
    /// Fails in an older version.
    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        require(V, value, serializer)
    }

    /// Reads the contents in any version, because older versions never contain the variant.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        T::deserialize(deserializer)
    }
}

fn is_before(added: u16) -> bool {
    VERSION.get().0 < added
}

fn write_unless<T, S>(added: u16, default: &T, value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Serialize + PartialEq,
    S: Serializer,
{
    if is_before(added) && value == default {
        // bincode writes nothing for a unit.
        return serializer.serialize_unit();
    }
    require(added, value, serializer)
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
