//! Forwards queries to the host's DNS servers from the host's network namespace, or to a container's other DNS
//! server from the container's.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket as StdUdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::net::if_::if_nametoindex;
use ring::rand::{SecureRandom, SystemRandom};
use socket2::Type;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;
use tracing::debug;
use weft_base::mutex;
use weft_lb::dns::{
    DnsTransport, Exchange, ExchangeStep, ForwardedQuery, NameServer, OWN_ADDRESS, PORT,
    ResolvConf, RetryPolicy, UDP_MAX,
};

use super::counts::{DnsCounters, add};
use super::other_server::OtherServer;

/// Minimum interval between checks of the file for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of the file, which normally has a few lines.
const FILE_MAX: u64 = 64 << 10;
/// Maximum wait for one server. Clients wait for five seconds by default (`RES_TIMEOUT`, resolv.conf(5)),
/// enough to try another server.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// How often the list of servers is tried.
const ATTEMPTS: u32 = 2;
/// Time limit for a query. Clients have given up by then.
const LIMIT: Duration = Duration::from_secs(10);
/// How long names that could belong to containers are not forwarded after no server has responded.
const SILENCE: Duration = Duration::from_secs(5);
/// For the container's other server, which has timeouts and retries of its own. Equal to the clients' timeout.
const CONTAINER_POLICY: RetryPolicy = RetryPolicy {
    timeout: Duration::from_secs(5),
    attempts: 1,
    limit: Duration::from_secs(5),
    tcp_only: false,
};
/// Packets that are read from a server for one response.
const STRAYS_MAX: usize = 32;

/// The host's DNS servers.
#[derive(Debug)]
pub(super) struct Upstreams {
    inner: Mutex<ResolverState>,
    started: Instant,
    random: SystemRandom,
}

#[derive(Debug, Default)]
struct ResolverState {
    path: PathBuf,
    looked_at: Option<Instant>,
    /// Identifies a version of the file: device, inode, size and modification time.
    stamp: Option<(u64, u64, u64, i64, i64)>,
    conf: ResolvConf,
    error: Option<String>,
    /// Since when no server has responded.
    silent_since: Option<Instant>,
}

impl Upstreams {
    pub(super) fn new() -> Self {
        Self {
            inner: Mutex::default(),
            started: Instant::now(),
            random: SystemRandom::new(),
        }
    }

    /// Sets the file that lists the servers.
    pub(super) fn read_from(&self, path: &Path) {
        let mut inner = self.inner();
        if inner.path != path {
            *inner = ResolverState {
                path: path.to_owned(),
                ..ResolverState::default()
            };
        }
        inner.look();
    }

    /// Returns the servers, and why there are none, if so.
    pub(super) fn known(&self) -> (Vec<SocketAddr>, Option<String>) {
        let mut inner = self.inner();
        inner.look();
        let servers = inner.servers();
        let refused = inner.conf.refused.first();
        let why = || match refused {
            Some(address) => format!(
                "{} names {address}, which is weft's DNS address in containers; it is ignored",
                inner.path.display()
            ),
            None => format!("{} lists no name servers", inner.path.display()),
        };
        let error = servers
            .is_empty()
            .then(|| inner.error.clone().unwrap_or_else(why));
        (servers, error)
    }

    /// Forwards a query to the host's servers and returns the response for the client.
    pub(super) async fn ask(&self, query: ForwardedQuery, counter: &DnsCounters) -> Vec<u8> {
        let (servers, policy, search) = {
            let mut inner = self.inner();
            inner.look();
            if query.is_ambiguous() && inner.is_silent() {
                add(&counter.failed);
                return query.failure();
            }
            (inner.servers(), inner.policy(), inner.conf.search.clone())
        };
        let exchange = Exchange::new(query, servers, &search, policy, self.now());
        let (answer, responds) = self.perform(exchange, &QueryOrigin::Host, counter).await;
        self.inner().silent_since = (!responds).then(Instant::now);
        answer
    }

