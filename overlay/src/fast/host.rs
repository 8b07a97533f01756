//! Keeps the programs and the map of all networks. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use tracing::warn;
use weft_bpf::{HostPrograms, NetworkPrograms};
use weft_netns::Netns;
use weft_netns::engine::Session;

use super::bridge::{FastBridge, Portal};
use super::sandbox::Sandbox;
use super::spec::BridgeSpec;
use super::uplinks::Uplinks;
use super::{FastPathState, GATEWAY, describe};
use crate::Mac;

#[derive(Debug)]
pub(super) struct FastHost {
    host: Arc<Netns>,
    netns_dir: PathBuf,
    /// File of the gateway's namespace.
    pub(super) hub: Option<PathBuf>,
    /// Loaded while a network needs them.
    programs: Option<HostPrograms>,
    uplinks: Uplinks,
    /// By network, or [`GATEWAY`].
    bridges: BTreeMap<String, (FastBridge, Arc<NetworkPrograms>)>,
    /// Networks that should have a fast path, with the reason why they have none.
    failed: BTreeMap<String, String>,
    /// Sandboxes without programs. Any other may have those of a former agent.
    cleared: BTreeSet<String>,
    /// Number of pauses of each network.
    pauses: BTreeMap<String, usize>,
    /// Ports of each network that stay on the ordinary path.
    excluded: BTreeMap<String, BTreeSet<String>>,
}

impl FastHost {
    pub(super) fn new(host: Arc<Netns>, netns_dir: PathBuf) -> Self {
        Self {
            host,
            netns_dir,
            programs: None,
            uplinks: Uplinks::default(),
            bridges: BTreeMap::new(),
            hub: None,
            failed: BTreeMap::new(),
            cleared: BTreeSet::new(),
            pauses: BTreeMap::new(),
            excluded: BTreeMap::new(),
        }
    }

    pub(super) fn states(&self) -> BTreeMap<String, FastPathState> {
        let inactive = |reason: &str| FastPathState {
            is_active: false,
            reason: Some(reason.to_owned()),
        };
        let bridges = self.bridges.iter().map(|(id, (bridge, _))| {
            if self.pauses.contains_key(id) {
                return (id.clone(), inactive("trace, flows or capture watch it"));
            }
            let mut state = bridge.state(&self.uplinks.routes);
            let excluded = self
                .excluded
                .get(id)
                .map(|_| "not for endpoints with a policy".to_owned());
            state.reason = state.reason.or(excluded);
            (id.clone(), state)
        });
        let failed = { self.failed.iter() }.map(|(id, why)| (id.clone(), inactive(why)));
        bridges.chain(failed).collect()
    }

    pub(super) fn unload_unused(&mut self) {
        if self.bridges.is_empty() && self.failed.is_empty() {
            self.programs = None;
        }
    }

    /// Makes a fast path match its spec, and returns the number of changes.
    pub(super) fn keep(&mut self, id: &str, spec: &BridgeSpec) -> usize {
        let kept = match spec.obstacle {
            Some(obstacle) => Err(obstacle.to_owned()),
            // The next comparison of the whole bridge tries again.
            None if spec.replaces.is_some() && !self.bridges.contains_key(id) => return 0,
            None => self.update(id, spec),
        };
        kept.inspect(|_| drop(self.failed.remove(id)))
            .unwrap_or_else(|reason| self.fail(id, reason))
    }

    fn update(&mut self, id: &str, spec: &BridgeSpec) -> Result<usize, String> {
        let (mut session, file) = (Session::new(self.host.clone())?, self.file(id));
        let shared = match &mut self.programs {
            Some(programs) => programs,
            absent => absent.insert(load()?),
        };
        let mut sandbox = Sandbox::open(&mut session, &file)?.ok_or("the sandbox is gone")?;
        self.cleared.remove(id);
        if { self.bridges.get(id) }.is_none_or(|(bridge, _)| bridge.vni() != spec.vni) {
            let programs = shared.for_network(spec.vni).map_err(cannot_load)?;
            let bridge = FastBridge::new(spec, Portal::default());
            self.bridges
                .insert(id.to_owned(), (bridge, Arc::new(programs)));
        }
        let (bridge, programs) = self.bridges.get_mut(id).ok_or("the bridge is gone")?;
        let (programs, mut macs) = (programs.clone(), BTreeSet::new());
        let ports = sandbox.ports(spec)?;
        if spec.replaces.is_none() {
            let portal = { spec.vtep }.map(|_| sandbox.connect(spec.vni, (shared, &programs)));
            let portal = portal.transpose()?.unwrap_or_default();
            macs.extend(bridge.macs());
            *bridge = FastBridge::new(spec, portal);
        }
        macs.extend(bridge.apply(spec, |port| Some(ports.get(port)?.index)));
        let paths = macs.iter().filter_map(|mac| bridge.path(*mac)).collect();
        let has_new_paths = self.uplinks.learn(sandbox.session(), paths);
        // Outdated entries go first, because attaching takes a while.
        let mut ops = self.write(id, macs)?;
        sandbox.attach_ports(&ports, &programs.port)?;
        if has_new_paths {
            ops += self.attach_uplinks(sandbox.session())?;
        }
        Ok(ops + sandbox.ops)
    }

    fn file(&self, id: &str) -> PathBuf {
        match &self.hub {
            Some(hub) if id == GATEWAY => hub.clone(),
            _ => self.netns_dir.join(id),
        }
    }

