//! Compares a host's kernel state with the cluster's lists, as sorted lines. iproute2 reads the
//! kernel, and the expected lines are derived here from the lists alone, without weft's own code.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use weft_api::types::{Endpoint, Kind, Network, Node};
use weft_model::FastPathMode;

use crate::cluster::Cluster;

/// Reads a host's complete state in one run: one line per namespace and table. The arguments are
/// the paths of container namespaces.
const READ: &str = r#"
set -e
say() {
    what=$1; where=$2; shift 2
    out=$("$@") || { echo "$what of $where: $*" >&2; exit 1; }
    printf '%s\t%s\t%s\n' "$what" "$where" "$out"
}
say host . ip -j -d address
for file in /run/weft/netns/*; do
    [ -e "$file" ] || continue
    say links "${file##*/}" nsenter --net="$file" ip -j -d address
    say fdb "${file##*/}" nsenter --net="$file" bridge -j fdb
    say neighbours "${file##*/}" nsenter --net="$file" ip -j neigh show nud all
done
for file in /run/netns/* "$@"; do
    [ -e "$file" ] || continue
    say container "$file" nsenter --net="$file" ip -j -d address
done
for path in "$@"; do
    say inode "$path" stat -L -c %i "$path"
done
for dir in /run/weft/containers/*/; do
    [ -e "$dir" ] || continue
    say directory "$dir" true
done
"#;

/// Driver with routed endpoints: each shares its link with the host only.
const ROUTED: &str = "host-gw";

/// Number of characters of an endpoint ID in its bridge port's name.
const PORT_ID: usize = 13;
/// VXLAN UDP ports: unencrypted networks, then encrypted ones.
const PORTS: [u16; 2] = [4789, 4790];
/// MAC address of the FDB entries that list the VTEPs for broadcast and multicast.
const EVERYBODY: &str = "00:00:00:00:00:00";

/// The cluster's lists of nodes, networks and endpoints.
struct Lists {
    nodes: Vec<Node>,
    networks: Vec<Network>,
    endpoints: Vec<Endpoint>,
}

/// Fails unless a host's kernel state matches its agent's lists exactly: sandboxes and their contents,
/// interfaces in containers, weft's interfaces in the host namespace, and one directory per container.
pub fn check(cluster: &Cluster, host: usize) -> Result<()> {
    let api = cluster.api(host)?;
    let lists = Lists {
        nodes: api.nodes()?,
        networks: api.networks()?,
        endpoints: api.endpoints()?,
    };
    let here = format!("h{host}");
    let paths: BTreeSet<&str> = lists
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.node == here && endpoint.kind != Kind::Host)
        .map(|endpoint| endpoint.netns.as_str())
        .collect();
    let mut argv = vec!["sh", "-c", READ, "sh"];
    argv.extend(paths);
    let read = cluster.run(host, &argv)?;
    ensure!(
        read.status == 0,
        "{here} cannot be read: {}",
        read.stderr.trim()
    );
    let (found, inodes) = found(&read.stdout)?;
    let wanted = wanted(&lists, &here, &inodes, &found)?;
    compare(&here, wanted, found)
}

fn compare(host: &str, mut wanted: Vec<String>, mut found: Vec<String>) -> Result<()> {
    wanted.sort();
    found.sort();
    let count = |lines: &[String]| {
        let mut counts: BTreeMap<String, i64> = BTreeMap::new();
        for line in lines {
            *counts.entry(line.clone()).or_default() += 1;
        }
        counts
    };
    let (want, have) = (count(&wanted), count(&found));
    let number = |of: &BTreeMap<String, i64>, line: &String| of.get(line).copied().unwrap_or(0);
    let differing: Vec<String> = want
        .keys()
        .chain(have.keys())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .filter(|line| number(&want, line) != number(&have, line))
        .map(|line| {
            let (want, have) = (number(&want, line), number(&have, line));
            format!("{want} wanted, {have} found: {line}")
        })
        .collect();
    ensure!(
        differing.is_empty(),
        "{host} differs from the lists:\n  {}",
        differing.join("\n  ")
    );
    Ok(())
}

