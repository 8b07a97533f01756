//! Parses DNS queries and builds responses.

use std::mem::take;
use std::net::IpAddr;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, PushError};
use domain::base::name::ToName;
use domain::base::opt::{Opt, OptRecord};
use domain::base::{Message, MessageBuilder, Name, ParsedName, Question, StaticCompressor, Ttl};
use domain::rdata::{A, Aaaa, Ptr, Srv};

use super::negative::{self, push_soa};
use super::zones::{LookupResult, NameRecords};
use super::{ContainerZones, TCP_MAX, TTL_S, UDP_MAX};

/// Largest UDP message for clients without EDNS, in bytes (RFC 1035 section 4.2.1).
const UDP_PLAIN: u16 = 512;
/// Length of an OPT record without options (RFC 6891 section 6.1.2).
pub(super) const OPT_LENGTH: usize = 11;
/// Largest name in wire format, in bytes (RFC 1035 section 3.1); its text without the final dot is shorter.
pub(super) const NAME_MAX: usize = 255;

/// Transport protocol of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsTransport {
    /// One datagram for each message.
    Udp,
    /// A stream of messages.
    Tcp,
}

/// Result of processing a packet.
#[derive(Debug)]
pub enum QueryOutcome {
    /// Send this response.
    Answer(Vec<u8>, ResponseKind),
    /// Forward the query to an upstream resolver.
    Forward(ForwardedQuery),
    /// Drop the packet: it is not a query.
    Ignore,
}

/// Kind of response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResponseKind {
    /// Records.
    Answered,
    /// NODATA: the name exists, but has no records of this type.
    NoData,
    /// NXDOMAIN: the name does not exist.
    NoName,
    /// REFUSED: this server does not answer such queries.
    Refused,
    /// The query is malformed.
    Malformed,
}

/// A query to forward to an upstream resolver.
#[derive(Clone, Debug)]
pub struct ForwardedQuery {
    pub(super) id: u16,
    pub(super) rd: bool,
    pub(super) ad: bool,
    pub(super) cd: bool,
    pub(super) question: Question<Name<Vec<u8>>>,
    /// `None` without EDNS; else whether the client sets the DO bit (DNSSEC OK).
    pub(super) edns: Option<bool>,
    /// Largest response that the client accepts, in bytes.
    pub(super) limit: u16,
    /// Zone for a negative response, if the name could also belong to a container.
    pub(super) ambiguous: Option<Name<Vec<u8>>>,
    /// Whether the name exists even if a resolver denies it.
    pub(super) exists: bool,
    /// Whether the query is for the container's other server, not for the host's resolvers.
    pub(super) to_container: bool,
}

/// Buffer of a response with compressed names.
pub(super) type ResponseBuffer = StaticCompressor<Vec<u8>>;
type ParsedQuestion<'a> = Question<ParsedName<&'a [u8]>>;

