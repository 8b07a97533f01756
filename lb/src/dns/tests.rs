use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use domain::base::iana::{Class, Opcode, Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::{A, AllRecordData, Soa};
use proptest::prelude::*;

use super::*;

mod aliases;

/// Processes a packet with a response buffer that contains old data.
fn resolve(
    site: &ContainerZones,
    packet: &[u8],
    transport: DnsTransport,
    turn: u64,
) -> QueryOutcome {
    super::resolve(site, packet, transport, turn, vec![0xff; 600])
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn zone(name: &str, network: u8) -> Zone {
    let address = |host: u8| ip(&format!("10.0.{network}.{host}"));
    let target = |name: &str, weight| SrvTarget {
        port: 80,
        weight,
        name: name.to_owned(),
    };
    let names = [
        ("one", vec![address(2), ip("fd00::2")]),
        ("two", vec![address(3)]),
        ("gone", vec![]),
        ("list", vec![address(2), address(3), address(4)]),
        ("many", (2..=202).map(address).collect()),
        ("tasks.list", vec![address(2)]),
    ];
    Zone {
        name: name.to_owned(),
        subnets: vec![format!("10.0.{network}.0/24").parse().unwrap()],
        names: { names.into_iter() }
            .map(|(name, addresses)| (name.to_owned(), addresses))
            .collect(),
        reverse: Records::from_iter([
            (address(2), "one".to_owned()),
            (ip("fd00::2"), "one".to_owned()),
        ]),
        services: Records::from_iter([(
            "_80._tcp.list".to_owned(),
            vec![target("one", 1), target("two", 2)],
        )]),
        ..Zone::default()
    }
}

fn site() -> ContainerZones {
    ContainerZones {
        zones: vec![Arc::new(zone("web", 1)), Arc::new(zone("db", 2))],
        recent: vec![Arc::new(
            ["former", "tasks.former"].map(str::to_owned).into(),
        )],
        forwards: true,
        has_other_server: false,
        namespace: None,
    }
}

fn internal() -> ContainerZones {
    ContainerZones {
        forwards: false,
        ..site()
    }
}

/// Builds a query as clients do; with EDNS if a size is given.
fn query(name: &str, rtype: Rtype, edns: Option<u16>) -> Vec<u8> {
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(0x1234);
    builder.header_mut().set_rd(true);
    let mut question = builder.question();
    let name: Name<Vec<u8>> = name.parse().unwrap();
    question.push((name, rtype)).unwrap();
    let mut additional = question.additional();
    if let Some(size) = edns {
        let sized = additional.opt(|opt| {
            opt.set_udp_payload_size(size);
            Ok(())
        });
        sized.unwrap();
    }
    additional.finish()
}

/// Returns the response over UDP: kind, response code, and the records as text.
fn told(site: &ContainerZones, packet: &[u8], turn: u64) -> (ResponseKind, Rcode, Vec<String>) {
    let QueryOutcome::Answer(answer, kind) = resolve(site, packet, DnsTransport::Udp, turn) else {
        panic!("no answer");
    };
    let message = Message::from_octets(answer).unwrap();
    assert!(message.header().qr());
    assert_eq!(message.header().id().to_be_bytes(), packet[..2]);
    (kind, message.header().rcode(), records(&message))
}

fn records(message: &Message<Vec<u8>>) -> Vec<String> {
    let records = message.answer().unwrap().limit_to::<AllRecordData<_, _>>();
    let records = records.map(|record| {
        let record = record.unwrap();
        assert_eq!(record.ttl().as_secs(), TTL_S);
        record.data().to_string()
    });
    records.collect()
}

fn asks(name: &str, rtype: Rtype) -> (ResponseKind, Rcode, Vec<String>) {
    told(&site(), &query(name, rtype, None), 0)
}

fn answered(records: &[&str]) -> (ResponseKind, Rcode, Vec<String>) {
    let records = records.iter().map(|record| (*record).to_owned()).collect();
    (ResponseKind::Answered, Rcode::NOERROR, records)
}

#[test]
fn names_resolve_with_or_without_network() {
    assert_eq!(asks("two", Rtype::A), answered(&["10.0.1.3"]));
    assert_eq!(asks("tWo", Rtype::A), answered(&["10.0.1.3"]));
    assert_eq!(asks("two.WEB", Rtype::A), answered(&["10.0.1.3"]));
    assert_eq!(asks("two.db", Rtype::A), answered(&["10.0.2.3"]));
    assert_eq!(asks("one", Rtype::AAAA), answered(&["fd00::2"]));
    assert_eq!(asks("one", Rtype::ANY), answered(&["10.0.1.2", "fd00::2"]));
    let reverse = asks("2.2.0.10.in-addr.arpa", Rtype::PTR);
    assert_eq!(reverse, answered(&["one.db."]));
    let digits = "2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa";
    assert_eq!(asks(digits, Rtype::PTR), answered(&["one.web."]));
}

#[test]
fn missing_record_type_returns_nodata() {
    let no_data = (ResponseKind::NoData, Rcode::NOERROR, vec![]);
    for (name, rtype) in [
        ("two", Rtype::AAAA),
        ("two", Rtype::MX),
        ("gone", Rtype::A),
        ("web", Rtype::SOA),
        // Empty non-terminals: names exist below these.
        ("tasks.web", Rtype::A),
        ("_tcp.list", Rtype::A),
        ("_tcp.list.web", Rtype::SRV),
        ("2.1.0.10.in-addr.arpa", Rtype::A),
    ] {
        assert_eq!(asks(name, rtype), no_data, "{name}");
    }
}

#[test]
fn network_names_are_never_forwarded() {
    let no_name = (ResponseKind::NoName, Rcode::NXDOMAIN, vec![]);
    for name in [
        "former",
        "Former.web",
        "former.db",
        "tasks.former",
        "tasks.former.web",
        "_99._tcp.one",
        "_x._udp.one.web",
        "77.1.0.10.in-addr.arpa",
    ] {
        assert_eq!(asks(name, Rtype::A), no_name, "{name}");
    }
}

#[test]
fn negative_responses_have_the_soa() {
    for (name, rtype, zone) in [
        ("former.web", Rtype::A, "web"),
        ("two.db", Rtype::AAAA, "db"),
        ("two", Rtype::AAAA, ""),
        ("former", Rtype::A, ""),
    ] {
        let packet = query(name, rtype, None);
        let QueryOutcome::Answer(answer, _) = resolve(&site(), &packet, DnsTransport::Udp, 0)
        else {
            panic!("no answer to {name}");
        };
        assert_eq!(soa(&answer), Some(zone.to_owned()), "{name}");
    }
    let positive = resolve(&site(), &query("two", Rtype::A, None), DnsTransport::Udp, 0);
    assert!(matches!(positive, QueryOutcome::Answer(answer, _) if soa(&answer).is_none()));
}

/// Returns the owner name of a response's SOA record.
fn soa(answer: &[u8]) -> Option<String> {
    let message = Message::from_slice(answer).unwrap();
    let mut records = message.authority().unwrap().limit_to::<Soa<_>>();
    let record = records.next()?.unwrap();
    assert_eq!(record.data().minimum().as_secs(), TTL_S);
    Some(record.owner().to_string())
}

#[test]
fn internal_container_never_forwards() {
    let others = [
        ("nobody", true),
        ("nobody.web", true),
        ("tasks.org", true),
        ("tasks.nobody.db", true),
        ("pkg.go.web", false),
        ("example.org", false),
        ("tasks.example.org", false),
        ("_ldap._tcp.corp", false),
        ("web.example.org", false),
        ("1.9.0.10.in-addr.arpa", false),
        ("02.1.0.10.in-addr.arpa", false),
        ("1.0.10.in-addr.arpa", false),
        ("x.ip6.arpa", false),
        (".", false),
    ];
    for (name, ambiguous) in others {
        let packet = query(name, Rtype::A, None);
        let verdict = resolve(&site(), &packet, DnsTransport::Udp, 0);
        assert!(
            matches!(verdict, QueryOutcome::Forward(query) if query.is_ambiguous() == ambiguous),
            "{name}"
        );
        let (kind, rcode, _) = told(&internal(), &packet, 0);
        assert_eq!(
            (kind, rcode),
            (ResponseKind::NoName, Rcode::NXDOMAIN),
            "{name}"
        );
    }
    assert_eq!(
        told(&internal(), &query("two.db", Rtype::A, None), 0),
        answered(&["10.0.2.3"])
    );
    // A label that contains a dot differs from two labels.
    let mut packet = query("twoxweb", Rtype::A, None);
    packet[12 + 4] = b'.';
    let verdict = resolve(&site(), &packet, DnsTransport::Udp, 0);
    assert!(matches!(verdict, QueryOutcome::Forward(_)));
}

#[test]
fn addresses_rotate() {
    let packet = query("list", Rtype::A, None);
    let first = |turn| told(&site(), &packet, turn).2.remove(0);
    let all: BTreeSet<String> = (0..3).map(first).collect();
    assert_eq!(all.len(), 3);
    assert_eq!(first(u64::MAX).len(), first(0).len());
}

#[test]
fn srv_response_has_targets_and_addresses() {
    let packet = query("_80._tcp.list", Rtype::SRV, Some(4096));
    let (kind, _, records) = told(&site(), &packet, 0);
    assert_eq!(kind, ResponseKind::Answered);
    assert_eq!(records, ["0 1 80 one.web", "0 2 80 two.web"]);
    let QueryOutcome::Answer(answer, _) = resolve(&site(), &packet, DnsTransport::Udp, 0) else {
        panic!("no answer");
    };
    let message = Message::from_octets(answer).unwrap();
    // Three addresses and the OPT record.
    assert_eq!(message.header_counts().arcount(), 4);
}

#[test]
fn udp_response_is_truncated_to_fit() {
    let answer = |transport, edns| {
        let packet = query("many", Rtype::A, edns);
        match resolve(&site(), &packet, transport, 0) {
            QueryOutcome::Answer(answer, _) => Message::from_octets(answer).unwrap(),
            _ => panic!("no answer"),
        }
    };
    for (edns, limit) in [(None, 512), (Some(0), 512), (Some(1232), 1232)] {
        let cut = answer(DnsTransport::Udp, edns);
        assert!(cut.header().tc());
        assert!(cut.as_slice().len() <= limit, "{edns:?}");
        assert!(cut.as_slice().len() > limit - 30, "{edns:?}");
        assert_eq!(cut.opt().is_some(), edns.is_some());
        assert!(records(&cut).len() > 20);
    }
    for whole in [
        answer(DnsTransport::Udp, Some(u16::MAX)),
        answer(DnsTransport::Tcp, None),
    ] {
        assert!(!whole.header().tc());
        assert_eq!(records(&whole).len(), 201);
    }
}

#[test]
fn only_edns_version_0_is_supported() {
    let mut packet = query("two", Rtype::A, Some(1400));
    let QueryOutcome::Answer(answer, _) = resolve(&site(), &packet, DnsTransport::Udp, 0) else {
        panic!("no answer");
    };
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(message.opt().unwrap().udp_payload_size(), UDP_MAX);
    // The EDNS version is the second byte of the TTL field.
    let version = packet.len() - 5;
    packet[version] = 1;
    let QueryOutcome::Answer(answer, kind) = resolve(&site(), &packet, DnsTransport::Udp, 0) else {
        panic!("no answer");
    };
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(message.opt_rcode().to_int(), 16);
    assert_eq!(kind, ResponseKind::Malformed);
    // Two OPT records.
    packet[version] = 0;
    let opt = packet[packet.len() - 11..].to_vec();
    packet.extend(opt);
    packet[11] = 2;
    let (kind, rcode, _) = told(&site(), &packet, 0);
    assert_eq!((kind, rcode), (ResponseKind::Malformed, Rcode::FORMERR));
}

#[test]
fn invalid_queries_are_rejected() {
    let packet = query("two", Rtype::A, None);
    let with = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut packet = packet.clone();
        change(&mut packet);
        packet
    };
    let ignored = [
        vec![],
        packet[..11].to_vec(),
        with(&|packet| packet[2] |= 0x80),
    ];
    for packet in ignored {
        let verdict = resolve(&site(), &packet, DnsTransport::Udp, 0);
        assert!(matches!(verdict, QueryOutcome::Ignore));
    }
    let end = packet.len();
    let refused: [(Vec<u8>, Rcode); 7] = [
        (
            with(&|packet| packet[2] |= Opcode::UPDATE.to_int() << 3),
            Rcode::NOTIMP,
        ),
        (with(&|packet| packet[5] = 0), Rcode::FORMERR),
        (with(&|packet| packet[5] = 2), Rcode::FORMERR),
        (with(&|packet| packet.truncate(end - 1)), Rcode::FORMERR),
        // A compression pointer to itself.
        (
            with(&|packet| packet.splice(12..13, [0xc0, 12]).for_each(drop)),
            Rcode::FORMERR,
        ),
        (
            with(&|packet| packet[end - 1] = Class::CH.to_int() as u8),
            Rcode::REFUSED,
        ),
        (query("web", Rtype::AXFR, None), Rcode::REFUSED),
    ];
    for (packet, expected) in refused {
        assert_eq!(told(&site(), &packet, 0).1, expected, "{packet:?}");
    }
}

// Forwarded queries.

const POLICY: RetryPolicy = RetryPolicy {
    timeout: Duration::from_secs(2),
    attempts: 2,
    limit: Duration::from_secs(10),
    tcp_only: false,
};

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn upstreams(count: u8) -> Vec<SocketAddr> {
    (1..=count)
        .map(|n| SocketAddr::from(([192, 0, 2, n], 53)))
        .collect()
}

fn exchange(edns: Option<u16>, servers: u8) -> Exchange {
    about("Example.org", edns, servers, POLICY)
}

fn about(name: &str, edns: Option<u16>, servers: u8, policy: RetryPolicy) -> Exchange {
    let packet = query(name, Rtype::A, edns);
    let search = ["corp.example", "."].map(str::to_owned);
    match resolve(&site(), &packet, DnsTransport::Udp, 0) {
        QueryOutcome::Forward(query) => {
            Exchange::new(query, upstreams(servers), &search, policy, at(0))
        }
        _ => panic!("not forwarded"),
    }
}

/// Builds a response to the forwarded query.
fn reply(exchange: &Exchange, rcode: Rcode, addresses: u8, truncated: bool) -> Vec<u8> {
    let sent = Message::from_octets(exchange.packet().to_vec()).unwrap();
    let mut answer = MessageBuilder::new_vec()
        .start_answer(&sent, rcode)
        .unwrap();
    answer.header_mut().set_tc(truncated);
    let name = sent.sole_question().unwrap().into_qname();
    for number in 0..addresses {
        answer
            .push((&name, 60, A::from_octets(203, 0, 113, number)))
            .unwrap();
    }
    answer.finish()
}

fn asked(step: &ExchangeStep) -> (SocketAddr, DnsTransport, Duration) {
    match step {
        ExchangeStep::Ask {
            upstream,
            transport,
            until,
        } => (*upstream, *transport, *until),
        other => panic!("{other:?}"),
    }
}

#[test]
fn response_keeps_the_client_id() {
    let mut exchange = exchange(Some(4096), 1);
    let step = exchange.next(7, at(0));
    assert_eq!(asked(&step), (upstreams(1)[0], DnsTransport::Udp, at(2)));
    let sent = Message::from_octets(exchange.packet().to_vec()).unwrap();
    assert_eq!(sent.header().id(), 7);
    assert!(sent.header().rd());
    assert_eq!(sent.opt().unwrap().udp_payload_size(), UPSTREAM_UDP_MAX);
    let answer = reply(&exchange, Rcode::NOERROR, 3, false);
    let Some(ExchangeStep::Answer(answer)) = exchange.take(&answer, 8, at(1)) else {
        panic!("no answer");
    };
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(message.header().id(), 0x1234);
    assert_eq!(message.header_counts().ancount(), 3);
}

#[test]
fn unrelated_responses_are_ignored() {
    let mut exchange = exchange(None, 1);
    exchange.next(7, at(0));
    let answer = reply(&exchange, Rcode::NOERROR, 1, false);
    let with = |index: usize, value: u8| {
        let mut answer = answer.clone();
        answer[index] = value;
        answer
    };
    let end = answer.len();
    for stray in [
        vec![],
        with(1, 8),
        with(2, 0),
        with(13, b'x'),
        answer[..end - 1].to_vec(),
        exchange.packet().to_vec(),
    ] {
        assert_eq!(exchange.take(&stray, 9, at(1)), None, "{stray:?}");
    }
    assert!(matches!(
        exchange.take(&answer, 9, at(1)),
        Some(ExchangeStep::Answer(_))
    ));
}

#[test]
fn resolvers_are_tried_in_turn() {
    let mut exchange = exchange(None, 2);
    let mut seen = vec![asked(&exchange.next(1, at(0))).0];
    let refusal = reply(&exchange, Rcode::SERVFAIL, 0, false);
    seen.push(asked(&exchange.take(&refusal, 2, at(1)).unwrap()).0);
    seen.push(asked(&exchange.next(3, at(3))).0);
    seen.push(asked(&exchange.next(4, at(5))).0);
    let all = upstreams(2);
    assert_eq!(seen, [all[0], all[1], all[0], all[1]]);
    let ExchangeStep::Fail(answer) = exchange.next(5, at(7)) else {
        panic!("still asking");
    };
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(message.header().rcode(), Rcode::SERVFAIL);
    assert_eq!(message.header().id(), 0x1234);
}

#[test]
fn query_times_out() {
    let mut slow = exchange(None, 3);
    slow.next(1, at(0));
    assert!(matches!(slow.next(2, at(9)), ExchangeStep::Ask { until, .. } if until == at(10)));
    assert!(matches!(slow.next(3, at(10)), ExchangeStep::Fail(_)));
    let mut alone = exchange(Some(1232), 0);
    let ExchangeStep::Fail(answer) = alone.next(1, at(0)) else {
        panic!("whom does it ask?");
    };
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(message.header().rcode(), Rcode::SERVFAIL);
    assert!(message.opt().is_some());
}

#[test]
fn nxdomain_is_a_response() {
    let mut exchange = exchange(None, 2);
    exchange.next(1, at(0));
    let answer = reply(&exchange, Rcode::NXDOMAIN, 0, false);
    assert!(matches!(
        exchange.take(&answer, 2, at(0)),
        Some(ExchangeStep::Answer(_))
    ));
}

#[test]
fn truncated_response_is_retried_over_tcp() {
    for (edns, whole) in [(Some(4096), true), (None, false)] {
        let mut exchange = exchange(edns, 1);
        exchange.next(1, at(0));
        let cut = reply(&exchange, Rcode::NOERROR, 2, true);
        let step = exchange.take(&cut, 2, at(1)).unwrap();
        assert_eq!(asked(&step), (upstreams(1)[0], DnsTransport::Tcp, at(3)));
        let long = reply(&exchange, Rcode::NOERROR, 100, false);
        let Some(ExchangeStep::Answer(answer)) = exchange.take(&long, 3, at(2)) else {
            panic!("no answer");
        };
        let message = Message::from_octets(answer).unwrap();
        assert_eq!(message.header().tc(), !whole);
        let count = message.header_counts().ancount();
        assert!(if whole { count == 100 } else { count > 20 }, "{count}");
        assert!(message.as_slice().len() <= 4096);
    }
    // If TCP fails, a truncated response is better than none.
    let mut exchange = exchange(None, 1);
    exchange.next(1, at(0));
    let cut = reply(&exchange, Rcode::NOERROR, 2, true);
    exchange.take(&cut, 2, at(1)).unwrap();
    exchange.next(3, at(2));
    let ExchangeStep::Answer(answer) = exchange.next(4, at(4)) else {
        panic!("no answer");
    };
    assert_eq!(answer.len(), cut.len());
}

#[test]
fn short_names_use_search_domains_first() {
    let asked_for = |exchange: &Exchange| {
        let message = Message::from_octets(exchange.packet().to_vec()).unwrap();
        message.sole_question().unwrap().qname().to_string()
    };
    let mut found = about("gitlab", Some(1232), 1, POLICY);
    found.next(1, at(0));
    assert_eq!(asked_for(&found), "gitlab.corp.example");
    let answer = reply(&found, Rcode::NOERROR, 2, false);
    let Some(ExchangeStep::Answer(answer)) = found.take(&answer, 2, at(0)) else {
        panic!("no answer");
    };
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(
        message.sole_question().unwrap().qname().to_string(),
        "gitlab"
    );
    let records = message.answer().unwrap().limit_to::<AllRecordData<_, _>>();
    let records: Vec<String> = records.map(|one| one.unwrap().data().to_string()).collect();
    assert_eq!(
        records,
        ["gitlab.corp.example.", "203.0.113.0", "203.0.113.1"]
    );

    let mut missing = about("gitlab", None, 1, POLICY);
    missing.next(1, at(0));
    let answer = reply(&missing, Rcode::NXDOMAIN, 0, false);
    assert!(matches!(
        missing.take(&answer, 2, at(0)),
        Some(ExchangeStep::Ask { .. })
    ));
    assert_eq!(asked_for(&missing), "gitlab");
    // systemd-resolved refuses short names in this way.
    let refusal = reply(&missing, Rcode::REFUSED, 0, false);
    let Some(ExchangeStep::Fail(answer)) = missing.take(&refusal, 3, at(0)) else {
        panic!("still asking");
    };
    let message = Message::from_slice(&answer).unwrap();
    assert_eq!(message.header().rcode(), Rcode::NXDOMAIN);
    assert_eq!(soa(&answer), Some(String::new()));
}

#[test]
fn failing_resolvers_do_not_delay_negative_answers() {
    let mut exchange = about("nobody.web", None, 3, POLICY);
    let ExchangeStep::Ask { until, .. } = exchange.next(1, at(0)) else {
        panic!("not forwarded");
    };
    assert!(until < at(2));
    let ExchangeStep::Fail(answer) = exchange.next(2, until) else {
        panic!("still asking");
    };
    let message = Message::from_slice(&answer).unwrap();
    assert_eq!(message.header().rcode(), Rcode::NXDOMAIN);
    assert_eq!(soa(&answer), Some("web".to_owned()));
}

#[test]
fn resolvers_can_require_tcp() {
    let policy = RetryPolicy {
        tcp_only: true,
        ..POLICY
    };
    let mut exchange = about("example.org", None, 1, policy);
    assert_eq!(asked(&exchange.next(1, at(0))).1, DnsTransport::Tcp);
}

#[test]
fn other_server_gets_unknown_names() {
    let site = ContainerZones {
        has_other_server: true,
        ..internal()
    };
    let policy = RetryPolicy {
        attempts: 1,
        ..POLICY
    };
    let exchange = |name: &str| {
        let packet = query(name, Rtype::A, None);
        let QueryOutcome::Forward(query) = resolve(&site, &packet, DnsTransport::Udp, 0) else {
            panic!("{name} is not forwarded");
        };
        assert!(query.is_to_container() && !query.is_ambiguous());
        let mut exchange = Exchange::new(query, upstreams(1), &[], policy, at(0));
        exchange.next(1, at(0));
        exchange
    };
    let rcode = |step| match step {
        ExchangeStep::Answer(answer) | ExchangeStep::Fail(answer) => {
            Message::from_octets(answer).unwrap().header().rcode()
        }
        step @ ExchangeStep::Ask { .. } => panic!("{step:?}"),
    };
    for (name, recursive, denied, refused) in [
        ("nobody", true, Rcode::NXDOMAIN, Rcode::NXDOMAIN),
        ("nobody.web", true, Rcode::NXDOMAIN, Rcode::NXDOMAIN),
        ("example.org", true, Rcode::NXDOMAIN, Rcode::SERVFAIL),
        // A network's name exists, whether or not a container has it, too.
        ("web", true, Rcode::NOERROR, Rcode::NOERROR),
        // A former container, and an address of a network.
        ("former", false, Rcode::NXDOMAIN, Rcode::NXDOMAIN),
        (
            "9.1.0.10.in-addr.arpa",
            false,
            Rcode::NXDOMAIN,
            Rcode::NXDOMAIN,
        ),
    ] {
        let sent = Message::from_octets(exchange(name).packet().to_vec()).unwrap();
        assert_eq!(sent.header().rd(), recursive, "{name}");
        let told = |response, addresses| {
            let mut exchange = exchange(name);
            let response = reply(&exchange, response, addresses, false);
            rcode(exchange.take(&response, 2, at(0)).unwrap())
        };
        assert_eq!(told(Rcode::NOERROR, 1), Rcode::NOERROR, "{name}");
        assert_eq!(told(Rcode::NXDOMAIN, 0), denied, "{name}");
        assert_eq!(told(Rcode::SERVFAIL, 0), refused, "{name}");
        // Without a response, the name may exist.
        assert_eq!(
            rcode(exchange(name).next(2, at(2))),
            Rcode::SERVFAIL,
            "{name}"
        );
    }
}

proptest! {
    #[test]
    fn random_packets_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
        for site in [site(), internal()] {
            if let QueryOutcome::Answer(answer, _) = resolve(&site, &bytes, DnsTransport::Udp, 3) {
                prop_assert!(answer.len() <= usize::from(UDP_MAX));
                prop_assert!(Message::from_octets(answer).unwrap().header().qr());
            }
        }
        let mut exchange = exchange(None, 2);
        exchange.next(1, at(0));
        exchange.take(&bytes, 2, at(1));
    }

    #[test]
    fn changed_queries_never_panic(
        changes in prop::collection::vec((0_usize..60, any::<u8>()), 0..6),
    ) {
        let mut packet = query("_80._tcp.list.web", Rtype::SRV, Some(600));
        for (index, value) in changes {
            let length = packet.len();
            packet[index % length] = value;
        }
        if let QueryOutcome::Answer(answer, _) = resolve(&site(), &packet, DnsTransport::Udp, 1) {
            prop_assert!(answer.len() <= usize::from(UDP_MAX));
        }
    }
}
