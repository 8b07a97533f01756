//! Reads third-party chains, rules and sets, as far as necessary to evaluate their effect on a packet.
//! Unknown expressions are kept by name and cause no error.

use super::batch::{SUBSYSTEM, kind};
use super::expr::{Expr, LIST_ELEM};
use super::map::{MapElement, MapElements};
use super::object::{Chain, NftObject};
use super::socket::{NftSocket, absent_is_empty};
use crate::netlink::attr::{Attr, Attrs, Malformed};
use crate::nfnetlink::{NetfilterRequest, NftError};

/// `NFT_SET_INTERVAL`.
const FLAG_INTERVAL: u32 = 0x4;

/// Address family of a table (`enum nfproto`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TableFamily {
    /// IPv4 and IPv6.
    Inet,
    /// IPv4.
    Ip,
    /// IPv6.
    Ip6,
}

impl TableFamily {
    /// All families.
    pub const ALL: [Self; 3] = [Self::Inet, Self::Ip, Self::Ip6];

    /// Returns the name that `nft` uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inet => "inet",
            Self::Ip => "ip",
            Self::Ip6 => "ip6",
        }
    }

    const fn query(self, kind: u16, dump: bool) -> NetfilterRequest {
        NetfilterRequest {
            subsystem: SUBSYSTEM,
            kind,
            family: self.number(),
            dump,
        }
    }

    pub(super) const fn number(self) -> u8 {
        match self {
            Self::Inet => 1,
            Self::Ip => 2,
            Self::Ip6 => 10,
        }
    }
}

/// One expression of a third-party rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleStep {
    /// A native nf_tables expression.
    Native(Expr),
    /// An iptables match (`struct xt_match`), as `iptables-nft` embeds it in rules.
    Match {
        /// Its name: `conntrack`, `comment`.
        name: String,
        /// Its binary parameters.
        info: Vec<u8>,
    },
    /// An iptables target (`struct xt_target`): `REJECT`, `LOG`; with its binary parameters.
    Target(String, Vec<u8>),
}

/// A set or a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignSet {
    /// Whether the elements are interval boundaries.
    pub ranges: bool,
    /// Its elements.
    pub elements: Vec<MapElement>,
}

/// Expressions of a rule, and its location.
#[derive(Debug)]
pub struct ForeignRule {
    table: String,
    chain: String,
    /// Number that identifies the rule in its table.
    pub handle: u64,
    /// Its expressions.
    pub steps: Vec<RuleStep>,
}

impl ForeignRule {
    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let (mut table, mut chain, mut steps) = (String::new(), String::new(), Vec::new());
        let mut handle = 0;
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => table = attr.string(),
                2 => chain = attr.string(),
                3 => handle = u64::from_be_bytes(attr.value.try_into().map_err(|_| Malformed)?),
                4 => {
                    for elem in attr.nested() {
                        let elem = elem?;
                        if elem.kind == LIST_ELEM {
                            steps.push(RuleStep::read(elem)?);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(Self {
            table,
            chain,
            handle,
            steps,
        })
    }
}

impl RuleStep {
    fn read(elem: Attr<'_>) -> Result<Self, Malformed> {
        let name = elem.nested().find(1)?.ok_or(Malformed)?.string();
        let field = |kind| match elem.nested().find(2)? {
            Some(data) => data.nested().find(kind),
            None => Ok(None),
        };
        let info = || field(3).map(|info| info.map(|info| info.value.to_vec()).unwrap_or_default());
        Ok(match name.as_str() {
            "match" => Self::Match {
                name: field(1)?.ok_or(Malformed)?.string(),
                info: info()?,
            },
            "target" => Self::Target(field(1)?.ok_or(Malformed)?.string(), info()?),
            // A newer kernel may use attributes of a known expression that this module does not support.
            _ => Self::Native(Expr::read(elem).unwrap_or(Expr::Other(name))),
        })
    }
}

impl NftSocket {
    /// Reads the chains of all tables of a family.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn chains_of(&mut self, family: TableFamily) -> Result<Vec<Chain>, NftError> {
        let mut found = Vec::new();
        let asked = self.ask(
            "read the host's chains",
            family.query(kind::GET_CHAIN, true),
            |_| {},
            |kind, attrs| {
                if kind == kind::NEW_CHAIN {
                    found.push(Chain::read(attrs)?);
                }
                Ok(())
            },
        );
        absent_is_empty(asked.map(|()| found))
    }

    /// Reads the rules of one chain, in order, at most `limit`.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn steps_of(
        &mut self,
        family: TableFamily,
        table: &str,
        chain: &str,
        limit: usize,
    ) -> Result<Vec<Vec<RuleStep>>, NftError> {
        let rules = self.rules_of(family, table, chain, limit)?;
        Ok(rules.into_iter().map(|rule| rule.steps).collect())
    }

    /// As [`steps_of`](Self::steps_of), with the rules' handles.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn rules_of(
        &mut self,
        family: TableFamily,
        table: &str,
        chain: &str,
        limit: usize,
    ) -> Result<Vec<ForeignRule>, NftError> {
        let mut found = Vec::new();
        let asked = self.ask(
            "read the host's rules",
            family.query(kind::GET_RULE, true),
            |attrs| {
                attrs.string(1, table);
                attrs.string(2, chain);
            },
            |kind, attrs| {
                if kind != kind::NEW_RULE || found.len() >= limit {
                    return Ok(());
                }
                let rule = ForeignRule::read(attrs)?;
                // Old kernels ignore the filter.
                if rule.table == table && rule.chain == chain {
                    found.push(rule);
                }
                Ok(())
            },
        );
        absent_is_empty(asked.map(|()| found))
    }

    /// Reads a set or map, with at most `limit` of its elements.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn set_of(
        &mut self,
        family: TableFamily,
        table: &str,
        set: &str,
        limit: usize,
    ) -> Result<ForeignSet, NftError> {
        let mut found = ForeignSet::default();
        let asked = self.ask(
            "read a set of the host",
            family.query(kind::GET_SET, false),
            |attrs| {
                attrs.string(1, table);
                attrs.string(2, set);
            },
            |kind, attrs| {
                if kind == kind::NEW_SET {
                    let flags = attrs.find(3)?.map_or(Ok(0), |flags| flags.u32())?;
                    found.ranges = flags & FLAG_INTERVAL != 0;
                }
                Ok(())
            },
        );
        absent_is_empty(asked.map(|()| Vec::<()>::new()))?;
        let asked = self.ask(
            "read the elements of a set of the host",
            family.query(kind::GET_ELEMENTS, true),
            |attrs| {
                attrs.string(1, table);
                attrs.string(2, set);
            },
            |kind, attrs| {
                if kind == kind::NEW_ELEMENTS && found.elements.len() < limit {
                    found.elements.extend(MapElements::read(attrs)?.elements);
                }
                Ok(())
            },
        );
        absent_is_empty(asked.map(|()| Vec::<()>::new()))?;
        Ok(found)
    }
}