    /// Forwards a query to the other server of a container and returns the response for the client.
    pub(super) async fn ask_other(
        &self,
        query: ForwardedQuery,
        other: &OtherServer,
        counter: &DnsCounters,
    ) -> Vec<u8> {
        let server = SocketAddr::from((OWN_ADDRESS, PORT));
        let id = self.id();
        let _sent = other.sending(&query, id);
        let exchange = Exchange::new(query, vec![server], &[], CONTAINER_POLICY, self.now());
        let origin = QueryOrigin::Container(other, id);
        self.perform(exchange, &origin, counter).await.0
    }

    /// Returns the response for the client, and whether any server has responded.
    async fn perform(
        &self,
        mut exchange: Exchange,
        origin: &QueryOrigin<'_>,
        counter: &DnsCounters,
    ) -> (Vec<u8>, bool) {
        let id = || match origin {
            QueryOrigin::Host => self.id(),
            QueryOrigin::Container(_, id) => *id,
        };
        let mut step = exchange.next(id(), self.now());
        let mut responds = false;
        loop {
            step = match step {
                ExchangeStep::Answer(answer) => {
                    add(&counter.forwarded);
                    return (answer, true);
                }
                ExchangeStep::Fail(answer) => {
                    add(&counter.failed);
                    return (answer, responds);
                }
                ExchangeStep::Ask {
                    upstream,
                    transport,
                    until,
                } => {
                    let patience = until.saturating_sub(self.now());
                    let asked = async {
                        match transport {
                            DnsTransport::Udp => {
                                let socket = origin.datagrams(upstream).await?;
                                self.by_udp(&mut exchange, &socket, id(), counter).await
                            }
                            DnsTransport::Tcp => {
                                let stream = origin.stream(upstream).await?;
                                self.by_tcp(&mut exchange, stream, id()).await
                            }
                        }
                    };
                    match timeout(patience, asked).await {
                        Ok(Ok(step)) => {
                            responds = true;
                            step
                        }
                        Ok(Err(error)) => {
                            debug!(%upstream, %error, "a name server does not respond");
                            exchange.next(id(), self.now())
                        }
                        Err(_) => exchange.next(id(), self.now()),
                    }
                }
            };
        }
    }

    async fn by_udp(
        &self,
        exchange: &mut Exchange,
        socket: &UdpSocket,
        next_id: u16,
        counter: &DnsCounters,
    ) -> io::Result<ExchangeStep> {
        socket.send(exchange.packet()).await?;
        let mut buffer = vec![0; usize::from(UDP_MAX)];
        for _ in 0..STRAYS_MAX {
            let length = socket.recv(&mut buffer).await?;
            let message = buffer.get(..length).unwrap_or_default();
            if let Some(step) = exchange.take(message, next_id, self.now()) {
                return Ok(step);
            }
            add(&counter.strays);
        }
        Err(io::Error::other("unexpected response"))
    }

    async fn by_tcp(
        &self,
        exchange: &mut Exchange,
        mut stream: TcpStream,
        next_id: u16,
    ) -> io::Result<ExchangeStep> {
        write(&mut stream, exchange.packet()).await?;
        let length = stream.read_u16().await?;
        let mut message = vec![0; usize::from(length)];
        stream.read_exact(&mut message).await?;
        let step = exchange.take(&message, next_id, self.now());
        step.ok_or_else(|| io::Error::other("unexpected response"))
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn id(&self) -> u16 {
        let mut bytes = [0; 2];
        // If this fails, the random port still protects against forged responses.
        let _ = self.random.fill(&mut bytes);
        u16::from_be_bytes(bytes)
    }

    fn inner(&self) -> MutexGuard<'_, ResolverState> {
        // Every change leaves the state consistent, so a poisoned lock is usable.
        mutex::lock(&self.inner)
    }
}

