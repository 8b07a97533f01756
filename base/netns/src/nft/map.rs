//! nftables maps and sets.

use super::expr::{Counter, DATA_VALUE, Expr, LIST_ELEM, Verdict, read_verdict, write_verdict};
use super::object::{KeyType, NftObject};
use super::timeout::TYPE_TIMEOUT;
use crate::netlink::attr::{Attr, AttrWriter, Attrs, Malformed};

/// `NFT_SET_INTERVAL`.
const FLAG_INTERVAL: u32 = 0x4;
/// `NFT_SET_MAP`.
const FLAG_MAP: u32 = 0x8;
/// `NFT_SET_TIMEOUT`, `NFT_SET_EVAL`.
const FLAGS_LEARNED: u32 = 0x10 | 0x20;
/// `NFT_SET_OBJECT`.
const FLAG_OBJECT: u32 = 0x40;
/// `NFT_SET_CONCAT`.
const FLAG_CONCAT: u32 = 0x80;
/// `NFT_DATA_VERDICT`.
const TYPE_VERDICT: u32 = 0xffff_ff00;
/// `NFTA_SET_EXPR`.
const SET_EXPR: u16 = 17;
/// `NFTA_SET_ELEM_EXPR`.
const ELEM_EXPR: u16 = 7;
/// `NFTA_SET_OBJ_TYPE`.
const OBJECT_TYPE: u16 = 15;
/// `NFTA_SET_ELEM_OBJREF`.
const OBJECT: u16 = 9;
/// `NFTA_SET_ELEM_KEY_END`.
const KEY_END: u16 = 10;
/// Bytes of a register slot.
const SLOT_LEN: u32 = 4;

/// A map or a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// Its table.
    pub table: String,
    /// Its name.
    pub name: String,
    /// Data type of the keys as `nft list` shows it.
    pub key_type: KeyType,
    /// Key length in bytes. In a concatenated key, each value is padded to four bytes.
    pub key_len: u32,
    /// Whether the key is a concatenation of values.
    pub concatenated: bool,
    /// Type of the values.
    pub target: MapTarget,
}

/// Type of a map's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapTarget {
    /// No value: a set.
    Nothing,
    /// No value: a set with a size limit. The limit keeps the dump order stable while the set grows.
    Limited {
        /// Maximum number of elements.
        size: u32,
    },
    /// No value: a set with a packet counter per element. Linux 5.7 and later.
    Counted {
        /// Maximum number of elements. With one, the kernel uses a faster hash table.
        size: Option<u32>,
    },
    /// No value: a set to which rules add elements.
    Dynamic {
        /// Maximum number of elements.
        size: u32,
    },
    /// End of a range that starts at the key: a set of non-overlapping ranges. Each value of a concatenated
    /// key must lie within its own range. Linux 5.6 and later.
    RangeEnd,
    /// Register data.
    Value {
        /// Data type as `nft list` shows it.
        kind: KeyType,
        /// Length in bytes.
        len: u32,
    },
    /// Register data. Rules add the elements, which expire.
    Learned {
        /// Data type as `nft list` shows it.
        kind: KeyType,
        /// Length in bytes.
        len: u32,
        /// Maximum number of elements.
        size: u32,
    },
    /// Verdicts.
    Verdict,
    /// Names of conntrack timeout policies ([`Timeout`](super::Timeout)).
    Timeout,
}

/// An element of a map: key and value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapElement {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub data: MapData,
}

impl MapElement {
    /// Returns the part that identifies the element.
    pub(super) fn without_value(&self) -> Self {
        let data = match &self.data {
            MapData::RangeEnd(end) => MapData::RangeEnd(end.clone()),
            _ => MapData::Other,
        };
        let key = self.key.clone();
        Self { key, data }
    }
}

/// Value of an element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MapData {
    /// Register data.
    Value(Vec<u8>),
    /// Verdict.
    Verdict(Verdict),
    /// End of the range, inclusive.
    RangeEnd(Vec<u8>),
    /// No value: an element of a set, with the packets that matched it.
    Counter(Counter),
    /// Name of an object.
    Object(String),
    /// No value, or an unsupported kind of value.
    Other,
}