/// Processes a packet from a container against the current state of `site`. `turn` differs for each query and
/// selects the address that comes first. The response is written to `room`, whose content is discarded;
/// reusing the previous response's buffer avoids an allocation.
pub fn resolve(
    site: &ContainerZones,
    packet: &[u8],
    transport: DnsTransport,
    turn: u64,
    room: Vec<u8>,
) -> QueryOutcome {
    let Ok(message) = Message::from_slice(packet) else {
        return QueryOutcome::Ignore;
    };
    // Responding to responses would create a packet loop.
    if message.header().qr() {
        return QueryOutcome::Ignore;
    }
    let message = message.for_slice_ref();
    let edns = edns(&message);
    let known = edns.as_ref().ok().and_then(Option::as_ref);
    let reply = ResponseBuilder::new(site, &message, known, transport, room);
    if message.header().opcode() != Opcode::QUERY {
        return reply.error(OptRcode::NOTIMP, ResponseKind::Refused);
    }
    let Ok(edns) = edns else {
        return reply.error(OptRcode::FORMERR, ResponseKind::Malformed);
    };
    if edns.is_some_and(|edns| edns.version() != 0) {
        return reply.error(OptRcode::BADVERS, ResponseKind::Malformed);
    }
    let Ok(asked) = message.sole_question() else {
        return reply.error(OptRcode::FORMERR, ResponseKind::Malformed);
    };
    if asked.qclass() != Class::IN || is_no_lookup(asked.qtype()) {
        return reply.error(OptRcode::REFUSED, ResponseKind::Refused);
    }
    let mut text = [0; NAME_MAX];
    let name = key(asked.qname(), &mut text);
    let to_container = site.has_other_server;
    match site.meaning(name) {
        // The other server may have a container with the name of a network.
        LookupResult::Known(known) if !(known.is_network && to_container) => {
            reply.known(&asked, &known, turn, name)
        }
        LookupResult::Missing if !to_container => reply.missing(name),
        // musl repeats a refused query for five seconds, so external names do not exist for containers
        // without egress either.
        _ if !site.forwards && !to_container => reply.missing(name),
        unknown => reply.forward(&asked, &unknown, name),
    }
}

/// Returns the OPT record, of which a message has at most one (RFC 6891 section 6.1.1). Parses the whole
/// message on the way.
fn edns<'a>(message: &Message<&'a [u8]>) -> Result<Option<OptRecord<&'a [u8]>>, ()> {
    let mut found = None;
    for record in message.additional().map_err(drop)? {
        let record = record.map_err(drop)?;
        if record.rtype() != Rtype::OPT {
            continue;
        }
        let record = record.to_record::<Opt<&[u8]>>().map_err(drop)?.ok_or(())?;
        if found.replace(OptRecord::from(record)).is_some() {
            return Err(());
        }
    }
    Ok(found)
}

/// Whether a type is a zone transfer or another meta-query (RFC 6895 section 3.1: 128 to 255), except ANY.
fn is_no_lookup(rtype: Rtype) -> bool {
    let number = rtype.to_int();
    rtype == Rtype::OPT || ((128..=255).contains(&number) && rtype != Rtype::ANY)
}

/// Writes a name to `text` in the form that zones use. Bytes that no zone label contains, dots within a label
/// above all, become spaces, so such names match nothing.
pub(super) fn key<'a>(name: &ParsedName<&[u8]>, text: &'a mut [u8; NAME_MAX]) -> &'a str {
    let plain = |byte: u8| match byte {
        b'.' => b' ',
        byte if byte.is_ascii_graphic() => byte.to_ascii_lowercase(),
        _ => b' ',
    };
    let mut length = 0;
    let mut put = |byte| {
        if let Some(place) = text.get_mut(length) {
            *place = byte;
            length += 1;
        }
    };
    for (number, label) in name.iter().filter(|label| !label.is_root()).enumerate() {
        if number > 0 {
            put(b'.');
        }
        label.iter().map(plain).for_each(&mut put);
    }
    let text = text.get(..length).unwrap_or_default();
    str::from_utf8(text).unwrap_or_default()
}

/// A response under construction.
struct ResponseBuilder<'a> {
    site: &'a ContainerZones,
    message: &'a Message<&'a [u8]>,
    /// `None` without EDNS; else whether the client sets the DO bit.
    edns: Option<bool>,
    limit: u16,
    room: Vec<u8>,
}

impl<'a> ResponseBuilder<'a> {
    fn new(
        site: &'a ContainerZones,
        message: &'a Message<&'a [u8]>,
        edns: Option<&OptRecord<&[u8]>>,
        transport: DnsTransport,
        room: Vec<u8>,
    ) -> Self {
        let limit = match (transport, edns) {
            (DnsTransport::Tcp, _) => TCP_MAX,
            (DnsTransport::Udp, None) => UDP_PLAIN,
            (DnsTransport::Udp, Some(edns)) => edns.udp_payload_size().clamp(UDP_PLAIN, UDP_MAX),
        };
        Self {
            site,
            message,
            edns: edns.map(OptRecord::dnssec_ok),
            limit,
            room,
        }
    }

