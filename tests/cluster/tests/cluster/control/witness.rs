//! Containers that must survive a fault with their process, interface, address and name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{eventually, kernel};
use weft_lab::PingSpec;

/// A container with one endpoint, and its state at the start.
#[derive(Debug)]
pub(super) struct Witness {
    host: usize,
    /// `name.network`.
    endpoint: String,
    pub(super) address: IpAddr,
    /// Path of its namespace. After `weft run`, it exists only while the command runs.
    netns: String,
    /// Index of its interface, which changes if the interface is created again.
    ifindex: u64,
}

impl Witness {
    /// Starts a container with `weft run` and these further flags.
    pub(super) fn run(
        cluster: &Cluster,
        host: usize,
        network: &str,
        name: &str,
        flags: &str,
    ) -> Result<Self> {
        let file = format!("/run/witness-{name}.pid");
        let run = format!(
            "weft run --network {network} --name {name} {flags} --detach -- \
             sh -c 'echo $$ >{file}; exec sleep infinity'"
        );
        cluster.sh(host, &["sh", "-c", &run])?;
        let pid: u32 = eventually("the command runs", || {
            let pid = std::fs::read_to_string(cluster.file(host, &file)?)?;
            Ok(pid.trim().parse()?)
        })?;
        Self::observe(cluster, host, network, name, format!("/proc/{pid}/ns/net"))
    }

    /// Attaches a new namespace with `weft attach`.
    pub(super) fn attach(
        cluster: &Cluster,
        host: usize,
        network: &str,
        name: &str,
    ) -> Result<Self> {
        cluster.sh(host, &["ip", "netns", "add", name])?;
        let netns = format!("/run/netns/{name}");
        cluster.weft(
            host,
            &format!("attach {network} --netns {netns} --name {name}"),
        )?;
        Self::observe(cluster, host, network, name, netns)
    }

    fn observe(
        cluster: &Cluster,
        host: usize,
        network: &str,
        name: &str,
        netns: String,
    ) -> Result<Self> {
        let (ifindex, address) = interface(cluster, host, &netns)?;
        Ok(Self {
            host,
            endpoint: format!("{name}.{network}"),
            address,
            netns,
            ifindex,
        })
    }

    /// Waits until `manager` lists the endpoint with its address. Fails if the container has changed.
    pub(super) fn check(&self, cluster: &Cluster, manager: usize) -> Result<()> {
        let listed = eventually(&format!("h{manager} lists {}", self.endpoint), || {
            let listed: IpAddr = cluster.address(manager, &self.endpoint)?.parse()?;
            ensure!(
                listed == self.address,
                "{listed} instead of {}",
                self.address
            );
            Ok(())
        });
        self.check_kernel(cluster).and(listed)
    }

    /// Fails if the container has lost its process, its interface or its address.
    pub(super) fn check_kernel(&self, cluster: &Cluster) -> Result<()> {
        let found = interface(cluster, self.host, &self.netns)
            .with_context(|| format!("the process or the interface is lost: {self:?}"))?;
        ensure!(
            found == (self.ifindex, self.address),
            "{self:?} has {found:?}"
        );
        Ok(())
    }

    /// Waits until a name has exactly this address in the container.
    pub(super) fn resolves(&self, cluster: &Cluster, name: &str, address: IpAddr) -> Result<()> {
        eventually(&format!("{} resolves {name}", self.endpoint), || {
            let host = cluster.host(self.host)?;
            let found = host.look_up(&self.endpoint, &[name.to_owned()])?;
            ensure!(found == [BTreeSet::from([address])], "{found:?}");
            Ok(())
        })
    }

    /// Waits until the container resolves the name of another one and reaches it.
    pub(super) fn reaches(&self, cluster: &Cluster, other: &Self) -> Result<()> {
        self.resolves(cluster, &other.endpoint, other.address)?;
        eventually(
            &format!("{} reaches {}", self.endpoint, other.endpoint),
            || {
                let ping = PingSpec::once(other.address);
                let report = cluster.host(self.host)?.ping(Some(&self.endpoint), &ping)?;
                ensure!(report.lost == 0, "{report:?}");
                Ok(())
            },
        )
    }
}

/// Returns the index and the address of `eth0` in a namespace.
fn interface(cluster: &Cluster, host: usize, netns: &str) -> Result<(u64, IpAddr)> {
    let enter = format!("--net={netns}");
    let show = [
        "nsenter", &enter, "ip", "-j", "-4", "address", "show", "eth0",
    ];
    let link: Value = kernel::ip(cluster, host, None, &show)?[0].take();
    let address = link["addr_info"][0]["local"].as_str();
    let found = link["ifindex"].as_u64().zip(address);
    let (ifindex, address) = found.with_context(|| format!("no address: {link}"))?;
    Ok((ifindex, address.parse()?))
}
