use super::{labels, rules};
use crate::{PeerEntry, Policy, Selector};

#[test]
fn errors_name_the_accepted_form() {
    for (text, words) in [
        (
            "for:hosts allow-to:none",
            "--for `hosts`: `hosts` is no selector; use service=NAME",
        ),
        ("for:service= allow-to:none", "is no valid service"),
        ("for:label==x allow-to:none", "KEY or KEY=VALUE"),
        ("for:name=a, allow-to:none", "an empty part"),
        ("for:containers allow-to:port=80", "it has no peer"),
        ("for:containers allow-to:none,port=80", "write only none"),
        ("for:containers allow-to:hosts,name=a", "a separate entry"),
        ("for:containers allow-to:hosts,port=9-8", "port=8000-8099"),
        (
            "for:containers allow-to:hosts,port=65536",
            "from 1 to 65535",
        ),
        ("for:containers allow-to:hosts,port=1/sctp", "port=53/udp"),
        ("for:containers allow-to:example.org", "use a subnet, hosts"),
        ("for:containers deny-to:none", "give none to --allow-from"),
        ("allow-to:none", "add --for"),
    ] {
        let error = Policy::check(&rules(text), "--").unwrap_err();
        assert!(error.contains(words), "{text}: {error}");
    }
}

#[test]
fn labels_are_checked_and_joined_on_one_line() {
    let given = labels(&[
        ("weft.allow-from", " service=a,port=1\r\n\thosts\n"),
        ("other", "x"),
    ]);
    assert_eq!(
        Policy::checked_labels(&given),
        Ok(labels(&[("weft.allow-from", "service=a,port=1 hosts")]))
    );
    for (label, words) in [
        (("weft.Allow-From", "none"), "is unknown"),
        (("weft-allow-from", "none"), "is unknown"),
        (("weft.alow-to", "none"), "is unknown"),
        (("weft.allow-to", " "), "is empty"),
        (("weft.policy", "on"), "audit or enforce"),
        (
            ("weft.allow-to", "service=a, service=b"),
            "label weft.allow-to `service=a,`",
        ),
    ] {
        let error = Policy::checked_labels(&labels(&[label])).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn random_texts_are_parsed_or_refused() {
    const PARTS: [&str; 16] = [
        "service", "label", "port", "none", "=", "=", ",", "-", "/", "udp", "0", "65535", "::",
        "1.2.3.4", "é", "\n",
    ];
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20_000 {
        let text =
            String::from_iter((0..random.usize(..8)).map(|_| PARTS[random.usize(..PARTS.len())]));
        let peer = text.parse::<PeerEntry>();
        assert!(
            text.parse::<Selector>().is_err() || peer.is_ok(),
            "{text:?}"
        );
        assert!(!peer.is_err_and(|error| error.contains('\n')), "{text:?}");
    }
}