    fn forward(
        &self,
        asked: &ParsedQuestion<'_>,
        unknown: &LookupResult<'_>,
        name: &str,
    ) -> QueryOutcome {
        let header = self.message.header();
        let is_foreign = matches!(unknown, LookupResult::Foreign);
        QueryOutcome::Forward(ForwardedQuery {
            id: header.id(),
            // The other server may know a name that the networks lack. External hosts with this name are
            // unrelated, so it must not ask further.
            rd: header.rd() && !matches!(unknown, LookupResult::Missing),
            ad: header.ad(),
            cd: header.cd(),
            question: Question::new(asked.qname().to_vec(), asked.qtype(), asked.qclass()),
            edns: self.edns,
            limit: self.limit,
            ambiguous: (!is_foreign).then(|| negative::origin(self.site.origin(name))),
            exists: matches!(unknown, LookupResult::Known(_)),
            to_container: self.site.has_other_server,
        })
    }

    fn known(
        mut self,
        asked: &ParsedQuestion<'_>,
        known: &NameRecords<'_>,
        turn: u64,
        name: &str,
    ) -> QueryOutcome {
        let mut answer = self.start(Rcode::NOERROR);
        answer.header_mut().set_aa(true);
        // Records that do not fit are omitted. The TC bit makes the client retry over TCP.
        if push_answers(&mut answer, asked, known, turn).is_err() {
            answer.header_mut().set_tc(true);
        }
        let kind = match answer.counts().ancount() {
            0 => ResponseKind::NoData,
            _ => ResponseKind::Answered,
        };
        let mut authority = answer.authority();
        if kind == ResponseKind::NoData {
            // Always fits, even within the smallest limit.
            let _ = push_soa(&mut authority, &negative::origin(self.site.origin(name)));
        }
        let mut additional = authority.additional();
        if asked.qtype() == Rtype::SRV && !additional.header().tc() {
            // Optional records, so a failure to add them is harmless.
            let _ = push_targets(&mut additional, known);
        }
        QueryOutcome::Answer(self.finish(additional, OptRcode::NOERROR), kind)
    }

    /// Builds an NXDOMAIN response.
    fn missing(mut self, name: &str) -> QueryOutcome {
        let mut answer = self.start(Rcode::NXDOMAIN);
        answer.header_mut().set_aa(true);
        let mut authority = answer.authority();
        // Always fits, even within the smallest limit.
        let _ = push_soa(&mut authority, &negative::origin(self.site.origin(name)));
        let packet = self.finish(authority.additional(), OptRcode::NXDOMAIN);
        QueryOutcome::Answer(packet, ResponseKind::NoName)
    }

    fn error(mut self, rcode: OptRcode, kind: ResponseKind) -> QueryOutcome {
        let answer = self.start(rcode.rcode());
        QueryOutcome::Answer(self.finish(answer.additional(), rcode), kind)
    }

    fn start(&mut self, rcode: Rcode) -> AnswerBuilder<ResponseBuffer> {
        let target = StaticCompressor::new(take(&mut self.room));
        let mut builder = match MessageBuilder::from_target(target) {
            Ok(builder) => builder,
            // Writing to a `Vec` cannot fail.
            Err(never) => match never {},
        };
        let reserved = self.edns.map_or(0, |_| OPT_LENGTH);
        builder.set_push_limit(usize::from(self.limit) - reserved);
        builder
            .header_mut()
            .set_ra(self.site.forwards || self.site.has_other_server);
        match self.message.sole_question() {
            Ok(_) => builder.start_error(self.message, rcode),
            // An unparsable question is not echoed.
            Err(_) => {
                let header = builder.header_mut();
                header.set_id(self.message.header().id());
                header.set_qr(true);
                header.set_opcode(self.message.header().opcode());
                header.set_rd(self.message.header().rd());
                header.set_rcode(rcode);
                builder.answer()
            }
        }
    }

