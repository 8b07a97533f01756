//! Support for tests that need the kernel: network namespaces that exist for one test case, and links between them.
//!
//! # Modules
//!
//! - `capture` captures and sends frames with a packet socket.
//! - `echo` sends ICMP echo requests.
//! - `suite` lists and runs the cases of a test binary.
//! - `tools` checks for the external programs that tests use. A case that needs a missing program is reported as
//!   ignored.

pub mod capture;
pub mod echo;
pub mod suite;
pub mod tools;

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs, UdpSocket};
use std::num::NonZero;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use libtest_mimic::Arguments;
use netlink_packet_route::address::AddressHeaderFlags;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{getegid, geteuid};
use rtnetlink::{Handle, LinkBridge, LinkUnspec, LinkVeth, RouteMessageBuilder};
use weft_netns::Netns;
use weft_netns::nft::NftSocket;

/// Time limit for every wait: far above the usual time, for machines under load.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Parses the command line of a test binary. By default, `each` test cases run per processor: cases
/// that wait for the kernel or for other processes leave processors idle.
pub fn arguments(each: usize) -> Arguments {
    let mut arguments = Arguments::from_args();
    let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
    arguments.test_threads.get_or_insert(each * processors);
    arguments
}

/// Moves the process into new namespaces, and shields its cases from each other's signals. The process must
/// have a single thread.
pub fn isolate() {
    let (user, group) = (geteuid(), getegid());
    let mut flags = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET;
    if !user.is_root() {
        flags |= CloneFlags::CLONE_NEWUSER;
    }
    unshare(flags).expect("namespaces for the test; may this user make user namespaces?");
    if !user.is_root() {
        std::fs::write("/proc/self/setgroups", "deny").expect("setgroups");
        std::fs::write("/proc/self/uid_map", format!("0 {user} 1")).expect("uid map");
        std::fs::write("/proc/self/gid_map", format!("0 {group} 1")).expect("gid map");
    }
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).expect("private mounts");
    // The end of another case's child would interrupt socket calls that have a time limit (signal(7)).
    let blocked = SigSet::from(Signal::SIGCHLD).thread_block();
    blocked.expect("a signal mask");
}

/// A network namespace that exists for one test case.
pub struct Ns(pub Netns);

/// As [`Ns::new`].
impl Default for Ns {
    fn default() -> Self {
        Self::new()
    }
}

/// All errors panic, which fails the test case.
impl Ns {
    /// Creates an empty namespace with its loopback device up.
    pub fn new() -> Self {
        let ns = Self(Netns::anonymous().expect("a network namespace"));
        // Links get only the addresses that a test assigns, no automatic link-local ones.
        ns.0.set_sysctl("ipv6/conf/default/addr_gen_mode", "1")
            .expect("no link-local addresses");
        ns.link(|handle| async move { set_up(&handle, "lo").await });
        ns
    }

    /// Runs `work` in the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.0.run(work).expect("the namespace entered")
    }

    /// Runs a future in the namespace, in a new runtime.
    pub fn wait_for<F, T>(&self, work: impl FnOnce() -> F + Send) -> T
    where
        F: Future<Output = T>,
        T: Send,
    {
        self.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime.expect("a runtime").block_on(async { work().await })
        })
    }

    /// Opens a UDP socket in the namespace; waits for its address as [`await_free`] does.
    pub fn udp(&self, at: impl ToSocketAddrs + Sync) -> UdpSocket {
        self.run(|| await_free(|| UdpSocket::bind(&at)))
            .expect("a socket")
    }

    /// Runs link commands in the namespace.
    pub fn link<F, T>(&self, work: impl FnOnce(Handle) -> F + Send) -> T
    where
        F: Future<Output = T>,
        T: Send,
    {
        self.wait_for(|| async {
            let (connection, handle, _) = rtnetlink::new_connection().expect("a route socket");
            let driver = tokio::spawn(connection);
            let value = work(handle).await;
            driver.abort();
            value
        })
    }
}

/// Binds a socket, and retries while the address is in use by a socket that was just closed. A
/// child forked by another test case holds a copy of that socket until it calls `exec`.
///
/// # Errors
/// Returns every error except `AddrInUse` at once.
pub fn await_free<T>(bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let start = Instant::now();
    loop {
        match bind() {
            Err(error) if error.kind() == ErrorKind::AddrInUse && start.elapsed() < DEADLINE => {
                std::thread::sleep(Duration::from_millis(1));
            }
            done => return done,
        }
    }
}

