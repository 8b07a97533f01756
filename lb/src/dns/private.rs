//! Names on a container's private networks, those of Docker's other drivers. They precede the names of the zones: a
//! project's own `db` must not lose against another project's on a shared network.
//!
//! Only Docker's server knows these names, and it forwards unknown ones to external servers, even without the flag
//! RD. A [`probe`] prevents that with a TSIG record (RFC 8945): Docker ignores the record when it answers, but has no
//! key to sign the forwarded query. It then responds with SERVFAIL, and in version 20.10 not at all. [`barrier`]
//! shows when to stop waiting for such a server.

use std::net::IpAddr;
use std::sync::Arc;

use domain::base::iana::{Class, Opcode, Rtype};
use domain::base::rdata::UnknownRecordData;
use domain::base::{Message, MessageBuilder, Name, Ttl};
use domain::rdata::{A, Aaaa};
use weft_netns::Family;

use super::packet::{NAME_MAX, key};
use super::{ContainerZones, Records, UDP_MAX, Zone};

/// Data of a TSIG record: the algorithm, then zeros for time, fudge, length of the MAC, message id, error and length
/// of other data (RFC 8945 section 4.2).
const NO_SIGNATURE: &[u8] = b"\x0bhmac-sha256\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

impl ContainerZones {
    /// Returns the name in a query for addresses if the zones have it, but a private network may have it too.
    pub fn contested(&self, packet: &[u8]) -> Option<String> {
        let asked = Message::from_slice(packet).ok()?;
        let asked = asked.for_slice_ref().sole_question().ok()?;
        let mut text = [0; NAME_MAX];
        let name = key(asked.qname(), &mut text);
        let wants_addresses = matches!(asked.qtype(), Rtype::A | Rtype::AAAA | Rtype::ANY);
        (wants_addresses && self.has_unqualified(name)).then(|| name.to_owned())
    }

    /// Returns these zones after one with a name of a private network.
    #[must_use]
    pub fn with_private(&self, name: String, addresses: Vec<IpAddr>) -> Self {
        let private = Zone {
            names: Records::from_iter([(name, addresses)]),
            ..Zone::default()
        };
        let mut site = self.clone();
        site.zones.insert(0, Arc::new(private));
        site
    }
}

/// Returns a query for addresses that Docker's server cannot forward; `None` if the name is invalid.
pub fn probe(name: &str, family: Family, id: u16) -> Option<Vec<u8>> {
    let rtype = match family {
        Family::V4 => Rtype::A,
        Family::V6 => Rtype::AAAA,
    };
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(id);
    let mut question = builder.question();
    question
        .push((Name::vec_from_str(name).ok()?, rtype))
        .ok()?;
    let mut additional = question.additional();
    let sized = additional.opt(|opt| {
        opt.set_udp_payload_size(UDP_MAX);
        Ok(())
    });
    sized.ok()?;
    let key = Name::vec_from_str("weft").ok()?;
    let data = UnknownRecordData::from_octets(Rtype::TSIG, NO_SIGNATURE).ok()?;
    additional.push((key, Class::ANY, Ttl::ZERO, data)).ok()?;
    Some(additional.finish())
}

/// Returns a message that Docker's server rejects at once. The response shows that it has read earlier ones.
pub fn barrier(id: u16) -> Vec<u8> {
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(id);
    builder.header_mut().set_opcode(Opcode::STATUS);
    builder.finish()
}

/// Returns the message id and the addresses of a response.
pub fn probed(response: &[u8]) -> Option<(u16, Vec<IpAddr>)> {
    let message = Message::from_octets(response).ok()?;
    let records = message.answer().into_iter().flatten().flatten();
    let addresses = records.filter_map(|record| {
        if let Ok(Some(v4)) = record.to_record::<A>() {
            return Some(v4.data().addr().into());
        }
        Some(record.to_record::<Aaaa>().ok()??.data().addr().into())
    });
    Some((message.header().id(), addresses.collect()))
}
