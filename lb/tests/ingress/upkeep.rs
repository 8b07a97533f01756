//! Tests of reconciliation and ownership of the table.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use weft_lb::ingress::{Ingress, IngressError, IngressReport, IngressSpecError};
use weft_lb::spec::Protocol;
use weft_netns::nft::{Chain, NftBatch, NftSocket, Table, TableError, TableFlags};

use super::host::{Host, TABLE, nft};
use super::lab::{Lab, PORT, ways};
use super::ns::{Ns, await_release, join};
use super::talk::{Connection, DEADLINE, Server};

crate::cases!(
    table_survives_its_agent,
    foreign_flush_skips_the_table,
    damaged_table_is_recreated,
    new_address_keeps_the_counters,
    new_rules_keep_the_chains,
    foreign_connection_marks_are_ignored,
    existing_connections_stay_with_host,
    thousand_nodes_change_in_place,
    second_agent_is_rejected,
    bad_input_changes_nothing,
    removal_leaves_nothing,
);

fn settled(report: IngressReport) {
    assert_eq!(report.ops, 0, "{report:?}");
    assert!(report.exclusive);
}

/// Stops the agents of both hosts.
fn without_agents(lab: &mut Lab) {
    for host in [&mut lab.a, &mut lab.b] {
        host.ingress = Ingress::open(&host.ns.0, TABLE).unwrap();
        await_release(&host.ns, TABLE);
    }
}

fn table_survives_its_agent() {
    let mut lab = Lab::new();
    lab.publish(0, 1);
    let to = SocketAddr::new(lab.a.underlay(true), PORT);
    let open = || Connection::open(to, DEADLINE).unwrap();
    let mut connection = lab.outside.run(open);
    without_agents(&mut lab);
    connection.echo(1000);
    for (protocol, v4) in ways() {
        lab.ask(protocol, lab.a.underlay(v4));
    }
    for host in [&mut lab.a, &mut lab.b] {
        settled(host.reconcile());
        settled(host.reconcile());
    }
    connection.echo(1000);
}

