//! Moves a floating IP from a holder whose ports fail to a candidate that serves them better.
//!
//! A standby node has no traffic by which it would notice a fault, so the holder lets it probe first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::info;
use weft_api::types::{Advice, Cause};
use weft_base::backoff::Backoff;
use weft_base::tick;
use weft_model::NodeId;
use weft_model::cause::first_of;
use weft_model::topic::Topic;
use weft_node::call::call;
use weft_overlay::floating::Holder;
use weft_translate::floating::ports;

use crate::api::daemon::Daemon;
use crate::api::floating_ips::fitness::{ANSWER, is_in_subnet};
use crate::api::floating_ips::standing::{Patience, Standing, TOTAL_FAILURE};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pauses between comparisons while no candidate is better.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(20));
/// Candidates of one comparison.
const COMPARED_MAX: usize = 4;
/// Ports that a warning names.
const PORTS_MAX: usize = 5;

/// The holder's search for a better node.
#[derive(Default)]
struct Search {
    patience: Patience,
    comparisons: u32,
    next: Option<Instant>,
}

/// Never returns.
pub(crate) async fn keep(daemon: Daemon) {
    let mut searches: BTreeMap<IpAddr, Search> = BTreeMap::new();
    loop {
        tick::sleep(INTERVAL).await;
        let Ok(this) = daemon.this() else {
            continue;
        };
        let addresses = daemon.control.with_view(|view| {
            BTreeSet::from_iter(
                view.floating_ips
                    .keys()
                    .copied()
                    .filter(|it| is_in_subnet(view, this, *it)),
            )
        });
        searches.retain(|address, _| addresses.contains(address));
        for address in addresses {
            searches.entry(address).or_default();
        }
        join_all(
            searches
                .iter_mut()
                .map(|(address, search)| review(&daemon, this, *address, search)),
        )
        .await;
    }
}

async fn review(daemon: &Daemon, this: NodeId, address: IpAddr, search: &mut Search) {
    let observer = daemon.observer();
    let known = daemon.standing(this, address, observer.known_ports(address));
    let is_unfit = known.is_unfit(daemon.control.leader().is_some());
    daemon
        .floating
        .set_fitness(address, |it| it.is_unfit = is_unfit);
    let mut standing = search.patience.lasting(known, Instant::now());
    if standing.penalty(true) == 0
        || daemon.floating.state(address).holder != Holder::Node(this.to_string())
    {
        search.comparisons = 0;
        search.next = None;
        return daemon.floating.set_fitness(address, |it| {
            it.successors.clear();
            it.warning = None;
        });
    }
    if search.next.is_some_and(|next| Instant::now() < next) {
        return;
    }
    let mut candidates = other_candidates(daemon, this, address, &standing);
    if standing.has_failures() || !candidates.is_empty() {
        let fresh = daemon.standing(this, address, observer.test_ports(address).await);
        standing = search.patience.lasting(fresh, Instant::now());
        candidates = other_candidates(daemon, this, address, &standing);
    }
    // Each comparison begins with other nodes.
    let start = search.comparisons as usize * COMPARED_MAX % candidates.len().max(1);
    candidates.rotate_left(start);
    candidates.truncate(COMPARED_MAX);
    let successors = better_ones(daemon, address, &standing, candidates).await;
    if !successors.is_empty() {
        info!(%address, ports = ?Vec::from_iter(standing.failing()), "ports fail here; offering a floating IP");
    }
    // An offer to a silent node may remain unanswered.
    let stays = standing.penalty(true) > 0 && (successors.is_empty() || search.comparisons > 0);
    daemon.floating.set_fitness(address, |it| {
        it.successors = successors;
        it.warning = stays.then(|| warning(address, &standing));
    });
    search.next = Some(Instant::now() + PAUSE.nth(search.comparisons));
    search.comparisons = search.comparisons.saturating_add(1);
}

/// Returns the other candidates that have enough tasks to be better, the most promising first.
fn other_candidates(daemon: &Daemon, this: NodeId, address: IpAddr, own: &Standing) -> Vec<NodeId> {
    daemon.control.with_view(|view| {
        let (row, ports) = (view.floating_ips.get(&address), ports::all(view, address));
        let others = view
            .nodes
            .values()
            .filter(|node| node.id != this && row.is_some_and(|row| row.has_candidate(node)));
        let mut others = Vec::from_iter(others.map(|node| node.id));
        others.retain(|node| {
            !view.is_down(*node)
                && ports::lacking(&ports, *node) * TOTAL_FAILURE < own.penalty(true)
        });
        others.sort_by_key(|node| ports::lacking(&ports, *node));
        others
    })
}

/// Returns the best candidates if they are better. An unfit holder also tries silent ones, which decide for themselves.
async fn better_ones(
    daemon: &Daemon,
    address: IpAddr,
    own: &Standing,
    candidates: Vec<NodeId>,
) -> BTreeSet<NodeId> {
    let ask = async |node: &NodeId| -> Option<usize> {
        call(
            &daemon.control,
            *node,
            Topic::Fitness,
            &address,
            daemon.control.timing().scaled(ANSWER),
        )
        .await
        .ok()
    };
    let penalties = join_all(candidates.iter().map(ask)).await;
    let best = penalties
        .iter()
        .flatten()
        .copied()
        .min()
        .filter(|best| *best < own.penalty(true));
    if best.is_none() && !own.is_unfit(daemon.control.leader().is_some()) {
        return BTreeSet::new();
    }
    candidates
        .into_iter()
        .zip(penalties)
        .filter(|(_, penalty)| *penalty == best)
        .map(|(node, _)| node)
        .collect()
}

fn warning(address: IpAddr, standing: &Standing) -> Advice {
    let ports = first_of(standing.failing(), PORTS_MAX);
    let remedy = if standing.has_failures() {
        "repair the other problems that 'weft doctor' lists on a manager"
    } else {
        "run the services with ports in host mode on a common candidate, or publish them in ingress mode or on other addresses"
    };
    Advice::new(
        Cause::FloatingIp,
        format!(
            "floating IP {address} stays on this host although it does not serve {ports}, because no candidate is better"
        ),
        remedy,
    )
}
