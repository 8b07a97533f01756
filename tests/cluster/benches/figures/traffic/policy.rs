//! The cost of network policies.

use anyhow::Result;
use weft_api::types::{PolicyCreateRequest, PolicyRules};

use super::comparison::{Comparison, Role};
use super::{ORDINARY, OVERLAY_WORK, with_docker};
use crate::hosts::Hosts;
use crate::table::Table;

const POLICIES: u16 = 1000;

/// Compares restricted networks with an open one, between Docker's containers.
pub(crate) fn policy(table: &mut Table) -> Result<()> {
    table.append(&compare("policies, fast path", "")?);
    table.append(&compare("policies, ordinary path", ORDINARY)?);
    Ok(())
}

fn compare(title: &'static str, flags: &str) -> Result<Comparison> {
    let hosts = Hosts::up(8, false)?;
    let [plain, beside, one, many] = [[1, 2], [3, 4], [5, 6], [7, 8]];
    let path = |pair| {
        hosts.cluster(pair)?;
        with_docker(&hosts, pair, flags).map(|[direct, _]| direct)
    };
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
    let fast: &[&str] = if flags.is_empty() { &["web"] } else { &[] };
    for pair in [plain, beside, one, many] {
        hosts.on_fast_path(pair, fast, || Ok(()))?;
    }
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