impl NftObject for Map {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(2, &self.name);
        let (target_flag, target, size) = match self.target {
            MapTarget::Nothing => (0, None, None),
            MapTarget::Counted { size } => (0, None, size),
            MapTarget::Limited { size } => (0, None, Some(size)),
            MapTarget::Dynamic { size } => (FLAGS_LEARNED, None, Some(size)),
            MapTarget::RangeEnd => (FLAG_INTERVAL, None, None),
            MapTarget::Value { kind, len } => (FLAG_MAP, Some((kind.0, len)), None),
            MapTarget::Learned { kind, len, size } => {
                (FLAG_MAP | FLAGS_LEARNED, Some((kind.0, len)), Some(size))
            }
            MapTarget::Verdict => (FLAG_MAP, Some((TYPE_VERDICT, 0)), None),
            MapTarget::Timeout => (FLAG_OBJECT, None, None),
        };
        let concat_flag = if self.concatenated { FLAG_CONCAT } else { 0 };
        attrs.u32(3, target_flag | concat_flag);
        attrs.u32(4, self.key_type.0);
        attrs.u32(5, self.key_len);
        if let Some((kind, len)) = target {
            attrs.u32(6, kind);
            attrs.u32(7, len);
        }
        if self.target == MapTarget::Timeout {
            attrs.u32(OBJECT_TYPE, TYPE_TIMEOUT);
        }
        let fields = match self.target {
            _ if !self.concatenated => Vec::new(),
            MapTarget::RangeEnd => self.key_type.field_lens(),
            // Each register slot is described as a field: the kernel only checks the sum.
            _ => vec![SLOT_LEN; (self.key_len / SLOT_LEN) as usize],
        };
        if size.is_some() || !fields.is_empty() {
            attrs.nested(9, |description| describe(description, size, &fields));
        }
        // Transaction-local set id. The kernel requires one, although rules refer to the map by name.
        attrs.u32(10, 1);
        if matches!(self.target, MapTarget::Counted { .. }) {
            Expr::Counter(Counter::default()).write_as(SET_EXPR, attrs);
        }
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let (mut table, mut name) = (String::new(), String::new());
        let (mut flags, mut key_type, mut key_len) = (0, 0, 0);
        let (mut data_type, mut data_len, mut size) = (0, 0, None);
        let mut counted = false;
        let mut object_type = 0;
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => table = attr.string(),
                2 => name = attr.string(),
                3 => flags = attr.u32()?,
                4 => key_type = attr.u32()?,
                5 => key_len = attr.u32()?,
                6 => data_type = attr.u32()?,
                7 => data_len = attr.u32()?,
                9 => size = attr.nested().find(1)?.map(|size| size.u32()).transpose()?,
                SET_EXPR => counted = matches!(Expr::read(attr)?, Expr::Counter(_)),
                OBJECT_TYPE => object_type = attr.u32()?,
                _ => {}
            }
        }
        let target = match (flags & FLAG_MAP, data_type) {
            (0, _) if counted => MapTarget::Counted { size },
            (0, _) if flags == flags & FLAG_CONCAT | FLAGS_LEARNED => MapTarget::Dynamic {
                size: size.unwrap_or(0),
            },
            (0, _) if flags & FLAG_INTERVAL != 0 => MapTarget::RangeEnd,
            (0, _) if object_type == TYPE_TIMEOUT => MapTarget::Timeout,
            (0, _) => size.map_or(MapTarget::Nothing, |size| MapTarget::Limited { size }),
            (_, TYPE_VERDICT) => MapTarget::Verdict,
            _ if flags & FLAGS_LEARNED != 0 => MapTarget::Learned {
                kind: KeyType(data_type),
                len: data_len,
                size: size.unwrap_or(0),
            },
            _ => MapTarget::Value {
                kind: KeyType(data_type),
                len: data_len,
            },
        };
        Ok(Self {
            table,
            name,
            key_type: KeyType(key_type),
            key_len,
            concatenated: flags & FLAG_CONCAT != 0,
            target,
        })
    }
}

/// Writes `NFTA_SET_DESC`: maximum size, and lengths of a key's fields.
fn describe(description: &mut AttrWriter, size: Option<u32>, fields: &[u32]) {
    if let Some(size) = size {
        description.u32(1, size);
    }
    if !fields.is_empty() {
        description.nested(2, |list| {
            for len in fields {
                list.nested(LIST_ELEM, |field| field.u32(1, *len));
            }
        });
    }
}

/// Elements of a map; netlink transfers them in separate messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MapElements {
    pub(super) table: String,
    pub(super) map: String,
    pub(super) elements: Vec<MapElement>,
}