    fn finish(
        &self,
        mut additional: AdditionalBuilder<ResponseBuffer>,
        rcode: OptRcode,
    ) -> Vec<u8> {
        additional.clear_push_limit();
        if let Some(dnssec_ok) = self.edns {
            // Space was reserved for the record.
            let _ = additional.opt(|opt| {
                opt.set_udp_payload_size(UDP_MAX);
                opt.set_dnssec_ok(dnssec_ok);
                opt.set_rcode(rcode);
                Ok(())
            });
        }
        additional.finish().into_target()
    }
}

const TTL: Ttl = Ttl::from_secs(TTL_S);

/// Iterates over all items, starting at a different one each turn.
fn rotated<T>(all: &[T], turn: u64) -> impl Iterator<Item = &T> {
    let length = (all.len() as u64).max(1);
    let first = usize::try_from(turn % length).unwrap_or_default();
    let (before, from) = all.split_at(first);
    from.iter().chain(before)
}

fn push_answers(
    answer: &mut AnswerBuilder<ResponseBuffer>,
    asked: &ParsedQuestion<'_>,
    known: &NameRecords<'_>,
    turn: u64,
) -> Result<(), PushError> {
    let (owner, rtype) = (asked.qname(), asked.qtype());
    let mut wire = [0; NAME_MAX];
    let wants = |one| rtype == one || rtype == Rtype::ANY;
    for address in rotated(known.addresses, turn) {
        match address {
            IpAddr::V4(address) if wants(Rtype::A) => {
                answer.push((owner, TTL, A::new(*address)))?;
            }
            IpAddr::V6(address) if wants(Rtype::AAAA) => {
                answer.push((owner, TTL, Aaaa::new(*address)))?;
            }
            _ => {}
        }
    }
    if let Some((zone, targets)) = known.services.filter(|_| wants(Rtype::SRV)) {
        for target in rotated(targets, turn) {
            if let Some(name) = qualified(&target.name, &zone.name, &mut wire) {
                let service = Srv::new(0, target.weight, target.port, name);
                answer.push((owner, TTL, service))?;
            }
        }
    }
    if let Some((name, zone)) = known.owner.filter(|_| wants(Rtype::PTR))
        && let Some(name) = qualified(name, zone, &mut wire)
    {
        answer.push((owner, TTL, Ptr::new(name)))?;
    }
    Ok(())
}

fn push_targets(
    additional: &mut AdditionalBuilder<ResponseBuffer>,
    known: &NameRecords<'_>,
) -> Result<(), PushError> {
    let Some((zone, targets)) = known.services else {
        return Ok(());
    };
    let mut wire = [0; NAME_MAX];
    for target in targets {
        let Some(owner) = qualified(&target.name, &zone.name, &mut wire) else {
            continue;
        };
        for address in zone.names.get(&target.name).into_iter().flatten() {
            match address {
                IpAddr::V4(address) => additional.push((&owner, TTL, A::new(*address)))?,
                IpAddr::V6(address) => additional.push((&owner, TTL, Aaaa::new(*address)))?,
            }
        }
    }
    Ok(())
}

/// Writes the fully qualified form of a network's name to `wire`.
fn qualified<'a>(name: &str, zone: &str, wire: &'a mut [u8; NAME_MAX]) -> Option<Name<&'a [u8]>> {
    let mut length = 0;
    // The empty root label comes last.
    for label in name.split('.').chain([zone, ""]) {
        let end = length + 1 + label.len();
        let (first, rest) = wire.get_mut(length..end)?.split_first_mut()?;
        *first = label.len().try_into().ok()?;
        rest.copy_from_slice(label.as_bytes());
        length = end;
    }
    Name::from_octets(wire.get(..length)?).ok()
}
