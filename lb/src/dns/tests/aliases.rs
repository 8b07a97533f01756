//! Aliases with dots, substitute spellings, and names of private networks.

use super::*;

const ALIAS: &str = "10.0.1.9";

/// Returns zones `web` and `db`. The first has the aliases and substitute spellings.
fn with(aliases: &[&str], converted: &[(&str, &str)]) -> ContainerZones {
    let mut site = site();
    let zone = Arc::make_mut(&mut site.zones[0]);
    for alias in aliases {
        zone.dotted.insert((*alias).to_owned(), vec![ip(ALIAS)]);
    }
    for (label, original) in converted {
        let originals = vec![(*original).to_owned()];
        zone.converted.insert((*label).to_owned(), originals);
    }
    site
}

fn found(site: &ContainerZones, name: &str, rtype: Rtype) -> Vec<String> {
    told(site, &query(name, rtype, None), 0).2
}

fn is_forwarded(site: &ContainerZones, name: &str) -> bool {
    let outcome = resolve(site, &query(name, Rtype::A, None), DnsTransport::Udp, 0);
    matches!(outcome, QueryOutcome::Forward(_))
}

#[test]
fn alias_hides_only_its_own_name() {
    let site = with(&["shop.example", "api.db"], &[]);
    for name in ["Shop.Example", "shop.example.web", "api.db"] {
        assert_eq!(found(&site, name, Rtype::A), [ALIAS], "{name}");
    }
    assert!(found(&site, "shop.example", Rtype::AAAA).is_empty());
    for name in [
        "example",
        "www.shop.example",
        "_tcp.shop.example",
        "_ldap._tcp.shop.example",
        "shop.example.db",
    ] {
        assert!(is_forwarded(&site, name), "{name}");
    }
}

#[test]
fn alias_never_overrides_cluster_names() {
    let names = [
        ("two.web", Rtype::A),
        ("two.db", Rtype::A),
        ("tasks.list", Rtype::A),
        ("tasks.list.db", Rtype::A),
        ("_80._tcp.list", Rtype::SRV),
        ("2.2.0.10.in-addr.arpa", Rtype::PTR),
    ];
    let site = with(&names.map(|(name, _)| name), &[]);
    for (name, rtype) in names {
        assert_eq!(found(&site, name, rtype), asks(name, rtype).2, "{name}");
    }
}

#[test]
fn removed_alias_is_not_forwarded() {
    let mut site = site();
    site.recent = vec![Arc::new(BTreeSet::from(["api.db".to_owned()]))];
    assert!(!is_forwarded(&site, "api.db"));
}

#[test]
fn substitute_spelling_comes_last() {
    let mut site = with(&["a.b"], &[("a-b", "a.b"), ("old", "list")]);
    for (name, original, rtype) in [
        ("a-b", "a.b", Rtype::A),
        ("a-b.web", "a.b", Rtype::A),
        ("old", "list", Rtype::A),
        ("tasks.old.web", "tasks.list", Rtype::A),
        ("_80._tcp.old", "_80._tcp.list", Rtype::SRV),
    ] {
        let expected = found(&site, original, rtype);
        assert_eq!(found(&site, name, rtype), expected, "{name}");
    }
    assert!(is_forwarded(&site, "www.a-b"));
    let later = Arc::make_mut(&mut site.zones[1]);
    later.names.insert("a-b".to_owned(), vec![ip("10.0.2.7")]);
    assert_eq!(found(&site, "a-b", Rtype::A), ["10.0.2.7"]);
}

#[test]
fn private_network_contests_unqualified_names() {
    let site = with(&["shop.example", "two.db"], &[("old", "list")]);
    let contested = |name, rtype| site.contested(&query(name, rtype, None));
    for name in ["two", "old", "shop.example"] {
        assert_eq!(contested(name, Rtype::AAAA).as_deref(), Some(name));
    }
    for name in ["two.db", "tasks.list", "web", "nobody", "example.org"] {
        assert_eq!(contested(name, Rtype::A), None, "{name}");
    }
    assert_eq!(contested("two", Rtype::MX), None);
    let private = site.with_private("one".to_owned(), vec![ip("172.18.0.2")]);
    assert_eq!(found(&private, "ONE", Rtype::A), ["172.18.0.2"]);
    assert!(found(&private, "one", Rtype::AAAA).is_empty());
}

#[test]
fn probe_ends_with_signature() {
    let packet = probe("one", weft_netns::Family::V6, 7).unwrap();
    let message = Message::from_octets(packet.clone()).unwrap();
    let last = message.additional().unwrap().last().unwrap().unwrap();
    assert_eq!((last.rtype(), message.header().rd()), (Rtype::TSIG, false));
    let QueryOutcome::Answer(answer, _) = resolve(&site(), &packet, DnsTransport::Udp, 0) else {
        panic!("no answer");
    };
    assert_eq!(probed(&answer), Some((7, vec![ip("fd00::2")])));
}

#[test]
fn pod_finds_only_pods_of_its_namespace() {
    let mut site = with(&["two.prod.pod", "list.prod.pod"], &[]);
    let zone = Arc::make_mut(&mut site.zones[0]);
    zone.dotted
        .insert("two.test.pod".to_owned(), vec![ip("10.0.1.3")]);
    for (namespace, two) in [
        (None, "10.0.1.3"),
        (Some("test"), "10.0.1.3"),
        (Some("prod"), ALIAS),
        (Some("other"), ""),
    ] {
        site.namespace = namespace.map(str::to_owned);
        assert_eq!(found(&site, "two", Rtype::A).concat(), two, "{namespace:?}");
        assert_eq!(found(&site, "list", Rtype::A).len(), 3, "{namespace:?}");
        assert!(is_forwarded(&site, "two.example"));
    }
}
