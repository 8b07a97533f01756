//! Creates, changes and removes floating IPs.

mod describe;
pub(crate) mod fitness;
pub(crate) mod standing;

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use weft_api::lookup;
use weft_api::types::{
    ApiError, Cause, ErrorCode, FloatingIp, FloatingIpCreateRequest, NodeSelection, Warning,
};
use weft_model::command::Command;
use weft_model::state::{address_owner, check_floating_ip};
use weft_model::topic::Topic;
use weft_model::{FloatingIp as Row, MacAddr, Node, NodeId, Revision, Role, View};
use weft_node::call::call;
use weft_overlay::floating::{self, AddressUser};

use super::daemon::Daemon;

/// Time for the nodes to report an address that their hosts have just got.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for an election or a move. After it, the answer has a warning.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);
/// Nodes that search for another user of a new address, and their time limit.
const PROBERS: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

impl Daemon {
    pub(super) async fn create_floating_ip(
        &self,
        request: FloatingIpCreateRequest,
    ) -> Result<FloatingIp, ApiError> {
        let FloatingIpCreateRequest {
            address,
            nodes,
            node_labels,
            take_over,
        } = request;
        let row = self.floating_row(address, 0, NodeSelection { nodes, node_labels })?;
        self.until(REPORT_TIMEOUT, |view| check_floating_ip(view, &row).is_ok())
            .await;
        self.control
            .with_view(|view| check_floating_ip(view, &row))?;
        let owner = self
            .control
            .with_view(|view| address_owner(view, address).map(|node| node.name.clone()));
        let Some(owner) = owner else {
            self.check_unanswered(&row).await?;
            return self.put_floating_ip(row).await;
        };
        if !take_over {
            return Err(ApiError::new(
                ErrorCode::Conflict,
                format!(
                    "address {address} belongs to node {owner}; use a free address of the hosts' subnet, or --take-over if \
                 keepalived has put it there"
                ),
            ));
        }
        self.propose(Command::PutFloatingIp(Box::new(row))).await?;
        let message = format!(
            "weft takes {address} when the program on {owner} releases it; stop that on the other nodes first"
        );
        Ok(FloatingIp {
            warnings: vec![Warning::new(None, message)],
            ..self.describe_floating_ip(address)?
        })
    }

    pub(super) async fn update_floating_ip(
        &self,
        address: IpAddr,
        selection: NodeSelection,
    ) -> Result<FloatingIp, ApiError> {
        let revision = self.describe_floating_ip(address)?.revision;
        self.put_floating_ip(self.floating_row(address, revision, selection)?)
            .await
    }

    pub(super) async fn remove_floating_ip(&self, address: IpAddr) -> Result<FloatingIp, ApiError> {
        let mut last = self.describe_floating_ip(address)?;
        self.propose(Command::RemoveFloatingIp(address)).await?;
        let has_it = |node: &Node| node.links.floating.contains(&address);
        self.until(ELECTION_TIMEOUT, |view| {
            view.nodes
                .values()
                .all(|it| view.is_down(it.id) || !has_it(it))
        })
        .await;
        last.warnings = self.control.with_view(|view| {
            let late = view.nodes.values().filter(|it| {
                has_it(it) && last.holder.as_ref().is_none_or(|name| *name == it.name)
            });
            let message =
                |name| format!("node {name} may keep {address} until its agent reaches a manager");
            late.map(|it| Warning::new(None, message(&it.name)))
                .collect()
        });
        Ok(last)
    }

    fn floating_row(
        &self,
        address: IpAddr,
        revision: Revision,
        selection: NodeSelection,
    ) -> Result<Row, ApiError> {
        let role = self.control.member()?.role;
        self.member_view(|view, this| {
            if role == Role::Worker {
                return Err(ApiError::invalid(format!(
                    "a worker may not change floating IPs; {}",
                    view.ask_a_manager()
                )));
            }
            let nodes = selection
                .nodes
                .iter()
                .map(|it| Ok(lookup::node(view, Some(this), it)?.id));
            Ok(Row {
                address,
                nodes: nodes.collect::<Result<_, ApiError>>()?,
                node_labels: selection.node_labels,
                revision,
            })
        })
    }

    /// Waits for the holder's report too, so that the next address goes to another node.
    async fn put_floating_ip(&self, row: Row) -> Result<FloatingIp, ApiError> {
        self.propose(Command::PutFloatingIp(Box::new(row.clone())))
            .await?;
        let is_settled = |view: &View| {
            let shown = self.floating_ip_of(view, &row, true).holder;
            let mut holders = view
                .nodes
                .values()
                .filter(|it| it.links.floating.contains(&row.address));
            holders.any(|it| row.has_candidate(it) && shown.as_ref() == Some(&it.name))
        };
        self.until(ELECTION_TIMEOUT, is_settled).await;
        self.describe_floating_ip(row.address)
    }

    /// Refuses an address for which a machine answers, or for which no node can ask.
    async fn check_unanswered(&self, row: &Row) -> Result<(), ApiError> {
        let (address, this) = (row.address, self.this()?);
        let mut probers = self.control.with_view(|view| {
            let nodes = view
                .nodes
                .values()
                .filter(|it| row.has_candidate(it) && !view.is_down(it.id));
            Vec::from_iter(nodes.map(|it| it.id))
        });
        probers.sort_by_key(|node| *node != this);
        probers.truncate(PROBERS);
        let probe = async |node: NodeId| {
            if node == this {
                return floating::find_user(address).await;
            }
            let answer = call(
                &self.control,
                node,
                Topic::ProbeAddress,
                &address,
                PROBE_TIMEOUT,
            )
            .await;
            answer.map_err(|error| error.to_string())
        };
        let answers = join_all(probers.iter().copied().map(probe)).await;
        let mut found = probers.iter().zip(&answers);
        if let Some((prober, user)) =
            found.find_map(|(node, it)| Some((*node, (*it.as_ref().ok()?)?)))
        {
            let user = self.control.with_view(|view| user_name(view, prober, user));
            let message = format!(
                "address {address} is in use by {user}; use a free address, or remove it there first"
            );
            return Err(ApiError {
                cause: Cause::AddressConflict,
                ..ApiError::new(ErrorCode::Conflict, message)
            });
        }
        if answers.iter().any(Result::is_ok) {
            return Ok(());
        }
        let why = answers.into_iter().find_map(Result::err);
        Err(ApiError::failed(format!(
            "cannot check whether {address} is free: {}; repeat the command when a selected node of its subnet is up",
            why.as_deref().unwrap_or("all its nodes are down")
        )))
    }

    /// Returns when the condition holds, or after `limit`.
    async fn until(&self, limit: Duration, condition: impl Fn(&View) -> bool) {
        let deadline = Instant::now() + limit;
        while !self.control.with_view(&condition) && Instant::now() < deadline {
            sleep(POLL).await;
        }
    }
}

fn user_name(view: &View, prober: NodeId, user: AddressUser) -> String {
    let is_user = |node: &Node| match user {
        AddressUser::ThisHost => node.id == prober,
        AddressUser::Neighbour(mac) => node.links.macs.contains(&MacAddr(mac.0)),
    };
    match (view.nodes.values().find(|it| is_user(it)), user) {
        (Some(node), _) => format!("node {}", node.name),
        (None, AddressUser::Neighbour(mac)) => format!("another machine ({mac})"),
        (None, AddressUser::ThisHost) => format!("node {prober}"),
    }
}