/// Waits until the table has no owner. The owner's socket may outlive it: a child forked by another
/// test case holds a copy until it calls `exec`.
pub fn await_release(ns: &Ns, table: &str) {
    let mut socket = NftSocket::open_in(&ns.0).expect("a socket");
    let start = Instant::now();
    while let Some(owner) = socket.table(table).expect("a table").and_then(|t| t.owner) {
        assert!(start.elapsed() < DEADLINE, "{table} belongs to {owner}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Connects two namespaces by a veth pair, up, named `ifname` on both sides, with these addresses.
pub fn join(ifname: &'static str, left: (&Ns, &[&str]), right: (&Ns, &[&str])) {
    let other = right.0.0.as_fd().as_raw_fd();
    left.0.link(|handle| async move {
        let veth = LinkVeth::new(ifname, "moving").build();
        handle
            .link()
            .add(veth)
            .execute()
            .await
            .expect("a veth pair");
        let index = index_of(&handle, "moving").await;
        let moving = LinkUnspec::new_with_ifindex(index)
            .name(ifname)
            .setns_by_fd(other)
            .build();
        handle
            .link()
            .change(moving)
            .execute()
            .await
            .expect("a veth moved");
    });
    for (ns, addresses) in [left, right] {
        let addresses: Vec<IpNet> = addresses.iter().map(|a| a.parse().expect(a)).collect();
        let given = addresses.clone();
        ns.link(move |handle| async move {
            for address in given {
                add_address(&handle, ifname, address).await;
            }
            set_up(&handle, ifname).await;
        });
        ns.run(move || addresses.iter().for_each(|net| await_own_route(net.addr())));
    }
}

/// Waits until the namespace delivers packets for its own address locally: for IPv6, a kernel work
/// queue adds the local route some time after the address (addrconf_dad_start).
fn await_own_route(address: IpAddr) {
    /// `RTF_LOCAL` (linux/ipv6_route.h).
    const LOCAL: u32 = 0x8000_0000;
    let IpAddr::V6(address) = address else {
        return;
    };
    let host = format!("{:032x} 80 ", u128::from(address));
    let is_local = |line: &str| {
        let flags = line.split_whitespace().nth(8);
        let flags = flags.and_then(|flags| u32::from_str_radix(flags, 16).ok());
        line.starts_with(&host) && flags.is_some_and(|flags| flags & LOCAL != 0)
    };
    let start = Instant::now();
    loop {
        let routes = std::fs::read_to_string("/proc/thread-self/net/ipv6_route");
        let routes = routes.expect("the routes");
        if routes.lines().any(is_local) {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "no {address} in {routes}");
        std::thread::yield_now();
    }
}

/// Turns a namespace into a switch: adds a bridge with these links as ports.
pub fn switch(ns: &Ns, ports: &'static [&'static str]) {
    ns.link(move |handle| async move {
        let bridge = LinkBridge::new("br0").up().build();
        handle.link().add(bridge).execute().await.expect("a bridge");
        let bridge = index_of(&handle, "br0").await;
        for port in ports {
            let port = LinkUnspec::new_with_name(*port).controller(bridge).build();
            handle.link().change(port).execute().await.expect("a port");
        }
    });
}

/// Adds a route to the namespace.
pub fn route(ns: &Ns, to: (Ipv4Addr, u8), via: Ipv4Addr) {
    ns.link(move |handle| async move {
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(to.0, to.1)
            .gateway(via)
            .build();
        handle.route().add(route).execute().await.expect("a route");
    });
}

/// Sets a link up.
pub async fn set_up(handle: &Handle, ifname: &str) {
    let up = LinkUnspec::new_with_name(ifname).up().build();
    handle.link().change(up).execute().await.expect("a link up");
}

/// Adds an address to a link, without duplicate address detection, which would take seconds.
pub async fn add_address(handle: &Handle, ifname: &str, address: IpNet) {
    let index = index_of(handle, ifname).await;
    let mut request = handle
        .address()
        .add_ip(index, address.addr(), address.prefix_len());
    request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
    request.execute().await.expect("an address");
}

/// Returns the index of a link.
pub async fn index_of(handle: &Handle, ifname: &str) -> u32 {
    let mut found = Box::pin(handle.link().dump().match_name(ifname.to_owned()).execute());
    found
        .try_next()
        .await
        .expect("a link")
        .expect("a link")
        .header
        .index
}

/// Parses an address.
pub fn ip(text: &str) -> IpAddr {
    text.parse().expect(text)
}