    /// Makes some entries of a network match, and returns the number of changes.
    fn write(&mut self, id: &str, macs: BTreeSet<Mac>) -> Result<usize, String> {
        let (Some(programs), Some((bridge, _))) = (&mut self.programs, self.bridges.get(id)) else {
            return Ok(0);
        };
        let (is_paused, mut ops) = (self.pauses.contains_key(id), 0);
        let excluded = self.excluded.get(id).into_iter().flatten();
        let excluded: BTreeSet<Mac> = excluded.filter_map(|port| bridge.mac_at(port)).collect();
        for mac in macs {
            // Every packet of the fast path has a local source or destination.
            let station = bridge.station(mac, &self.uplinks.routes);
            let station =
                station.filter(|_| !(is_paused && bridge.is_local(mac) || excluded.contains(&mac)));
            let set = programs.set(bridge.key(mac), station.as_ref());
            ops += usize::from(set.map_err(|e| format!("cannot fill the map: {}", describe(e)))?);
        }
        Ok(ops)
    }

    fn write_all(&mut self, id: &str) {
        let macs = self.bridges.get(id).map(|(it, _)| it.macs().collect());
        if let Some(Err(reason)) = macs.map(|macs| self.write(id, macs)) {
            self.fail(id, reason);
        }
    }

    /// Returns a network to the ordinary path, and the number of changes.
    fn fail(&mut self, id: &str, mut reason: String) -> usize {
        let before = self.failed.remove(id);
        let ops = self.remove(id).unwrap_or_else(|error| {
            reason = format!("{reason}; {error}");
            0
        });
        if before.as_ref() != Some(&reason) {
            warn!(network = id, reason, "the network has no fast path");
        }
        self.failed.insert(id.to_owned(), reason);
        ops
    }

    /// Removes a network's fast path, also that of a former agent. Returns the number of changes.
    pub(super) fn remove(&mut self, id: &str) -> Result<usize, String> {
        self.failed.remove(id);
        if let Some(((bridge, _), programs)) = self.bridges.remove(id).zip(self.programs.as_mut()) {
            for mac in bridge.macs() {
                // `repair` removes an entry that remains. Without the portal, it forwards nothing.
                let _ = programs.set(bridge.key(mac), None);
            }
        }
        if self.cleared.contains(id) || !crate::names::is_id(id) || weft_bpf::probe().is_err() {
            return Ok(0);
        }
        let (mut session, file) = (Session::new(self.host.clone())?, self.file(id));
        let mut ops = 0;
        if let Some(mut sandbox) = Sandbox::open(&mut session, &file)? {
            // The uplinks' program of a former agent would go on sending into the portal.
            let detached = self.attach_uplinks(sandbox.session());
            let detached = detached.and_then(|ops| sandbox.detach().map(|()| ops));
            sandbox.remove_portal()?;
            ops = detached? + sandbox.ops;
        }
        self.cleared.insert(id.to_owned());
        Ok(ops)
    }

    pub(super) fn exclude(&mut self, id: &str, ports: BTreeSet<String>) {
        let before = self.excluded.remove(id).unwrap_or_default();
        let has_changed = before != ports;
        if !ports.is_empty() {
            self.excluded.insert(id.to_owned(), ports);
        }
        if has_changed {
            self.write_all(id);
        }
    }

    pub(super) fn pause(&mut self, id: &str) {
        *self.pauses.entry(id.to_owned()).or_default() += 1;
        self.write_all(id);
    }

    pub(super) fn resume(&mut self, id: &str) {
        if let Some(count) = self.pauses.get_mut(id) {
            *count -= 1;
        }
        self.pauses.retain(|_, count| *count > 0);
        self.write_all(id);
    }

    /// Looks up all routes again, and moves entries and the uplinks' program. Returns the number of changes.
    pub(super) fn reroute(&mut self) -> usize {
        let session = Session::new(self.host.clone());
        let before = std::mem::take(&mut self.uplinks.routes);
        let result = session.and_then(|mut session| self.attach_uplinks(&mut session));
        if result.is_err() || before != self.uplinks.routes {
            for id in Vec::from_iter(self.bridges.keys().cloned()) {
                match &result {
                    Ok(_) => self.write_all(&id),
                    Err(reason) => drop(self.fail(&id, reason.clone())),
                }
            }
        }
        result.unwrap_or(0)
    }

    fn attach_uplinks(&mut self, session: &mut Session) -> Result<usize, String> {
        let paths = self.bridges.values().flat_map(|(it, _)| it.paths());
        let paths: BTreeSet<_> = paths.collect();
        self.uplinks.routes.retain(|path, _| paths.contains(path));
        self.uplinks.learn(session, paths);
        let program = self.programs.as_ref().map(|programs| &programs.uplink);
        self.uplinks.attach(session, program)
    }

    /// Follows the routes, and removes unknown entries. Returns the number of changes.
    pub(super) fn repair(&mut self) -> usize {
        self.cleared
            .retain(|id| id == GATEWAY || self.netns_dir.join(id).exists());
        if weft_bpf::probe().is_err() {
            return 0;
        }
        let mut ops = self.reroute();
        if let Some(programs) = &mut self.programs {
            let bridges = self.bridges.values().map(|(bridge, _)| bridge);
            let known = bridges.flat_map(|it| it.macs().map(|mac| it.key(mac)));
            let known: BTreeSet<_> = known.collect();
            let keys = programs.keys().unwrap_or_default().into_iter();
            let unknown = keys.filter(|key| !known.contains(key));
            ops += unknown
                .filter(|key| programs.set(*key, None).is_ok())
                .count();
        }
        ops
    }
}

fn load() -> Result<HostPrograms, String> {
    weft_bpf::probe()?;
    HostPrograms::load().map_err(cannot_load)
}

fn cannot_load(error: std::io::Error) -> String {
    format!("cannot load the programs: {}", describe(error))
}
