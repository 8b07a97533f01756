use super::*;

const WEB: TargetPort = tcp(80);

const fn tcp(number: u16) -> TargetPort {
    TargetPort {
        protocol: Protocol::Tcp,
        number,
    }
}

fn steady() -> Expectation {
    Expectation {
        steady: [WEB].into(),
        ..Expectation::default()
    }
}

/// Takes one look per letter and second. Returns `F` for each look after which the port fails, else `.`.
///
/// The server is `o`pen, `c`losed, `d`rops all handshakes, is `h`ung, accepts `s`lowly, or `b`ans the client. A capital
/// letter means that a client has tried to connect.
fn story(expected: &Expectation, letters: &str) -> String {
    let start = Instant::now();
    let mut verdicts = Verdicts::default();
    let mut is_probed = false;
    let looks = (0..).zip(letters.chars()).map(|(second, letter)| {
        let state = letter.to_ascii_lowercase();
        let is_attempted = letter.is_uppercase();
        let is_answered = "ohsb".contains(state) && (is_probed || is_attempted && state != 'b');
        let port = |is_so: bool| BTreeSet::from_iter(is_so.then_some(WEB));
        let traffic = Traffic {
            attempted: port(is_attempted),
            answered: port(is_answered),
        };
        let first_waiting = match state {
            'h' => Some(0),
            's' => Some(second),
            _ => None,
        };
        let sockets = Sockets {
            open: port(state != 'c'),
            waiting: BTreeMap::from_iter(
                first_waiting.map(|first| (WEB, (first..second + 9).collect())),
            ),
        };
        let now = start + Duration::from_secs(second);
        is_probed = !verdicts
            .look(expected, &traffic, || Some(sockets), now)
            .is_empty();
        if verdicts.failing().contains(&WEB) {
            'F'
        } else {
            '.'
        }
    });
    looks.collect()
}

#[test]
fn closed_port_fails_and_returns() {
    assert_eq!(story(&steady(), "OCCcccooo"), "..FFFFF..");
    // A standby fails without any client, and stays out.
    assert_eq!(story(&steady(), "cccccccccccc"), ".....FFFFFFF");
    // A quick restart is no failure.
    assert_eq!(story(&steady(), "OCOO"), "....");
}

#[test]
fn unpublished_port_needs_repeated_clients() {
    let nothing = Expectation::default();
    assert_eq!(story(&nothing, "Cccccccccc"), "..........");
    assert_eq!(story(&nothing, "CccCcccoo"), "....FFFF.");
    let exempt = Expectation {
        exempt: [WEB].into(),
        ..nothing
    };
    assert_eq!(story(&exempt, "CCCCCC"), "......");
}

#[test]
fn unanswered_port_fails_and_returns() {
    assert_eq!(story(&steady(), "Dddddddoo"), "....FFF..");
    assert_eq!(story(&steady(), "HHHHHHHHHHhhoo"), ".........FFF..");
}

#[test]
fn limits_and_bans_are_no_failure() {
    for letters in ["DDDDO", "S", "B"] {
        assert_eq!(
            story(&steady(), &letters.repeat(30)).find('F'),
            None,
            "{letters}"
        );
    }
}

#[test]
fn relapse_delays_the_return() {
    let flapping = story(&steady(), &"CCCooooo".repeat(9));
    assert_eq!(flapping, format!(".FFF.....{}", "F".repeat(63)));
    let healed = story(&steady(), &format!("CCoooCC{}", "o".repeat(13)));
    assert_eq!(healed, format!(".FF...{}..", "F".repeat(12)));
}

#[test]
fn scan_displaces_no_steady_port() {
    let start = Instant::now();
    let mut verdicts = Verdicts::new([WEB].into_iter(), start);
    let traffic = Traffic {
        attempted: (1000..3000).map(tcp).collect(),
        ..Traffic::default()
    };
    for second in 1..20 {
        let now = start + Duration::from_secs(second);
        verdicts.look(&steady(), &traffic, || Some(Sockets::default()), now);
        let failing = verdicts.failing();
        assert!(failing.contains(&WEB) && failing.len() <= FAILING_PORTS_MAX);
    }
}

#[test]
fn unreadable_sockets_decide_nothing() {
    let now = Instant::now();
    let mut verdicts = Verdicts::new([WEB].into_iter(), now);
    verdicts.look(&steady(), &Traffic::default(), || None, now);
    assert_eq!(verdicts.failing(), [WEB].into());
}
