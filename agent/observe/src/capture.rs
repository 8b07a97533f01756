//! Captures packets inside containers, where encrypted networks are in clear.
//!
//! On each node a child process reads the packets, since the agent does no work per packet. The requesting agent
//! fetches batches at a limited rate; the kernel drops and counts the excess.

mod child;
mod filter;
pub mod pcapng;
mod process;
pub mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::{Instant, sleep};
use weft_api::lookup;
use weft_api::types::{ApiError, CaptureItem, CaptureProtocol, CaptureRequest, ErrorCode, Warning};
use weft_model::{Endpoint, NodeId, View};

pub use self::child::run;
use self::child::{CaptureSource, CaptureStart, PacketBatch};
use self::process::CaptureOrder;
pub(crate) use self::process::{CaptureProcess, CaptureStep};
use crate::peer::Peer;
use crate::{CAPTURES, Observer, Scope, containers};

const DEFAULT_DURATION: Duration = Duration::from_secs(600);
/// Encoded bytes per second from all other nodes. They share links and connections with the control plane.
const REMOTE_RATE: f64 = 4e6;
/// Encoded bytes per second from this node.
const LOCAL_RATE: f64 = 32e6;
const START_TIMEOUT: Duration = Duration::from_secs(5);
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Containers of one capture on one node. Each has a socket with a buffer.
const SOURCES_MAX: usize = 256;

impl Observer {
    /// Captures packets while the stream exists.
    ///
    /// # Errors
    /// If the request is invalid, or no node can capture.
    pub async fn capture(
        &self,
        request: CaptureRequest,
    ) -> Result<BoxStream<'static, CaptureItem>, ApiError> {
        let duration = check(&request)?;
        let permit = self.state.relays.clone().try_acquire_owned();
        let permit = permit.map_err(|_| ApiError::new(ErrorCode::Exhausted, too_many()))?;
        let scope = &self.scope().await?;
        let (rows, is_network) = select(&scope.view, &request)?;
        let (sources, mut warnings) = sources(scope, &rows, is_network);
        let end = Instant::now() + duration;
        let starting = sources.into_iter().map(|(node, sources)| {
            let names: Vec<_> = sources.iter().map(|it| it.name.clone()).collect();
            let order = CaptureStep::Capture(CaptureOrder {
                request: request.clone(),
                duration,
                sources,
            });
            let mut peer = Peer::new(self, scope, node);
            async move {
                (
                    peer.ask::<CaptureStart>(&order, START_TIMEOUT).await,
                    peer,
                    names,
                )
            }
        });
        let (mut interfaces, mut streams, mut addresses) =
            (BTreeMap::new(), Vec::new(), Vec::new());
        for (started, peer, names) in join_all(starting).await {
            match started {
                Ok(start) => {
                    addresses.extend(start.addresses);
                    warnings.extend(start.warnings.into_iter().map(|text| peer.warning(text)));
                    interfaces.insert(peer.name.clone(), names);
                    streams.push(batches(peer));
                }
                Err(warning) => warnings.push(warning),
            }
        }
        if streams.is_empty() {
            let reasons: Vec<_> = warnings.iter().map(ToString::to_string).collect();
            return Err(ApiError::new(
                ErrorCode::Conflict,
                format!("cannot capture: {}", reasons.join("; ")),
            ));
        }
        let started = CaptureItem::Started {
            interfaces,
            names: names(&scope.view, &rows, addresses),
        };
        let first = [started]
            .into_iter()
            .chain(warnings.into_iter().map(CaptureItem::Warning));
        let paced = stream::select_all(streams).then(|(item, cost)| async move {
            sleep(cost).await;
            item
        });
        let last = stream::once(async move {
            drop(permit);
            CaptureItem::Ended {
                expired: Instant::now() >= end,
            }
        });
        Ok(stream::iter(first).chain(paced).chain(last).boxed())
    }
}

fn too_many() -> String {
    format!("{CAPTURES} captures are running; end one of them")
}

/// Returns the duration.
fn check(request: &CaptureRequest) -> Result<Duration, ApiError> {
    if request.snaplen == Some(0) {
        return Err(ApiError::invalid(
            "snaplen 0 keeps nothing; leave it out for whole packets",
        ));
    }
    if let (Some(port), Some(CaptureProtocol::Icmp)) = (request.port, request.protocol) {
        return Err(ApiError::invalid(format!(
            "port {port} needs protocol tcp or udp; icmp has no ports"
        )));
    }
    request
        .duration_ms
        .map_or(Ok(DEFAULT_DURATION), |ms| crate::duration("duration", ms))
}

