//! The cost of network policies.

use anyhow::Result;
use weft_api::types::{PolicyCreateRequest, PolicyRules};

use super::comparison::{Comparison, Role};
use super::hosts::{Hosts, Pair};
use super::load::Path;
use super::{ORDINARY, OVERLAY_WORK, overlay, with_docker};
use crate::table::Table;

const POLICIES: u16 = 1000;

/// Compares restricted networks with an ordinary one, between Docker's containers and between bare namespaces.
pub(crate) fn policy(table: &mut Table) -> Result<()> {
    let docker = |hosts: &Hosts, pair| with_docker(hosts, pair, ORDINARY).map(|[direct, _]| direct);
    table.append(&compare("policies, Docker's containers", docker)?);
    table.append(&compare("policies, bare namespaces", |hosts, pair| {
        overlay(hosts, pair, ORDINARY)
    })?);
    Ok(())
}

fn compare(title: &'static str, connect: fn(&Hosts, Pair) -> Result<Path>) -> Result<Comparison> {
    let hosts = Hosts::up(8, false)?;
    let [plain, beside, one, many] = [[1, 2], [3, 4], [5, 6], [7, 8]];
    let path = |pair| hosts.cluster(pair).and_then(|()| connect(&hosts, pair));
    let rows = [
        ("no policy", Role::Baseline, path(plain)?),
        (
            "restricted endpoints only on another network",
            Role::Weft,
            path(beside)?,
        ),
        ("both ends restricted by 1 policy", Role::Weft, path(one)?),
        (
            "both ends restricted by 1,000 policies",
            Role::Weft,
            path(many)?,
        ),
    ];
    hosts.weft(beside[0], "network create other")?;
    for host in beside {
        hosts.attach(host, "other", &format!("other{host}"), "")?;
    }
    hosts.weft(
        beside[0],
        "policy create cloud --for containers --deny-to metadata",
    )?;
    for (pair, network) in [(beside, "other"), (one, "web"), (many, "web")] {
        let peers = "--allow-from network=web,port=7000,port=7000/udp --allow-to network=web";
        hosts.weft(
            pair[0],
            &format!("policy create main --for network={network} {peers}"),
        )?;
    }
    add_policies(&hosts, many[0])?;
    Comparison::measure(&hosts, title, OVERLAY_WORK, &rows)
}

/// Each policy selects both ends, and adds its own address and port to their lists.
fn add_policies(hosts: &Hosts, manager: usize) -> Result<()> {
    let api = hosts.api(manager)?;
    let create = |number: u16| {
        let [high, low] = (2 * number).to_be_bytes();
        let peers = vec![format!("172.30.{high}.{low},port={number}")];
        PolicyCreateRequest {
            name: format!("p{number}"),
            rules: PolicyRules {
                selectors: vec!["network=web".to_owned()],
                allow_from: peers.clone(),
                allow_to: peers,
                ..PolicyRules::default()
            },
            dry_run: false,
        }
    };
    for batch in Vec::from_iter((1..POLICIES).map(create)).chunks(50) {
        api.ask(async |client| {
            futures_util::future::try_join_all(batch.iter().map(|it| client.policy_create(it)))
                .await
        })?;
    }
    hosts.settle(manager)
}
