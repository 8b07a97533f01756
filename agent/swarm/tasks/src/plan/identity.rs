//! Compares records with what their nodes find.
//!
//! ```text
//!  planner                                  node
//!  reserves a volume, and asks ─────────▶   examines it, now and periodically
//!  records its identity        ◀─────────   reports a sighting
//!  lets the task start         ─────────▶   examines it once more, and starts only on that identity
//! ```

use std::collections::BTreeMap;

use weft_model::workload::{
    AnonymousRole, Details, Found, Sighting, Tracking, VolumeKey, VolumeUse, Workload, Workloads,
};
use weft_model::{Node, Revision, limits};

use super::claims;
use super::hosts::{Host, Hosts};
use crate::version::Version;
use crate::volumes;

/// Old copies that a record remembers.
const OLD_COPIES: usize = 8;

/// The volumes and paths that a node examines, each with its latest [request](weft_model::workload::Tracking::asked).
pub type Watched = BTreeMap<String, Revision>;

/// Returns the names that a node examines: its own data, its old copies, and data that may move to it.
pub fn watched(workloads: &Workloads, node: &Node) -> Watched {
    let is_home = |used: &VolumeUse| {
        used.node == node.id
            || used.address == node.addr.ip()
            || used.node_name.eq_ignore_ascii_case(&node.name)
    };
    let concerns = |key: &VolumeKey, used: &VolumeUse| {
        let may_be_here = used.is_doubtful || used.data.old_copies.contains(&node.name);
        let may_come = used.data.identity == Some(Found::Shared) && used.data.owner.is_some();
        // The list of a node's volumes shows their copies already.
        is_home(used)
            || may_come
            || may_have_moved(used)
            || (may_be_here && volumes::is_unlisted(&key.volume))
    };
    let uses = workloads
        .volumes
        .iter()
        .filter_map(|(key, record)| Some((key, record.current()?)));
    let mut uses =
        Vec::from_iter(uses.filter(|(key, used)| used.data.asked > 0 && concerns(key, used)));
    // If they do not all fit, the data of removed services gives way.
    uses.sort_by_key(|(_, used)| {
        (
            may_have_moved(used) && !is_home(used),
            used.data.owner.is_none(),
            std::cmp::Reverse(used.data.asked),
        )
    });
    let (mut all, mut bytes) = (Watched::new(), 0);
    let names = uses.into_iter().flat_map(|(key, used)| {
        [&key.volume]
            .into_iter()
            .chain(&used.data.device)
            .map(move |name| (name, used))
    });
    for (name, used) in names {
        let name = volumes::name_on(name, node).into_owned();
        if !all.contains_key(&name) {
            bytes += Sighting::bytes(&name);
        }
        if bytes > limits::STORAGE_BYTES {
            break;
        }
        let asked = all.entry(name).or_default();
        // Otherwise all nodes would report again whenever a task on shared storage moves.
        if is_home(used) {
            *asked = used.data.asked.max(*asked);
        }
    }
    all
}

