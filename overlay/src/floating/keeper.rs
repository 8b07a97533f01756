//! Runs the elections, and keeps the kernel's addresses as they decide.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};
use weft_netns::netlink::NetlinkError;
use weft_netns::rtnl::{Rtnl, RtnlRequest};

use super::election::Election;
use super::link::{AddressSocket, Uplink};
use super::spec::{AddressSpec, AddressState, FloatingSpec, FloatingState};
use crate::host::{self, HostChange, HostError, HostFacts};

/// Interval of reading the host's links without a notification, and after a failure.
const REREAD: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);

/// Takes part in the elections of `spec`, and publishes their results. It adopts the addresses that the kernel has, and
/// leaves them there when it is dropped.
///
/// # Errors
/// If the host's changes cannot be followed. It does not return otherwise.
pub async fn keep(
    mut spec: watch::Receiver<FloatingSpec>,
    state: &watch::Sender<FloatingState>,
) -> Result<(), HostError> {
    let mut monitor = host::monitor()?;
    let mut addresses: BTreeMap<IpAddr, Result<KeptAddress, String>> = BTreeMap::new();
    let mut reread = Instant::now();
    loop {
        if Instant::now() >= reread {
            let wanted = spec.borrow_and_update().clone();
            addresses = reconcile(addresses, wanted, &host::links_and_addresses().await?);
            reread = Instant::now() + REREAD;
        }
        let now = Instant::now();
        for entry in addresses.values_mut() {
            if let Err(error) = entry.as_mut().map_or(Ok(()), |kept| kept.step(now)) {
                *entry = Err(error);
            }
            if entry.is_err() {
                reread = reread.min(now + RETRY);
            }
        }
        state.send_replace(
            addresses
                .iter()
                .map(|(address, it)| (*address, state_of(it)))
                .collect(),
        );

        let kept = || addresses.values().flatten();
        let due = kept()
            .map(|it| it.election.due(&it.spec, now))
            .fold(reread, Instant::min);
        let mut frames: FuturesUnordered<_> = kept().map(|it| it.socket.readable()).collect();
        tokio::select! {
            Ok(()) = spec.changed() => reread = now,
            change = monitor.next() => {
                if change? == HostChange::Any {
                    reread = now;
                }
            }
            Some(()) = frames.next() => {}
            () = sleep_until(due) => {}
        }
    }
}

/// Removes all floating IPs from this host.
///
/// # Errors
/// A description, if one may remain.
pub async fn remove_all() -> Result<(), String> {
    let facts = host::links_and_addresses()
        .await
        .map_err(|error| error.to_string())?;
    facts
        .floating
        .iter()
        .try_for_each(|(address, index)| set_address(*address, *index, false))
}

fn state_of(entry: &Result<KeptAddress, String>) -> AddressState {
    match entry {
        Ok(kept) => kept.election.state(&kept.spec),
        Err(error) => AddressState {
            error: Some(error.clone()),
            ..AddressState::default()
        },
    }
}

/// Continues the elections whose link is unchanged, starts the other ones, and removes the remaining addresses.
fn reconcile(
    mut present: BTreeMap<IpAddr, Result<KeptAddress, String>>,
    wanted: FloatingSpec,
    facts: &HostFacts,
) -> BTreeMap<IpAddr, Result<KeptAddress, String>> {
    let update = |(address, spec)| {
        let former = present.remove(&address).and_then(Result::ok);
        (address, KeptAddress::new(address, spec, former, facts))
    };
    let next: BTreeMap<_, _> = wanted.into_iter().map(update).collect();
    for &(address, index) in &facts.floating {
        let kept = next.get(&address).and_then(|it| it.as_ref().ok());
        if kept.is_none_or(|it| it.socket.uplink.index != index)
            && let Err(error) = set_address(address, index, false)
        {
            warn!(%address, error, "a floating IP remains on this host");
        }
    }
    next
}

/// One address on its link.
struct KeptAddress {
    address: IpAddr,
    spec: AddressSpec,
    socket: AddressSocket,
    election: Election,
    is_in_kernel: bool,
}

impl KeptAddress {
    fn new(
        address: IpAddr,
        spec: AddressSpec,
        former: Option<Self>,
        facts: &HostFacts,
    ) -> Result<Self, String> {
        if facts.is_local(address) {
            return Err("another program has put the address on this host".to_owned());
        }
        let uplink = Uplink::of(facts, address)?;
        let is_in_kernel = facts.floating.contains(&(address, uplink.index));
        let (socket, election) = match former.filter(|it| it.socket.uplink == uplink) {
            Some(former) => (former.socket, former.election),
            None => (
                AddressSocket::open(address, uplink)?,
                Election::new(is_in_kernel, Instant::now()),
            ),
        };
        Ok(Self {
            address,
            spec,
            socket,
            election,
            is_in_kernel,
        })
    }

    /// Handles the received frames, changes the kernel, and only then sends the frames that are due.
    fn step(&mut self, now: Instant) -> Result<(), String> {
        for (from, message) in self.socket.receive() {
            self.election.hear(&self.spec, from, message, now);
        }
        let frames = self.election.tick(&self.spec, now);
        if self.election.holds() != self.is_in_kernel {
            set_address(
                self.address,
                self.socket.uplink.index,
                self.election.holds(),
            )?;
            self.is_in_kernel = self.election.holds();
        }
        frames.into_iter().for_each(|frame| self.socket.send(frame));
        Ok(())
    }
}

fn set_address(address: IpAddr, index: u32, is_held: bool) -> Result<(), String> {
    let (request, verb) = if is_held {
        (RtnlRequest::add_floating(index, address), "add")
    } else {
        (RtnlRequest::remove_address(index, address.into()), "remove")
    };
    let change = || -> Result<(), NetlinkError> { Rtnl::here()?.change(&request) };
    change().map_err(|error| format!("cannot {verb} the address: {error}"))?;
    info!(%address, is_held, "changed a floating IP of this host");
    Ok(())
}