/// Network namespace from which a query is sent.
enum QueryOrigin<'a> {
    Host,
    /// With the message id of all queries.
    Container(&'a OtherServer, u16),
}

impl QueryOrigin<'_> {
    /// Opens a connected socket for one query. Its random source port makes forged responses harder.
    async fn datagrams(&self, upstream: SocketAddr) -> io::Result<UdpSocket> {
        let any = match upstream {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let socket = match self {
            Self::Host => UdpSocket::bind(SocketAddr::new(any, 0)).await?,
            Self::Container(other, _) => {
                UdpSocket::from_std(StdUdpSocket::from(other.socket(Type::DGRAM)?))?
            }
        };
        socket.connect(upstream).await?;
        Ok(socket)
    }

    async fn stream(&self, upstream: SocketAddr) -> io::Result<TcpStream> {
        match self {
            Self::Host => TcpStream::connect(upstream).await,
            Self::Container(other, _) => {
                let socket = other.socket(Type::STREAM)?;
                TcpSocket::from_std_stream(socket.into())
                    .connect(upstream)
                    .await
            }
        }
    }
}

/// Writes a DNS message to a TCP stream.
pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend_from_slice(message);
    stream.write_all(&framed).await
}

impl ResolverState {
    /// Reads the file again if it has changed.
    fn look(&mut self) {
        let now = Instant::now();
        if self
            .looked_at
            .is_some_and(|at| now.duration_since(at) < CHECK_INTERVAL)
        {
            return;
        }
        self.looked_at = Some(now);
        let found = fs::metadata(&self.path);
        let stamp = found.as_ref().ok().map(|found| {
            let changed = (found.ctime(), found.ctime_nsec());
            (found.dev(), found.ino(), found.len(), changed.0, changed.1)
        });
        if stamp.is_some() && stamp == self.stamp {
            return;
        }
        self.stamp = stamp;
        let text = match found {
            Ok(found) if found.len() > FILE_MAX => Err(io::Error::other("the file is too large")),
            // Without the file, resolvers use their defaults.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            _ => fs::read(&self.path),
        };
        match text {
            Ok(text) => {
                self.conf = ResolvConf::parse(&text);
                self.error = None;
            }
            Err(error) => {
                // The known servers stay, and the next check reads the file again.
                self.stamp = None;
                self.error = Some(format!("cannot read {}: {error}", self.path.display()));
            }
        }
    }

    fn is_silent(&self) -> bool {
        self.silent_since
            .is_some_and(|since| since.elapsed() < SILENCE)
    }

    fn servers(&self) -> Vec<SocketAddr> {
        self.conf
            .name_servers
            .iter()
            .filter_map(socket_address)
            .collect()
    }

    fn policy(&self) -> RetryPolicy {
        let said = self.conf.timeout.unwrap_or(TIMEOUT_MAX);
        RetryPolicy {
            timeout: said.min(TIMEOUT_MAX),
            attempts: self.conf.attempts.unwrap_or(ATTEMPTS),
            limit: LIMIT,
            tcp_only: self.conf.tcp_only,
        }
    }
}

/// Returns the address of a server; `None` if its interface does not exist.
fn socket_address(server: &NameServer) -> Option<SocketAddr> {
    match (server.address, &server.interface) {
        (IpAddr::V6(address), Some(interface)) => {
            let index = interface.parse().ok();
            let scope = index.or_else(|| if_nametoindex(interface.as_str()).ok())?;
            Some(SocketAddrV6::new(address, PORT, 0, scope).into())
        }
        (address, _) => Some(SocketAddr::new(address, PORT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_read_keeps_the_servers() {
        let known = || ResolvConf::parse(b"nameserver 192.0.2.53");
        let mut state = ResolverState {
            // A directory exists, but has no text.
            path: "/".into(),
            conf: known(),
            ..ResolverState::default()
        };
        state.look();
        assert!(state.error.is_some());
        assert_eq!(state.conf, known());
    }
}