/// Follows the sightings of a use. Returns whether its record remains.
pub(super) fn review(
    hosts: &Hosts<'_>,
    now: Revision,
    service: Option<(&Workload, &Version)>,
    key: &VolumeKey,
    used: &mut VolumeUse,
) -> bool {
    if may_have_moved(used) {
        follow_forgotten_move(hosts, now, key, used);
    }
    let claim = service.and_then(|(_, version)| claims::of_record(hosts, version, key, used));
    let is_guarded = claim
        .as_ref()
        .is_some_and(|claim| claim.is_guarded(Some(used)));
    let owner = match service {
        Some((workload, _)) if claim.is_some() => Some(workload),
        _ => None,
    };
    let data = &mut used.data;
    data.device = claim.as_ref().and_then(|claim| claim.device.clone());
    data.owner.take_if(|id| owner.is_none_or(|it| it.id != *id));
    let is_bound = volumes::is_path(&key.volume) || data.device.is_some();
    let definition = owner.map_or(0, |owner| owner.current);
    let is_deployed = is_bound && data.disk.is_some() && data.deployment < definition;
    // A new service, and a deployment that may confirm a directory, need a sighting from their own time.
    if data.asked == 0 || ((data.owner.is_none() || is_deployed) && data.asked < definition) {
        data.asked = now;
    }
    data.is_chosen &= data.identity.is_none_or(Found::is_local);
    data.old_copies.retain(|name| {
        hosts
            .named(name)
            .is_none_or(|host| !host.lacks(&key.volume))
    });
    if service.is_none() && data.identity == Some(Found::NoData) {
        return false;
    }
    let host = hosts.by_id.get(&used.node);
    // The other nodes must say whether they reach shared storage, even if this one never answers.
    if data.identity == Some(Found::Shared) && host.is_none_or(|it| !it.is_up) {
        data.owner = owner.map(|it| it.id);
    }
    let Some(host) = host else {
        return service.is_some() || data.identity.is_none_or(Found::is_local);
    };
    let found = match host.finds(key, used) {
        None | Some(Found::Unreadable) => return true,
        Some(found) => found,
    };
    let details = host
        .sighting(&key.volume)
        .and_then(|sighting| sighting.details);
    let found = unless_unchanged(found, details, &mut used.data);
    let was_owned = std::mem::replace(&mut used.data.owner, owner.map(|it| it.id)).is_some();
    let comparison = Comparison {
        found,
        details,
        is_path: volumes::is_path(&key.volume),
        has_same_engine: host.has_disk_of(used),
        is_guarded,
        has_service: service.is_some(),
        was_owned,
        is_deployed,
    };
    if is_bound && details.is_some() {
        used.data.deployment = used.data.deployment.max(definition);
    }
    if comparison.keeps_identity(&used.data) {
        return true;
    }
    if found == Found::Missing {
        // Docker creates a new or accepted volume only with the container.
        return used.data.identity.is_none()
            && used
                .anonymous_role()
                .is_none_or(|role| role == AnonymousRole::Mounted)
            && (used.engine.is_none() || is_guarded)
            && service.is_some();
    }
    (used.data.identity, used.engine) = (Some(found), Some(host.engine.id.clone()));
    used.data.disk = details.map(|details| details.disk);
    true
}

/// Returns [`Found::NoData`] for a bound file until a task has changed it.
fn unless_unchanged(found: Found, details: Option<Details>, data: &mut Tracking) -> Found {
    if !details.is_some_and(|details| details.is_file) {
        return found;
    }
    // Records of protocol 14 have an identity only for files that hold data.
    data.is_changed |= data
        .identity
        .is_some_and(|identity| identity != Found::NoData);
    if data.is_changed {
        found
    } else {
        Found::NoData
    }
}

/// A node's sighting, and the facts that decide whether it replaces the recorded identity.
struct Comparison {
    found: Found,
    details: Option<Details>,
    is_path: bool,
    /// Whether Docker still has the recorded data directory.
    has_same_engine: bool,
    /// Whether a service starts only on the recorded data.
    is_guarded: bool,
    has_service: bool,
    /// Whether the node has examined the data for that service before.
    was_owned: bool,
    /// Whether this is the first sighting of a bound path since a deployment.
    is_deployed: bool,
}

impl Comparison {
    /// Whether the record continues to stand for other data than the node has found.
    fn keeps_identity(&self, data: &Tracking) -> bool {
        let Self {
            found,
            is_guarded,
            was_owned,
            ..
        } = *self;
        let may_return = is_guarded || !self.has_service;
        match data.identity {
            Some(identity) if found.is(identity) => false,
            // A share that is not mounted looks like an empty or missing directory.
            Some(Found::Shared) if self.is_path && found != Found::Missing => may_return,
            // Nodes of protocol 14 took the volume of every driver for shared.
            Some(Found::Shared) if found == Found::Local(None) => false,
            Some(Found::Shared) => is_guarded && (was_owned || !found.is_local()),
            Some(identity) if identity.is_local() && self.has_same_engine => {
                self.keeps_local(data, may_return)
            }
            Some(identity) if identity.is_local() => may_return,
            // A socket is missing while its server is stopped.
            Some(Found::NoData) => found == Found::Missing,
            _ => found == Found::Missing && !self.has_same_engine,
        }
    }