impl NftObject for MapElements {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(2, &self.map);
        attrs.nested(3, |list| {
            for element in &self.elements {
                list.nested(LIST_ELEM, |elem| {
                    elem.nested(1, |key| key.bytes(DATA_VALUE, &element.key));
                    match &element.data {
                        MapData::Value(value) => {
                            elem.nested(2, |data| data.bytes(DATA_VALUE, value));
                        }
                        MapData::Verdict(verdict) => {
                            elem.nested(2, |data| write_verdict(data, verdict));
                        }
                        MapData::RangeEnd(end) => {
                            elem.nested(KEY_END, |data| data.bytes(DATA_VALUE, end));
                        }
                        MapData::Counter(counter) => {
                            Expr::Counter(*counter).write_as(ELEM_EXPR, elem);
                        }
                        MapData::Object(name) => elem.string(OBJECT, name),
                        MapData::Other => {}
                    }
                });
            }
        });
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let (mut table, mut map) = (String::new(), String::new());
        let mut elements = Vec::new();
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => table = attr.string(),
                2 => map = attr.string(),
                3 => {
                    for elem in attr.nested() {
                        elements.extend(read_element(elem?)?);
                    }
                }
                _ => {}
            }
        }
        Ok(Self {
            table,
            map,
            elements,
        })
    }
}

/// Returns `None` for a map's catch-all element, which has no key.
fn read_element(elem: Attr<'_>) -> Result<Option<MapElement>, Malformed> {
    let Some(key) = elem.nested().find(1)? else {
        return Ok(None);
    };
    let key = key.nested().find(DATA_VALUE)?.ok_or(Malformed)?;
    let data = match (elem.nested().find(2)?, elem.nested().find(KEY_END)?) {
        (None, None) => match elem.nested().find(OBJECT)? {
            Some(name) => MapData::Object(name.string()),
            None => read_counter(elem)?.map_or(MapData::Other, MapData::Counter),
        },
        (None, Some(end)) => {
            let end = end.nested().find(DATA_VALUE)?.ok_or(Malformed)?;
            MapData::RangeEnd(end.value.to_vec())
        }
        (Some(data), _) => match data.nested().find(DATA_VALUE)? {
            Some(value) => MapData::Value(value.value.to_vec()),
            None => read_verdict(data)?.map_or(MapData::Other, MapData::Verdict),
        },
    };
    Ok(Some(MapElement {
        key: key.value.to_vec(),
        data,
    }))
}

fn read_counter(elem: Attr<'_>) -> Result<Option<Counter>, Malformed> {
    let expr = elem.nested().find(ELEM_EXPR)?;
    Ok(match expr.map(Expr::read).transpose()? {
        Some(Expr::Counter(counter)) => Some(counter),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip<T: NftObject>(object: &T) -> T {
        let mut writer = AttrWriter::default();
        object.write(&mut writer);
        let bytes = writer.finish().unwrap();
        T::read(Attrs::new(&bytes)).unwrap()
    }

    #[test]
    fn maps_and_elements_round_trip() {
        let value = MapTarget::Value {
            kind: KeyType::CLASS_ID,
            len: 4,
        };
        for target in [
            MapTarget::Nothing,
            MapTarget::Limited { size: 100 },
            MapTarget::Counted { size: None },
            MapTarget::Counted { size: Some(16) },
            MapTarget::RangeEnd,
            value,
            MapTarget::Verdict,
            MapTarget::Timeout,
        ] {
            let map = Map {
                table: "weft".into(),
                name: "m".into(),
                key_type: KeyType::concat(&[KeyType::PROTOCOL, KeyType::PORT]),
                key_len: 8,
                concatenated: target != MapTarget::Verdict,
                target,
            };
            assert_eq!(round_trip(&map), map);
        }
        let datas = [
            MapData::Value(vec![1; 8]),
            MapData::Verdict(Verdict::Goto("c".into())),
            MapData::RangeEnd(vec![9; 4]),
            MapData::Counter(Counter {
                packets: 3,
                bytes: 1 << 40,
            }),
            MapData::Object("udp-300s".into()),
            MapData::Other,
        ];
        let elements = MapElements {
            table: "weft".into(),
            map: "m".into(),
            elements: (0..)
                .zip(datas)
                .map(|(i, data)| MapElement {
                    key: vec![i; 4],
                    data,
                })
                .collect(),
        };
        assert_eq!(round_trip(&elements), elements);
    }

    #[test]
    fn concatenated_types_use_six_bits() {
        let port = KeyType::concat(&[KeyType::IPV4_ADDR, KeyType::PROTOCOL, KeyType::PORT]);
        assert_eq!(port.0, 7 << 12 | 12 << 6 | 13);
        assert_eq!(port.field_lens(), [4, 1, 2]);
        let single = KeyType::concat(&[KeyType::IPV6_ADDR]);
        assert_eq!(single.field_lens(), [16]);
    }
}