/// Derives the expected lines from the lists. A namespace under `/run/netns` must contain the
/// attached interfaces and nothing else.
fn wanted(
    lists: &Lists,
    here: &str,
    inodes: &BTreeMap<String, String>,
    found: &[String],
) -> Result<Vec<String>> {
    let mut lines = vec!["host lo".to_owned(), "host eth0".to_owned()];
    let vtep_of = |name: &str| -> Result<String> {
        let node = lists.nodes.iter().find(|node| node.name == name);
        Ok(node
            .with_context(|| format!("no node {name}"))?
            .data_path_addr
            .to_string())
    };
    for network in &lists.networks {
        let members: Vec<&Endpoint> = lists
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.network_id == network.id)
            .collect();
        if members.iter().any(|endpoint| endpoint.node == here) {
            sandbox(network, &members, here, &vtep_of, &mut lines)?;
            if network.settings.encrypted {
                lines.push("host wf-esp".to_owned());
            } else if network.settings.fast_mode() != FastPathMode::Off
                && crate::fast_path::is_possible()?
            {
                let (id, vni) = (&network.id, network.vni.context("no VNI")?);
                lines.push(format!("host wffp{vni}"));
                lines.push(format!("{id} link fast0 veth alias - mtu 1500 up master -"));
            }
        }
    }
    for endpoint in lists
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.node == here)
    {
        let network = lists.networks.iter().find(|n| n.id == endpoint.network_id);
        let network = network.with_context(|| format!("{} is on no network", endpoint.name))?;
        if endpoint.kind == Kind::Host {
            lines.push(format!("host {}", endpoint.ifname));
            continue;
        }
        lines.push(interface(network, endpoint)?);
        if network.driver == ROUTED {
            lines.push("host weft-gw".to_owned());
        }
        if !network.settings.internal {
            lines.push("host weft-gw".to_owned());
            lines.push(format!("container {} link wfgw up", endpoint.netns));
        }
        if matches!(endpoint.kind, Kind::Run { .. }) {
            let inode = inodes.get(&endpoint.netns).context("no inode")?;
            lines.push(format!("directory {inode}"));
        }
    }
    // Every container has its own loopback interface, listed or not.
    lines.extend(found.iter().filter(|line| is_loopback(line)).cloned());
    // A container on several networks has one directory and one gateway interface. The host has one
    // end of each shared interface.
    let once: BTreeSet<String> = lines
        .extract_if(.., |line| {
            line.starts_with("directory ")
                || line.ends_with(" link wfgw up")
                || line == "host weft-gw"
                || line == "host wf-esp"
        })
        .collect();
    lines.extend(once);
    Ok(lines)
}

fn is_loopback(line: &str) -> bool {
    line.starts_with("container ") && line.ends_with(" lo")
}

fn sandbox(
    network: &Network,
    members: &[&Endpoint],
    here: &str,
    vtep_of: &impl Fn(&str) -> Result<String>,
    lines: &mut Vec<String>,
) -> Result<()> {
    let (id, mtu) = (&network.id, network.mtu);
    lines.push(format!("{id} link lo"));
    lines.push(format!(
        "{id} link br0 bridge alias weft:{id} mtu {mtu} up master -"
    ));
    if let Some(vni) = network.vni {
        lines.push(format!(
            "{id} link vxlan0 vxlan alias weft:{id} mtu {mtu} up master br0"
        ));
        let (local, port) = (
            vtep_of(here)?,
            PORTS[usize::from(network.settings.encrypted)],
        );
        lines.push(format!(
            "{id} vxlan0 id {vni} local {local} port {port} learning false proxy true ttl 64"
        ));
        if network.settings.multicast {
            let others = members.iter().filter(|endpoint| endpoint.node != here);
            let ends: Result<BTreeSet<String>> = others.map(|other| vtep_of(&other.node)).collect();
            let copies = { ends?.into_iter() }
                .map(|end| format!("{id} forward {EVERYBODY} to {end} permanent"));
            lines.extend(copies);
        }
    }
    for endpoint in members {
        let mac = endpoint.mac.as_deref().unwrap_or_default();
        if endpoint.node == here {
            let short: String = endpoint.id.chars().take(PORT_ID).collect();
            let port = format!("wf{short}");
            let alias = format!("weft:{}", endpoint.id);
            lines.push(format!(
                "{id} link {port} veth alias {alias} mtu {mtu} up master br0"
            ));
            lines.push(format!("{id} station {mac} behind {port}"));
        } else if network.vni.is_some() {
            let vtep = vtep_of(&endpoint.node)?;
            lines.push(format!("{id} station {mac} behind vxlan0"));
            lines.push(format!("{id} forward {mac} to {vtep} permanent"));
            lines.extend(
                endpoint.addresses().map(|address| {
                    format!("{id} neighbour {address} is {mac} PERMANENT on vxlan0")
                }),
            );
        }
    }
    Ok(())
}

fn interface(network: &Network, endpoint: &Endpoint) -> Result<String> {
    let mut addresses = Vec::new();
    for address in endpoint.addresses() {
        let subnet = (network.subnets.iter())
            .find(|subnet| subnet.cidr.contains(&address))
            .with_context(|| format!("{address} is in no subnet"))?;
        let length = match network.driver == ROUTED {
            true => subnet.cidr.max_prefix_len(),
            false => subnet.cidr.prefix_len(),
        };
        addresses.push(format!("{address}/{length}"));
    }
    Ok(format!(
        "container {} link {} veth alias weft:{} mtu {} up mac {} addresses {}",
        endpoint.netns,
        endpoint.ifname,
        endpoint.id,
        network.mtu,
        endpoint.mac.as_deref().unwrap_or_default(),
        addresses.join(" ")
    ))
}