fn foreign_flush_skips_the_table() {
    let mut lab = Lab::new();
    lab.publish(0, 1);
    for host in [&mut lab.a, &mut lab.b] {
        let port = (Protocol::Tcp, 443.try_into().unwrap());
        host.spec.snat_ports.insert(port);
        host.spec.sources.insert([203, 0, 113, 1].into(), 0x701);
        let prefixes = ["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()];
        host.spec.allowed.insert(port, prefixes.into());
        host.reconcile();
        nft(&host.ns, "add table inet another");
        nft(&host.ns, "flush ruleset");
        settled(host.reconcile());
    }
    for (protocol, v4) in ways() {
        lab.ask(protocol, lab.a.underlay(v4));
    }
    let list = nft(&lab.b.ns, "list table inet weft-ingress");
    for line in [
        // A mark follows, whose bytes `nft` prints in another order.
        "elements = { 02:42:0a:00:00:01 : 0x",
        "elements = { tcp . 443 . 10.0.0.0/8 }",
        "elements = { tcp . 443 . fd00::/8 }",
        "elements = { 198.18.0.1 . 10.0.0.1 }",
        "iifname \"wf-ingress\" goto from-mesh",
        "ct direction reply goto replies",
        "meta mark set ct original zone map @replies",
        "meta nfproto ipv4 meta mark set ct original ip daddr map @sources4",
        "dnat ip to ip daddr",
        "@nh,96,8 0x7f jump loopback",
        "iifname \"weft-gw\" meta nfproto ipv4 goto drop-loopback",
        "meta l4proto . th dport @restricted fib daddr type local",
        "tcp flags syn tcp option maxseg size set rt mtu",
        "ip saddr != 192.0.2.0/24 goto drop-foreign",
        "ct status ! dnat oifname @networks goto drop-not-published",
        "oifname != \"wf-ingress\" oifname != \"weft-gw\" accept",
        "ct state established,related accept",
        "ip saddr 192.0.2.0/24 snat ip to 10.0.0.2",
        "ip6 saddr ::1 snat ip6 to fd77:6566:7401::a00:2",
        "ip saddr . ip daddr @peers4 snat ip to 10.0.0.2",
        "ct status dnat meta l4proto . ct original proto-dst @rewritten masquerade",
    ] {
        assert!(list.contains(line), "no `{line}` in:\n{list}");
    }
}

fn damaged_table_is_recreated() {
    let mut lab = Lab::new();
    lab.publish(0, 1);
    let table = Table {
        name: TABLE.to_owned(),
        flags: TableFlags::PERSISTENT,
        owner: None,
    };
    for spoil in [
        (|_: &mut NftBatch, _: &Table| {}) as fn(&mut NftBatch, &Table),
        |batch, table| batch.add_table(table),
        |batch, table| {
            batch.add_table(table);
            let (table, name) = (table.name.clone(), "foreign".to_owned());
            batch.add_chain(&Chain::new(&table, name));
        },
    ] {
        without_agents(&mut lab);
        let mut foreign = NftSocket::open_in(&lab.b.ns.0).unwrap();
        let mut batch = NftBatch::new();
        batch.delete_table(TABLE);
        spoil(&mut batch, &table);
        foreign.commit(batch).unwrap();
        assert!(lab.b.reconcile().ops > 20);
        settled(lab.b.reconcile());
        lab.ask(Protocol::Tcp, lab.a.underlay(true));
    }
}

/// If the chains were created anew, packets would briefly pass both the old and the new rules.
fn new_rules_keep_the_chains() {
    let mut lab = Lab::new();
    lab.publish(0, 1);
    let handles = |host: &Host| {
        let list = nft(&host.ns, "--handle list table inet weft-ingress");
        let lines = list.lines().map(str::trim);
        let heads = lines.filter(|line| line.starts_with("table ") || line.starts_with("chain "));
        let handles = heads.map(|line| line.split_once("# handle ").unwrap().1);
        let numbers = handles.map(|rest| rest.split(' ').next().unwrap().to_owned());
        numbers.collect::<Vec<_>>()
    };
    let shadow = |host: &mut Host, subnet: &str| {
        host.spec.shadowed.insert(subnet.parse().unwrap());
        host.reconcile();
        settled(host.reconcile());
        assert!(nft(&host.ns, "list table inet weft-ingress").contains(subnet));
    };
    shadow(&mut lab.b, "10.7.0.0/24");
    let before = handles(&lab.b);

    shadow(&mut lab.b, "10.8.0.0/24");
    assert_eq!(handles(&lab.b), before);

    without_agents(&mut lab);
    shadow(&mut lab.b, "10.9.0.0/24");
    assert_eq!(handles(&lab.b), before);
    lab.ask(Protocol::Tcp, lab.a.underlay(true));
}

fn new_address_keeps_the_counters() {
    let mut lab = Lab::new();
    lab.publish(0, 1);
    let entries = std::mem::take(&mut lab.b.spec.entries);
    lab.b.reconcile();
    let to = SocketAddr::new(lab.a.underlay(true), PORT);
    assert!(super::talk::is_silent(&lab.outside, Protocol::Tcp, to));
    let counted = lab.b.report().no_entry;
    assert!(counted > 0);
    lab.b.spec.entries = entries;
    lab.b.spec.gateway4 = None;
    assert!(lab.b.reconcile().ops > 20);
    assert!(lab.b.report().no_entry >= counted);
    settled(lab.b.reconcile());
    lab.ask(Protocol::Tcp, lab.a.underlay(true));
}

/// Another program saves a mark in the connection and restores it, as `wg-quick` does.
fn foreign_connection_marks_are_ignored() {
    let mut lab = Lab::new();
    lab.publish(0, 1);
    let b = &lab.b.ns;
    for command in [
        "add table inet another",
        "add chain inet another pre { type filter hook prerouting priority -150 ; }",
        "add rule inet another pre iifname wf-ingress ct state new ct mark set 0x7",
        "add rule inet another pre meta mark set ct mark",
        "add chain inet another post { type filter hook postrouting priority 300 ; }",
        "add rule inet another post oifname wf-ingress ct mark 0x7 meta mark 0x1001 counter",
    ] {
        nft(b, command);
    }
    for (protocol, v4) in ways() {
        lab.ask(protocol, lab.a.underlay(v4));
    }
    let list = nft(b, "list chain inet another post");
    assert!(!list.contains("counter packets 0 "), "{list}");
}

/// Connection tracking is inactive at first, and a program of the host uses the port that is published later.
fn existing_connections_stay_with_host() {
    let mut host = Host::new(1);
    let outside = Ns::new();
    let of_host = ["198.18.0.1/24", "fd18::1/64"];
    let of_outside = ["198.18.0.100/24", "fd18::100/64"];
    join("ul1", (&outside, &of_outside), (&host.ns, &of_host));
    let _program = Server::new(&host.ns, "program", PORT);
    let addresses = [host.underlay(true), host.underlay(false)];
    let open = |to: IpAddr| {
        let to = SocketAddr::new(to, PORT);
        outside
            .run(|| Connection::open(to, DEADLINE))
            .expect("a connection")
    };
    let mut connections = addresses.map(open);
    host.reconcile();
    host.add_container(false);
    host.publish_alone();
    for (connection, to) in connections.iter_mut().zip(addresses) {
        connection.echo(1000);
        assert_eq!(open(to).answer.who, "c0@1", "a new connection");
    }
}

fn thousand_nodes_change_in_place() {
    let mut host = Host::new(1);
    for number in 1..=1000u16 {
        let [high, low] = number.to_be_bytes();
        host.spec
            .entries
            .insert([2, 0x42, 10, 0, high, low], number);
        let of = |net: u8| IpAddr::from([net, 0, high, low]);
        host.spec.peers.insert(weft_lb::ingress::PeerAddress {
            host: of(198),
            mesh: of(10),
        });
        let port = (Protocol::Tcp, number.try_into().unwrap());
        let prefix = IpNet::from(of(203));
        host.spec.allowed.insert(port, [prefix].into());
    }
    let timed = |host: &mut Host| {
        let start = Instant::now();
        let report = host.reconcile();
        (report.ops, start.elapsed())
    };
    let (ops, load) = timed(&mut host);
    assert!(ops > 4000);
    host.spec.entries.remove(&[2, 0x42, 10, 0, 0, 7]);
    // The last restriction would take its chains along.
    host.spec.allowed.retain(|(_, port), _| port.get() == 1);
    let (ops, change) = timed(&mut host);
    assert_eq!(ops, 2 + 2 * 999);
    let (ops, nothing) = timed(&mut host);
    assert_eq!(ops, 0);
    println!("4000 elements: loaded in {load:?}, half removed in {change:?}, read in {nothing:?}");
    // Other tests run at the same time and may delay this one by seconds.
    assert!([load, change, nothing].into_iter().max() < Some(Duration::from_secs(60)));
}

fn second_agent_is_rejected() {
    let mut host = Host::new(1);
    host.reconcile();
    let mut second = Ingress::open(&host.ns.0, TABLE).unwrap();
    let error = second.reconcile(&host.spec).unwrap_err();
    assert!(
        matches!(&error, IngressError::Table(TableError::Owned { table, .. }) if table == TABLE),
        "{error}"
    );
    let error = second.remove().unwrap_err();
    assert!(
        matches!(error, IngressError::Table(TableError::Owned { .. })),
        "{error}"
    );
    settled(host.reconcile());
}

fn bad_input_changes_nothing() {
    let mut host = Host::new(1);
    host.reconcile();
    let mut bad = host.spec.clone();
    bad.gateway_if = "a name that is too long".into();
    bad.entries.insert([2; 6], 7);
    let error = host.ingress.reconcile(&bad).unwrap_err();
    assert!(
        matches!(
            error,
            IngressError::Spec(IngressSpecError::BadInterface { .. })
        ),
        "{error}"
    );
    settled(host.reconcile());
    for name in ["other", "weft ingress", &"weft".repeat(9)] {
        let error = Ingress::open(&host.ns.0, name).unwrap_err();
        assert!(matches!(
            error,
            IngressError::Table(TableError::BadName { .. })
        ));
    }
}

fn removal_leaves_nothing() {
    let mut host = Host::new(1);
    host.reconcile();
    assert!(host.table_exists());
    let ingress = Ingress::open(&host.ns.0, TABLE).unwrap();
    std::mem::replace(&mut host.ingress, ingress)
        .remove()
        .unwrap();
    assert!(!host.table_exists());
    // The table is already gone.
    Ingress::open(&host.ns.0, TABLE).unwrap().remove().unwrap();
}
