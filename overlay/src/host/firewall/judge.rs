use std::sync::Arc;

use weft_netns::nft::{
    BaseChain, CompareOp, Expr, ForeignSet, MapData, NftError, Register, RuleStep, Verdict,
};

use super::extensions;
use super::packet::{PacketProperties, Registers};

/// Maximum depth of nested chains (`NFT_JUMP_STACK_SIZE`).
const DEPTH_MAX: usize = 16;
/// Maximum number of rules evaluated per packet; later ones are ignored.
const RULES_MAX: usize = 20_000;

/// Access to the rules of one table.
pub(super) trait Rules {
    /// Returns the rules of a chain, in order.
    fn chain(&mut self, name: &str) -> Result<Arc<[Vec<RuleStep>]>, NftError>;
    /// Returns a set or map.
    fn set(&mut self, name: &str) -> Result<Arc<ForeignSet>, NftError>;
}

/// Effect of a chain on a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChainEffect {
    /// The packet passes.
    Passes,
    /// The packet is dropped.
    Drops,
    /// The packet is dropped, unless a rule accepts it based on unknown packet properties.
    MayDrop,
}

/// Evaluates a base chain for a packet.
pub(super) fn judge(
    rules: &mut dyn Rules,
    chain: &str,
    base: &BaseChain,
    packet: &PacketProperties,
) -> Result<ChainEffect, NftError> {
    let mut walk = ChainWalk {
        rules,
        packet,
        budget: RULES_MAX,
        may_accept: false,
    };
    let end = walk.chain(chain, 0, false)?;
    let accepted = match end {
        ChainVerdict::Accepted => true,
        ChainVerdict::Dropped => false,
        ChainVerdict::Through => base.accept,
    };
    Ok(match (accepted, walk.may_accept) {
        (true, _) => ChainEffect::Passes,
        (false, true) => ChainEffect::MayDrop,
        (false, false) => ChainEffect::Drops,
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MatchResult {
    Yes,
    No,
    Maybe,
}

impl MatchResult {
    pub(super) fn known(fits: bool) -> Self {
        if fits { Self::Yes } else { Self::No }
    }
}

/// Result of evaluating a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChainVerdict {
    Accepted,
    Dropped,
    Through,
}

/// Result of evaluating an expression.
enum ExprEffect {
    On(MatchResult),
    Verdict(Verdict),
    /// A verdict that may apply to the packet.
    MaybeVerdict(Verdict),
}

struct ChainWalk<'a> {
    rules: &'a mut dyn Rules,
    packet: &'a PacketProperties,
    budget: usize,
    may_accept: bool,
}

impl ChainWalk<'_> {
    /// Evaluates a chain. `maybe`: it is uncertain whether the packet reaches the chain.
    fn chain(&mut self, name: &str, depth: usize, maybe: bool) -> Result<ChainVerdict, NftError> {
        if depth >= DEPTH_MAX {
            return Ok(ChainVerdict::Through);
        }
        let rules = self.rules.chain(name)?;
        for rule in rules.iter() {
            if self.budget == 0 {
                self.may_accept = true;
                return Ok(ChainVerdict::Through);
            }
            self.budget -= 1;
            let Some((verdict, fits)) = self.rule(rule)? else {
                continue;
            };
            let maybe = maybe || fits == MatchResult::Maybe;
            let (end, here) = match verdict {
                Verdict::Accept => (ChainVerdict::Accepted, false),
                Verdict::Drop => (ChainVerdict::Dropped, false),
                Verdict::Return => (ChainVerdict::Through, true),
                Verdict::Jump(chain) => (self.chain(&chain, depth + 1, maybe)?, false),
                Verdict::Goto(chain) => (self.chain(&chain, depth + 1, maybe)?, true),
            };
            // Of the uncertain verdicts, only accepts matter.
            if maybe {
                self.may_accept |= end == ChainVerdict::Accepted;
            } else if end != ChainVerdict::Through || here {
                return Ok(end);
            }
        }
        Ok(ChainVerdict::Through)
    }

    /// Returns a rule's verdict for the packet, if any, and whether it is certain.
    fn rule(&mut self, steps: &[RuleStep]) -> Result<Option<(Verdict, MatchResult)>, NftError> {
        let mut registers = Registers::new();
        let mut fits = MatchResult::Yes;
        for step in steps {
            match self.step(step, &mut registers)? {
                ExprEffect::On(MatchResult::Yes) => {}
                ExprEffect::On(MatchResult::Maybe) => fits = MatchResult::Maybe,
                ExprEffect::On(MatchResult::No) => return Ok(None),
                ExprEffect::Verdict(verdict) => return Ok(Some((verdict, fits))),
                ExprEffect::MaybeVerdict(verdict) => {
                    return Ok(Some((verdict, MatchResult::Maybe)));
                }
            }
        }
        Ok(None)
    }

    fn step(&mut self, step: &RuleStep, registers: &mut Registers) -> Result<ExprEffect, NftError> {
        Ok(match step {
            RuleStep::Native(expr) => return self.native(expr, registers),
            RuleStep::Match { name, info } => {
                ExprEffect::On(extensions::matches(self.packet, name, info))
            }
            RuleStep::Target(name, _) if name == "REJECT" => ExprEffect::Verdict(Verdict::Drop),
            RuleStep::Target(name, _) if name == "NFQUEUE" => {
                ExprEffect::MaybeVerdict(Verdict::Accept)
            }
            RuleStep::Target(..) => ExprEffect::On(MatchResult::Yes),
        })
    }

    fn native(&mut self, expr: &Expr, registers: &mut Registers) -> Result<ExprEffect, NftError> {
        let fits = match expr {
            Expr::Meta { key, register } => {
                registers.load(*register, self.packet.meta(*key).as_deref());
                MatchResult::Yes
            }
            Expr::Payload {
                base,
                offset,
                len,
                register,
            } => {
                registers.load_partly(*register, &self.packet.payload(*base, *offset, *len));
                MatchResult::Yes
            }
            Expr::Ct { key, register, .. } => {
                registers.load(*register, self.packet.ct(*key).as_deref());
                MatchResult::Yes
            }
            Expr::Immediate { value, register } => {
                registers.load(*register, Some(value));
                MatchResult::Yes
            }
            Expr::Bitwise {
                source,
                mask,
                xor,
                register,
            } => {
                registers.bitwise(*source, mask, xor, *register);
                MatchResult::Yes
            }
            Expr::Compare {
                register,
                op: CompareOp::EQ,
                value,
            } if registers.differs(*register, value) => MatchResult::No,
            Expr::Compare {
                register,
                op,
                value,
            } => compare(registers.value(*register, value.len()), *op, value),
            Expr::Lookup {
                set,
                register,
                inverted,
            } => match (self.contains(set, *register, registers)?, inverted) {
                (MatchResult::Yes, true) => MatchResult::No,
                (MatchResult::No, true) => MatchResult::Yes,
                (fits, _) => fits,
            },
            Expr::VerdictMap { map, register } => {
                return self.verdict_of(map, *register, registers);
            }
            // It is unknown whether a socket exists.
            Expr::Socket { register } => {
                registers.load(*register, None);
                MatchResult::Maybe
            }
            Expr::Random { register, .. }
            | Expr::Counted { register, .. }
            | Expr::Hash { register, .. }
            | Expr::RouteType { register }
            | Expr::SourceRouteType { register }
            | Expr::ReversePath { register }
            | Expr::RouteSegment { register }
            | Expr::RouteTransformed { register }
            | Expr::NetworkOrder { register, .. } => {
                registers.load(*register, None);
                MatchResult::Yes
            }
            Expr::MapLookup { target, .. } => {
                registers.load(*target, None);
                MatchResult::Maybe
            }
            Expr::LowerSegment { .. } => MatchResult::Maybe,
            Expr::SetMeta { .. }
            | Expr::SetPayload { .. }
            | Expr::SetCt { .. }
            | Expr::SetTimeout { .. }
            | Expr::Learn { .. }
            | Expr::Insert { .. }
            | Expr::DestinationNat { .. }
            | Expr::SourceNat { .. }
            | Expr::Masquerade
            | Expr::NoTrack
            | Expr::Counter(_) => MatchResult::Yes,
            Expr::RejectPort | Expr::RejectReset => return Ok(ExprEffect::Verdict(Verdict::Drop)),
            Expr::Verdict(verdict) => return Ok(ExprEffect::Verdict(verdict.clone())),
            Expr::Other(name) => return Ok(other(name, registers)),
        };
        Ok(ExprEffect::On(fits))
    }

    fn contains(
        &mut self,
        set: &str,
        register: Register,
        registers: &Registers,
    ) -> Result<MatchResult, NftError> {
        let known = |key: &[u8]| registers.value(register, key.len());
        // Do not read the set if the packet's value is unknown: address sets can be large.
        if known(&[0]).is_none() {
            return Ok(MatchResult::Maybe);
        }
        let set = self.rules.set(set)?;
        let keys = set.elements.iter().map(|element| &element.key);
        let mut fits = if set.ranges {
            MatchResult::Maybe
        } else {
            MatchResult::No
        };
        for key in keys {
            match known(key) {
                Some(value) if value == *key && !set.ranges => return Ok(MatchResult::Yes),
                Some(_) => {}
                None => fits = MatchResult::Maybe,
            }
        }
        Ok(fits)
    }

    fn verdict_of(
        &mut self,
        map: &str,
        register: Register,
        registers: &Registers,
    ) -> Result<ExprEffect, NftError> {
        if registers.value(register, 1).is_none() {
            return Ok(ExprEffect::On(MatchResult::Maybe));
        }
        let map = self.rules.set(map)?;
        if map.ranges {
            return Ok(ExprEffect::On(MatchResult::Maybe));
        }
        for element in &map.elements {
            let value = registers.value(register, element.key.len());
            if value.is_some_and(|value| value == element.key)
                && let MapData::Verdict(verdict) = &element.data
            {
                return Ok(ExprEffect::Verdict(verdict.clone()));
            }
        }
        Ok(ExprEffect::On(MatchResult::Yes))
    }
}

/// `enum nft_cmp_ops`: equal, not, less, at most, greater, at least.
fn compare(left: Option<Vec<u8>>, op: CompareOp, right: &[u8]) -> MatchResult {
    let Some(left) = left else {
        return MatchResult::Maybe;
    };
    let left = left.as_slice();
    match op.0 {
        0 => MatchResult::known(left == right),
        1 => MatchResult::known(left != right),
        2 => MatchResult::known(left < right),
        3 => MatchResult::known(left <= right),
        4 => MatchResult::known(left > right),
        5 => MatchResult::known(left >= right),
        _ => MatchResult::Maybe,
    }
}

fn other(name: &str, registers: &mut Registers) -> ExprEffect {
    match name {
        "reject" => ExprEffect::Verdict(Verdict::Drop),
        "queue" => ExprEffect::MaybeVerdict(Verdict::Accept),
        "log" | "last" | "objref" | "dup" | "flow_offload" | "nat" | "masq" | "redir"
        | "synproxy" => ExprEffect::On(MatchResult::Yes),
        "limit" | "quota" | "connlimit" => ExprEffect::On(MatchResult::Maybe),
        _ => {
            *registers = Registers::new();
            ExprEffect::On(MatchResult::Maybe)
        }
    }
}
