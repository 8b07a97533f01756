//! What the CNI and netavark plugins share: they attach and detach containers through the agent.

pub(crate) mod links;
pub mod records;

use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{
    ApiError, AttachRequest, Cause, EndpointsQuery, ErrorCode, RuntimeContainer,
};
use weft_model::{CONTAINER, HostPort, LABEL_HOST_PORTS, Labels, POD_NAMESPACE, Protocol};
use weft_plugins::{Container, ContainerInterface, Link, MAX_INPUT, PortRange};

use self::links::Links;
use self::records::Records;

/// Time to wait for the agent and a leader, as at boot or during an upgrade.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// Time after which a plugin removes an interface itself.
const CUT_AFTER: Duration = Duration::from_millis(500);
/// Time to wait for the agent if a plugin can do without it.
pub(crate) const AGENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads standard input, as far as needed to notice that it is too large.
pub(crate) fn input() -> io::Result<Vec<u8>> {
    let mut input = Vec::new();
    io::stdin()
        .take(MAX_INPUT as u64 + 1)
        .read_to_end(&mut input)?;
    Ok(input)
}

/// Attaches a container. Returns its new interface, and its gateway interface if it has one.
pub async fn attach(
    client: &Client,
    interface: &ContainerInterface,
    netns: &Path,
    container: Container,
) -> Result<(Link, Option<Link>), CliError> {
    let request = request(interface, netns, container).map_err(ApiError::invalid)?;
    let open = Links::begin_to_open(netns);
    let endpoint = patiently(async || client.attach(&request).await).await?;
    let links = open().and_then(|mut links| links.describe(&endpoint.ifname));
    if links.is_err() {
        // The runtime may give up without another call.
        let _ = remove(client, &endpoint.id).await;
    }
    links.map_err(CliError::Failed)
}

/// Repeats a request for some seconds while the agent or its cluster is unavailable.
pub(crate) async fn patiently<T>(
    request: impl AsyncFn() -> Result<T, CliError>,
) -> Result<T, CliError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match request().await {
            Err(error) if is_temporary(&error) && Instant::now() < deadline => sleep(PAUSE).await,
            result => return result,
        }
    }
}

/// Whether a request may succeed soon, without an operator.
pub(crate) fn is_temporary(error: &CliError) -> bool {
    match error {
        CliError::Api(error) => {
            matches!(error.code, ErrorCode::NoLeader | ErrorCode::TimedOut)
                || error.cause == Cause::Busy
        }
        other => matches!(other, CliError::Unreachable { .. }),
    }
}

/// Returns the id of an interface's endpoint; `None` if it is not attached.
pub async fn find(
    client: &Client,
    interface: &ContainerInterface,
) -> Result<Option<String>, CliError> {
    if let Some(record) = Records::of(client.socket()).find(interface) {
        return Ok(Some(record.endpoint));
    }
    let query = EndpointsQuery {
        node: Some("self".to_owned()),
        label: Some(format!("{CONTAINER}={}", interface.container)),
    };
    let mut found = client.endpoints_with(&query).await?.into_iter();
    let Some(endpoint) = found.find(|endpoint| endpoint.ifname == interface.ifname) else {
        return Ok(None);
    };
    let network = client.network(&interface.network).await?;
    Ok((endpoint.network_id == network.id).then_some(endpoint.id))
}

/// Detaches a container's interface; succeeds if it is not attached. Without the agent or a leader, it removes the
/// interface itself and leaves the rest to the agent: a failure would keep the runtime from stopping the container.
pub async fn detach(client: &Client, interface: &ContainerInterface) -> Result<(), CliError> {
    let mut removal = pin!(async {
        match find(client, interface).await? {
            Some(endpoint) => remove(client, &endpoint).await,
            None => Ok(()),
        }
    });
    let is_slow = timeout(CUT_AFTER, &mut removal).await.is_err();
    let records = Records::of(client.socket());
    if let Some(record) = records.find(interface) {
        // First, so that the agent does not repair the interface.
        records.mark_detached(&record)?;
        if !record.netns.is_gone()
            && let Err(why) = Links::open(&record.netns.path).and_then(|mut links| links.cut(&record.endpoint))
            // The container may have ended meanwhile.
            && !record.netns.is_gone()
        {
            return Err(CliError::Failed(why));
        }
    }
    if is_slow {
        // The container may start on another host next, and needs its name and address there.
        let _ = timeout(AGENT_TIMEOUT, removal).await;
    }
    Ok(())
}

/// Removes an endpoint without draining it. Another request may have removed it already.
pub async fn remove(client: &Client, endpoint: &str) -> Result<(), CliError> {
    match client.detach(endpoint, true).await {
        Err(CliError::Api(error)) if error.code == ErrorCode::NotFound => Ok(()),
        result => result.map(drop),
    }
}

fn request(
    interface: &ContainerInterface,
    netns: &Path,
    container: Container,
) -> Result<AttachRequest, String> {
    let mut labels = Labels::new();
    labels.extend(container.namespace.map(|it| (POD_NAMESPACE.to_owned(), it)));
    if !container.ports.is_empty() {
        let ports = HostPort::label(container.ports.into_iter().map(host_port).collect())?;
        labels.insert(LABEL_HOST_PORTS.to_owned(), ports);
    }
    Ok(AttachRequest {
        netns: Some(netns.to_owned()),
        ifname: Some(interface.ifname.clone()),
        ip: container.ip,
        ip6: container.ip6,
        mac: container.mac.map(|mac| mac.parse()).transpose()?,
        service: container.service,
        labels,
        container: Some(RuntimeContainer {
            id: interface.container.clone(),
            name: container.name,
            aliases: container.aliases,
            reserves_ports: container.reserves_ports,
        }),
        ..AttachRequest::new(&interface.network)
    })
}

fn host_port(range: PortRange) -> HostPort {
    HostPort {
        protocol: if range.is_udp {
            Protocol::Udp
        } else {
            Protocol::Tcp
        },
        ip: range.ip,
        first: range.first,
        last: range.last,
        target: range.target,
    }
}