/// Parses the output of `READ` into lines, plus the inodes of container namespaces by path.
fn found(read: &str) -> Result<(Vec<String>, BTreeMap<String, String>)> {
    let mut lines = Vec::new();
    let mut inodes = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for line in read.lines() {
        let mut fields = line.splitn(3, '\t');
        let (Some(what), Some(place), Some(text)) = (fields.next(), fields.next(), fields.next())
        else {
            bail!("unexpected line: {line}");
        };
        // A path under /run/netns and an endpoint may name the same namespace.
        if !seen.insert((what, place)) {
            continue;
        }
        let text = text.trim();
        match what {
            "inode" => {
                inodes.insert(place.to_owned(), text.to_owned());
                continue;
            }
            "directory" => {
                let inode = place.trim_end_matches('/').rsplit('/').next();
                lines.push(format!("directory {}", inode.unwrap_or_default()));
                continue;
            }
            _ => {}
        }
        let rows: Value = serde_json::from_str(if text.is_empty() { "[]" } else { text })?;
        for row in rows.as_array().into_iter().flatten() {
            lines.extend(tell(what, place, row));
            if what == "links" && row["linkinfo"]["info_kind"] == "vxlan" {
                lines.push(vxlan(place, row));
            }
        }
    }
    Ok((lines, inodes))
}

fn tell(what: &str, place: &str, row: &Value) -> Option<String> {
    match what {
        "host" if row["ifname"] == crate::kernel::PROBE_PORTAL => None,
        "host" => Some(format!("host {}", text(&row["ifname"]))),
        "links" => Some(link(place, row)),
        "container" => Some(container_link(place, row)),
        "neighbours" => Some(format!(
            "{place} neighbour {} is {} {} on {}",
            text(&row["dst"]),
            text(&row["lladdr"]),
            text(&row["state"][0]),
            text(&row["dev"])
        )),
        _ => forward(place, row),
    }
}

fn link(place: &str, row: &Value) -> String {
    let name = text(&row["ifname"]);
    if name == "lo" {
        return format!("{place} link lo");
    }
    format!(
        "{place} link {name} {} master {}",
        shape(row),
        text(&row["master"])
    )
}

fn container_link(place: &str, row: &Value) -> String {
    let name = text(&row["ifname"]);
    if name == "lo" {
        return format!("container {place} lo");
    }
    if name == "wfgw" {
        // The node chooses its address.
        let up = row["flags"].to_string().contains("\"UP\"");
        let up = if up { "up" } else { "down" };
        return format!("container {place} link wfgw {up}");
    }
    let addresses: Vec<String> = row["addr_info"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|info| info["scope"] != "link")
        .map(|info| format!("{}/{}", text(&info["local"]), info["prefixlen"]))
        .collect();
    let (shape, mac) = (shape(row), text(&row["address"]));
    let addresses = addresses.join(" ");
    format!("container {place} link {name} {shape} mac {mac} addresses {addresses}")
}

/// Formats the attributes common to all links.
fn shape(row: &Value) -> String {
    let flags = row["flags"].as_array();
    let up = flags.is_some_and(|flags| flags.iter().any(|flag| flag == "UP"));
    format!(
        "{} alias {} mtu {} {}",
        text(&row["linkinfo"]["info_kind"]),
        text(&row["ifalias"]),
        row["mtu"],
        if up { "up" } else { "down" }
    )
}

fn vxlan(place: &str, row: &Value) -> String {
    let data = &row["linkinfo"]["info_data"];
    format!(
        "{place} vxlan0 id {} local {} port {} learning {} proxy {} ttl {}",
        data["id"],
        text(&data["local"]),
        data["port"],
        data["learning"],
        data["proxy"],
        data["ttl"]
    )
}

/// Formats an FDB entry; skips those that the kernel creates for a device's own addresses.
fn forward(place: &str, row: &Value) -> Option<String> {
    let (mac, port, state) = (text(&row["mac"]), text(&row["ifname"]), text(&row["state"]));
    if row["dst"].is_string() {
        let dst = text(&row["dst"]);
        return Some(format!("{place} forward {mac} to {dst} {state}"));
    }
    let own = state == "permanent";
    (!own).then(|| match state {
        "static" => format!("{place} station {mac} behind {port}"),
        other => format!("{place} learned {mac} behind {port} ({other})"),
    })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("-")
}
