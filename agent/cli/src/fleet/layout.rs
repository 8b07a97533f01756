//! Gathers the plan of `weft bootstrap` from the hosts' reports, paths and surveys.

use std::net::IpAddr;

use futures_util::future::join_all;
use weft_api::types::{ClusterEncryption, EncryptionMode, Finding, NodePath};
use weft_model::limits::CONTROL_PORT;

use super::enrol::Task;
use super::host::Host;
use super::network::{self, ClusterSettings, Surveyed};
use super::plan::{self, Action, Candidate};
use super::request::Request;
use super::step::Step;
use super::topology::Paths;
use super::{addresses, floating, reach, rolling};

/// What the command is about to do.
pub(super) struct Layout<'a> {
    pub(super) tasks: Vec<Task<'a>>,
    pub(super) network: ClusterSettings,
    pub(super) paths: Vec<NodePath>,
    /// A warning about public addresses in a cluster whose leader has yet to upgrade its data.
    pub(super) public: Option<Finding>,
}

/// Returns the plan, or all problems.
pub(super) async fn make<'a>(
    request: &Request,
    hosts: &'a [Host<'a>],
) -> Result<Layout<'a>, Vec<Finding>> {
    let candidates = Vec::from_iter(hosts.iter().map(candidate));
    if let Some(outdated) = hosts
        .iter()
        .find_map(|host| rolling::outdated(&host.before))
    {
        return Err(vec![outdated]);
    }
    let mut problems = Vec::new();
    let mut actions = collect(plan::plan(&candidates, request), &mut problems);
    // A host with a problem may not answer, which is no fault of a path.
    let paths = if problems.is_empty() {
        reach::test(hosts, &candidates, request).await
    } else {
        None
    };
    let hub = paths.as_ref().and_then(Paths::hub).unwrap_or_default();
    let between_sites = paths
        .as_ref()
        .filter(|it| it.hub().is_some() && !it.is_one_network());
    let ClusterEncryption {
        mode, encrypted, ..
    } = encryption(&candidates, between_sites.is_some(), request);
    let usable = paths.as_ref().map(|it| it.usable(hub)).unwrap_or_default();
    let are_apart = |pair| encrypted && between_sites.is_some_and(|it| it.are_apart(pair));
    let mut addresses = collect(
        addresses::select(&candidates, hub, &usable, &are_apart, request),
        &mut problems,
    );
    addresses.resize(hosts.len(), None);
    let surveys = collect(
        survey(hosts, &candidates, &addresses, encrypted, request).await,
        &mut problems,
    );
    let mut network = collect(
        network::select(plan::informant(&candidates), &surveys, request),
        &mut problems,
    );
    problems.extend(floating::check(hosts, &request.args.floating_ip).await);
    let closed = Vec::from_iter(
        paths
            .iter()
            .flat_map(|it| it.problems(&candidates, encrypted, request)),
    );
    if !closed.is_empty() {
        // A firewall is the likely cause.
        problems.extend(closed.into_iter().chain(network.warnings.clone()));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    if actions.first() == Some(&Action::Create) {
        actions[..=hub].rotate_left(1);
    }
    if request.args.migrate {
        plan::follow_swarm(&mut actions, &surveys, request).map_err(|problem| vec![*problem])?;
    }
    if let Some(paths) = &paths {
        network
            .notes
            .extend(select_managers(paths, hub, &mut actions));
    }
    if between_sites.is_some() && encrypted {
        network
            .notes
            .push(sites_note(plan::esp_port(&candidates, request)));
    }
    let tasks = hosts.iter().enumerate().map(|(index, host)| Task {
        host,
        action: actions[index],
        address: addresses[index],
        public: between_sites.and_then(|it| it.public_address(index)),
        entry: paths.as_ref().and_then(|it| it.entry(index, hub)),
    });
    Ok(Layout {
        tasks: tasks.collect(),
        network,
        paths: paths
            .map(|it| it.describe(&candidates, encrypted))
            .unwrap_or_default(),
        public: if mode.is_none() {
            addresses::warning(&candidates, &addresses)
        } else {
            None
        },
    })
}

fn candidate<'a>(host: &'a Host<'a>) -> Candidate<'a> {
    Candidate {
        name: &host.name,
        destination: host.destination,
        clock_ahead_ms: host.clock_ahead_ms,
        report: &host.before,
    }
}

/// Continues after a failure, so that the operator sees all problems at once.
fn collect<T: Default>(result: Result<T, Vec<Finding>>, problems: &mut Vec<Finding>) -> T {
    result
        .map_err(|found| problems.extend(found))
        .unwrap_or_default()
}

/// Returns the encryption of the cluster after the command.
fn encryption(hosts: &[Candidate<'_>], spans_sites: bool, request: &Request) -> ClusterEncryption {
    let mut state = ClusterEncryption::default();
    if let Some(status) = plan::informant(hosts).and_then(|it| it.report.status.as_ref()) {
        state = status.cluster_encryption.clone();
    } else {
        state.mode = Some(request.args.encryption.unwrap_or_default());
    }
    state.encrypted |= state.mode == Some(EncryptionMode::Always)
        || state.mode == Some(EncryptionMode::Auto) && spans_sites;
    state
}

fn sites_note(esp_port: u16) -> String {
    format!(
        "The hosts share no private network. The cluster encrypts all overlay networks, and needs only \
         {CONTROL_PORT}/udp and {esp_port}/udp."
    )
}

/// Returns a note if the paths change the roles.
fn select_managers(paths: &Paths, hub: usize, actions: &mut [Action]) -> Option<String> {
    let planned = actions.to_vec();
    paths.select_managers(hub, actions);
    (planned != actions)
        .then(|| format!("Only hosts that reach each other on {CONTROL_PORT}/udp become managers."))
}

async fn survey<'a>(
    hosts: &[Host<'_>],
    candidates: &'a [Candidate<'a>],
    addresses: &[Option<IpAddr>],
    is_encrypted: bool,
    request: &Request,
) -> Result<Vec<Surveyed<'a>>, Vec<Finding>> {
    let ports = network::ports(plan::informant(candidates), request);
    let all = hosts.iter().zip(candidates).zip(addresses);
    let new = all.filter(|((_, candidate), _)| candidate.is_new());
    let surveys = new.map(async |((host, candidate), &address)| {
        let step = Step::Survey {
            address,
            ports: ports.clone(),
            is_encrypted,
            esp_port: Some(plan::esp_port(candidates, request)),
        };
        let survey = host
            .perform(&step)
            .await
            .map_err(|reason| host.problem("ssh", reason, "check the host"));
        survey.map(|survey| (candidate, survey))
    });
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for survey in join_all(surveys).await {
        found.extend(survey.map_err(|problem| problems.push(problem)));
    }
    if problems.is_empty() {
        Ok(found)
    } else {
        Err(problems)
    }
}