/// Returns the endpoints, and whether only their own interfaces are meant.
fn select<'a>(
    view: &'a View,
    request: &CaptureRequest,
) -> Result<(Vec<&'a Arc<Endpoint>>, bool), ApiError> {
    let network = |name: &str| -> Result<_, ApiError> {
        let id = lookup::network(view, name)?.id;
        Ok((
            view.endpoints
                .values()
                .filter(|row| row.network == id)
                .collect(),
            true,
        ))
    };
    let (name, (mut rows, is_network)) =
        match (&request.endpoint, &request.service, &request.network) {
            (Some(name), None, None) => match containers::find(view, name) {
                Err(error) if error.code == ErrorCode::NotFound => {
                    (name, network(name).or(Err(error))?)
                }
                found => (name, (found?, false)),
            },
            (None, Some(name), None) => (
                name,
                (
                    lookup::members(view, lookup::service(view, name)?.id).collect(),
                    false,
                ),
            ),
            (None, None, Some(name)) => (name, network(name)?),
            _ => {
                return Err(ApiError::invalid(
                    "give exactly one of endpoint, service and network",
                ));
            }
        };
    let mut seen = BTreeSet::new();
    rows.retain(|row| {
        containers::is_container(row) && (is_network || seen.insert(containers::key(row)))
    });
    if rows.is_empty() {
        return Err(ApiError::new(
            ErrorCode::Conflict,
            format!("{name} has no running container"),
        ));
    }
    Ok((rows, is_network))
}

fn sources(
    scope: &Scope,
    rows: &[&Arc<Endpoint>],
    is_network: bool,
) -> (BTreeMap<NodeId, Vec<CaptureSource>>, Vec<Warning>) {
    let mut sources: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for row in rows.iter().filter(|row| scope.includes(row.node)) {
        sources.entry(row.node).or_default().push(CaptureSource {
            endpoint: row.id,
            name: row.display_name().to_owned(),
            address: if is_network {
                row.addresses().next()
            } else {
                None
            },
        });
    }
    let is_partial = !rows.iter().all(|row| scope.includes(row.node));
    (
        sources,
        Vec::from_iter(is_partial.then(|| Warning::new(None, scope.restriction()))),
    )
}

/// Returns the names of nodes, and of the addresses on the networks of some containers.
fn names(
    view: &View,
    rows: &[&Arc<Endpoint>],
    mut reported: Vec<(IpAddr, String)>,
) -> BTreeMap<IpAddr, String> {
    let keys: BTreeSet<_> = rows.iter().map(|row| containers::key(row)).collect();
    let own = view
        .endpoints
        .values()
        .filter(|row| keys.contains(&containers::key(row)));
    let networks: BTreeSet<_> = own.map(|row| row.network).collect();
    let mut names: BTreeMap<_, _> = view
        .nodes
        .values()
        .map(|row| (row.addr.ip(), row.name.clone()))
        .collect();
    // Containers of different hosts may have the same gateway address.
    reported.sort();
    names.extend(
        reported
            .chunk_by(|a, b| a.0 == b.0)
            .filter(|owners| owners.len() == 1)
            .flatten()
            .cloned(),
    );
    for row in view
        .endpoints
        .values()
        .filter(|row| networks.contains(&row.network))
    {
        names.extend(
            row.addresses()
                .map(|ip| (ip, row.display_name().to_owned())),
        );
    }
    names
}

/// Streams a node's batches with their shares of the rate.
fn batches(peer: Peer) -> BoxStream<'static, (CaptureItem, Duration)> {
    let items = stream::unfold(Some(peer), |peer| async {
        let mut peer = peer?;
        Some(match peer.ask(&CaptureStep::Packets, BATCH_TIMEOUT).await {
            Ok(PacketBatch {
                packets,
                dropped,
                is_last,
            }) => {
                let rate = if peer.is_local {
                    LOCAL_RATE
                } else {
                    REMOTE_RATE
                };
                let cost = Duration::from_secs_f64(packets.get().len() as f64 / rate);
                let item = CaptureItem::Packets {
                    node: peer.name.clone(),
                    packets,
                    dropped,
                };
                ((item, cost), (!is_last).then_some(peer))
            }
            Err(warning) => ((CaptureItem::Warning(warning), Duration::ZERO), None),
        })
    });
    items.boxed()
}
