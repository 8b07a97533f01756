//! Tests of a table whose chains and sets change.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use weft_netns::nft::{
    Chain, Expr, Hook, KeyType, Map, MapTarget, MetaKey, OwnedTable, Register, Rule, TableContent,
    priority,
};

use super::host::nft;
use super::ns::Ns;

crate::cases!(
    replacement_runs_a_chain_once,
    replacement_removes_foreign_rules
);

const TABLE: &str = "weft-test";
const INVERTING: &str = "inverting";

/// Returns a table that inverts the lowest bit of the mark, so that a second passage undoes the first.
fn inverting() -> TableContent {
    let register = Register::slot(0);
    let inversion = vec![
        register.meta(MetaKey::MARK),
        Expr::Bitwise {
            source: register,
            mask: vec![0xff; 4],
            xor: 1_u32.to_ne_bytes().into(),
            register,
        },
        register.set_meta(MetaKey::MARK),
    ];
    TableContent {
        chains: vec![Chain::new(TABLE, INVERTING).at("filter", Hook::OUTPUT, priority::MANGLE)],
        rules: vec![Rule::new(TABLE, INVERTING, inversion)],
        ..TableContent::default()
    }
}

/// Returns [`inverting`] with a further set and two further chains, which change no packet.
fn extended() -> TableContent {
    let mut content = inverting();
    let register = Register::slot(0);
    let set = Map::new(TABLE, "marks", &[KeyType::MARK], MapTarget::Nothing);
    let lookup = vec![
        register.meta(MetaKey::MARK),
        register.is_in(&set.name),
        Expr::jump("inner"),
    ];
    content.maps.push(set);
    content.chains.extend([
        Chain::new(TABLE, "inner"),
        Chain::new(TABLE, "outer").at("filter", Hook::OUTPUT, priority::FILTER),
    ]);
    content.rules.push(Rule::new(TABLE, "outer", lookup));
    content
}

fn replacement_runs_a_chain_once() {
    let ns = Ns::new();
    let mut table = OwnedTable::open_in(&ns.0, TABLE).unwrap();
    table.reconcile(&inverting()).unwrap();
    for command in [
        "add table inet witness",
        "add chain inet witness leaving { type filter hook postrouting priority 0 ; }",
        "add rule inet witness leaving meta mark 0 counter",
        "add rule inet witness leaving meta mark 1 counter",
    ] {
        nft(&ns, command);
    }
    let socket = ns.udp("127.0.0.1:0");
    let own = socket.local_addr().unwrap();
    let is_done = AtomicBool::new(false);

    let sent = thread::scope(|scope| {
        let sender = scope.spawn(|| {
            let mut sent = 0_u64;
            while !is_done.load(Ordering::Relaxed) {
                socket.send_to(b"x", own).unwrap();
                sent += 1;
            }
            sent
        });
        // The changes begin when packets flow.
        socket.recv(&mut [0]).unwrap();
        let contents = [extended(), inverting()];
        let mut contents = contents.iter().cycle().take(20);
        let changed = contents.try_for_each(|content| table.reconcile(content).map(drop));
        is_done.store(true, Ordering::Relaxed);
        changed.unwrap();
        sender.join().unwrap()
    });

    let list = nft(&ns, "list table inet witness");
    assert!(list.contains("0x00000000 counter packets 0 "), "{list}");
    assert!(
        list.contains(&format!("0x00000001 counter packets {sent} ")),
        "{list}"
    );
    assert!(table.content().unwrap().unwrap().has_shape_of(&inverting()));
}

fn replacement_removes_foreign_rules() {
    let ns = Ns::new();
    let mut table = OwnedTable::open_in(&ns.0, TABLE).unwrap();
    // As before Linux 6.9, where every program may change the table.
    table.set_exclusive(false);
    table.reconcile(&inverting()).unwrap();

    for change in [
        "add rule inet weft-test inverting udp dport 53 drop",
        "add rule inet weft-test inverting udp dport { 53, 123 } drop",
        "add rule inet weft-test inverting udp dport 53 jump { drop ; }",
        "add chain inet weft-test inverting { policy drop ; }",
    ] {
        nft(&ns, change);
        assert_ne!(table.reconcile(&inverting()).unwrap().ops, 0, "{change}");
        let content = table.content().unwrap().unwrap();
        assert!(content.has_shape_of(&inverting()), "{change}: {content:?}");
    }
}