    /// Whether a record of local data stays. It does if the disk is missing, but not if the data was replaced on purpose.
    fn keeps_local(&self, data: &Tracking, may_return: bool) -> bool {
        let is_awaited = self.is_guarded && self.was_owned;
        // A volume keeps its marker while the disk on its data directory is missing.
        if let (Some(Found::Marked { .. }), Found::Local(Some(_))) = (data.identity, self.found) {
            return may_return;
        }
        let Some((recorded, details)) = data.disk.zip(self.details) else {
            return is_awaited;
        };
        if recorded
            .boot
            .zip(details.disk.boot)
            .is_some_and(|(then, now)| then != now)
        {
            // The files were in memory, so no wait would bring them back.
            return false;
        }
        if recorded.id != details.disk.id {
            return may_return;
        }
        let is_confirmed = self.is_deployed && self.found.is_local() && !details.is_empty;
        is_awaited && !is_confirmed
    }
}

/// Makes a use stand for whatever its node finds next.
pub(super) fn forget(used: &mut VolumeUse) {
    (used.engine, used.left, used.is_doubtful) = (None, None, false);
    (used.data.identity, used.data.disk, used.data.asked) = (None, None, 0);
}

/// Passes on what still applies after a task has gone to another node.
pub(super) fn inherit(former: &VolumeUse, new: &mut VolumeUse) {
    let data = &mut new.data;
    data.device.clone_from(&former.data.device);
    data.old_copies.clone_from(&former.data.old_copies);
    data.anonymous.clone_from(&former.data.anonymous);
    data.is_changed = former.data.is_changed;
    match former.data.identity {
        Some(it) if it.is_local() && data.identity.is_none() => {
            if data.old_copies.len() >= OLD_COPIES {
                data.old_copies.pop_first();
            }
            data.old_copies.insert(former.node_name.clone());
        }
        // With a changed `weft.home`, the operator accepts what the new node has.
        Some(Found::Shared) if former.label != new.label => {}
        identity => (data.identity, data.owner) = (identity, former.data.owner),
    }
    data.old_copies.remove(&new.node_name);
    if former.data.identity.is_some_and(|it| !it.is_local()) {
        new.left = None;
    }
}

/// Makes a use stand for a verified copy on a node.
pub(super) fn relocate(used: &mut VolumeUse, host: &Host<'_>, identity: Found, now: Revision) {
    forget(used);
    used.node = host.node.id;
    used.node_name.clone_from(&host.node.name);
    used.address = host.node.addr.ip();
    used.engine = Some(host.engine.id.clone());
    used.data.identity = Some(identity);
    used.data.asked = now;
    used.data.is_chosen = true;
    used.data.old_copies.remove(&host.node.name);
}

/// Whether a restore may have undone the record of a move.
fn may_have_moved(used: &VolumeUse) -> bool {
    used.is_doubtful && matches!(used.data.identity, Some(Found::Marked { .. }))
}

/// Follows a volume that its node has set aside, if exactly one other node has a later copy.
fn follow_forgotten_move(hosts: &Hosts<'_>, now: Revision, key: &VolumeKey, used: &mut VolumeUse) {
    let Some(identity) = used.data.identity else {
        return;
    };
    let has_left = hosts
        .by_id
        .get(&used.node)
        .is_some_and(|host| host.lacks(&key.volume) && host.has_disk_of(used));
    if !has_left {
        return;
    }
    let mut copies = hosts.by_id.values().filter(|host| host.has(&key.volume));
    if let (Some(host), None) = (copies.next(), copies.next())
        && let Some(Sighting { found, .. }) = host.sighting(&key.volume)
        && host.is_up
        && *found != identity
        && found.is(identity)
    {
        relocate(used, host, *found, now);
        // A node that has not reported yet may have a still later one.
        used.is_doubtful = true;
    }
}
