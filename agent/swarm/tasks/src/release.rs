//! Decides which image a request gives a service.
//!
//! Only a deployment, `--image`, `--force` or a rollback changes the image. The first three take the newest image that
//! has got the name on this manager or was deployed under it, and follow the registry if that image was pushed or pulled.
//! A service that was rolled back gets that build again only with `--image`, or if the build gets the name anew.

mod intent;

use std::sync::Arc;

use weft_model::ServiceId;
use weft_model::workload::{Definition, ImageName, Release, Workload, WorkloadCommand, Workloads};

use crate::image::{canonical_name, short_hex};
use crate::version::{Version, Versions};

pub use self::intent::{Intent, mark};

/// The releases of one name that a request can get.
#[derive(Clone, Copy)]
pub struct Candidates<'a> {
    /// As the spec has it.
    pub name: &'a str,
    /// The cluster's record.
    pub known: Option<&'a ImageName>,
    /// The service's, if it has this name already.
    pub running: Option<Running<'a>>,
    /// The one in this manager's Docker.
    pub local: Option<&'a Release>,
}

/// The current release of a service.
#[derive(Clone, Copy)]
pub struct Running<'a> {
    /// The service.
    pub service: ServiceId,
    /// Its release.
    pub release: &'a Arc<Release>,
}

/// The outcome of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Choice {
    /// The service's release from now on.
    pub release: Arc<Release>,
    /// Set if the client may expect another one.
    pub notice: Option<Notice>,
}

/// Why a [`Choice`] may surprise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The manager has a new build, but the request is no release.
    NotReleased,
    /// The manager's build is older than the deployed image.
    Replaced,
    /// The service was rolled back from the latest release.
    RolledBack,
    /// The service changes from a build to its registry.
    Unpinned,
}

impl Candidates<'_> {
    /// Applies the rule.
    pub fn choose(self, intent: Intent) -> Choice {
        let fresh = self.fresh();
        let kept = self.running.map(|running| running.release.clone());
        if intent == Intent::Keep {
            let release = kept.unwrap_or_else(|| from_registry(self.name));
            let is_behind = fresh.is_some_and(|it| is_other_build(&it, &release));
            let notice = is_behind.then_some(Notice::NotReleased);
            return Choice { release, notice };
        }
        let (release, notice) = match (fresh, self.known) {
            (Some(fresh), _) => (Arc::new(fresh), None),
            (None, None) => (from_registry(self.name), None),
            (None, Some(known)) => match self.running {
                Some(Running { service, release })
                    if intent != Intent::Image && known.is_rolled_back(service, release) =>
                {
                    let is_behind = !release.has_content(&known.latest);
                    (release.clone(), is_behind.then_some(Notice::RolledBack))
                }
                _ => (known.latest.clone(), None),
            },
        };
        let loses_pin = !release.is_pinned() && kept.is_some_and(|kept| kept.is_pinned());
        let is_replaced = self.local.is_some_and(|it| is_other_build(it, &release));
        let notice = notice
            .or(loses_pin.then_some(Notice::Unpinned))
            .or(is_replaced.then_some(Notice::Replaced));
        Choice { release, notice }
    }

    /// Returns the manager's image, if it is newer than all that the cluster knows about the name.
    fn fresh(self) -> Option<Release> {
        let local = self.local?;
        let Some(known) = self.known else {
            // Reproducible builds date from the epoch.
            let named_ms = local.named_ms.max(1);
            return Some(Release {
                named_ms,
                ..local.clone()
            });
        };
        let latest = &known.latest;
        let is_newer = local.named_ms > latest.named_ms;
        let is_fresh = if local.has_content(latest) {
            is_newer && Some(local.named_ms) > known.last_rollback_ms()
        } else {
            // A name that has moved on the same host needs no clock.
            is_newer || (!local.host.is_empty() && local.host == latest.host)
        };
        is_fresh.then(|| Release {
            named_ms: local.named_ms.max(latest.named_ms + 1),
            ..local.clone()
        })
    }
}

fn is_other_build(one: &Release, other: &Release) -> bool {
    one.is_pinned() && !one.has_content(other)
}

impl Notice {
    /// Returns the warning for the client.
    pub fn explain(self, chosen: &Release, service: &str) -> String {
        let (name, runs) = (&chosen.name, describe(chosen));
        match self {
            Self::NotReleased => format!(
                "this manager has another build of image {name}, which this update does not roll out; to do that, deploy again, or update with --image or --force"
            ),
            Self::Replaced => format!(
                "this manager's image {name} is older than the deployed one, so the service gets {runs}; to return to it, build it again"
            ),
            Self::RolledBack => format!(
                "this service was rolled back from the newest image {name}, so it keeps {runs}; to try it again, run 'docker service update --image {name} {service}'"
            ),
            Self::Unpinned => format!(
                "image {name} was pushed or pulled, so the service follows its registry from now on"
            ),
        }
    }
}

/// Returns a release without pins that replaces no other.
pub fn from_registry(name: &str) -> Arc<Release> {
    Arc::new(Release {
        name: canonical_name(name),
        ..Release::default()
    })
}

/// Names a build by its hash, its host and its time.
pub fn describe(release: &Release) -> String {
    let Some(pin) = release.images().next() else {
        return "the registry's image".to_owned();
    };
    let hash = short_hex(&pin.config);
    if release.host.is_empty() {
        return hash;
    }
    let time = jiff::Timestamp::from_millisecond(release.named_ms as i64).unwrap_or_default();
    format!("{hash} from {} at {time:.0}", release.host)
}

/// Returns the lasting warning about a build that runs in place of a registry's image.
pub fn warning(release: &Release) -> Option<String> {
    let (name, build) = (&release.name, describe(release));
    release.hides_registry.then(|| format!(
        "unpushed build of {name} ({build}) runs instead of the registry's image; to follow the registry, run 'docker pull {name}' on a manager, and deploy there"
    ))
}

/// Returns the cluster's record of a name. Protocol 13 has none, so the services stand in for it.
pub fn known(all: &Workloads, versions: &Versions, name: &str) -> Option<Arc<ImageName>> {
    let name = canonical_name(name);
    if let Some(record) = all.image_names.get(&name) {
        return Some(record.clone());
    }
    let releases = all.services.values().filter_map(|row| {
        let release = &versions.current(row)?.release;
        (release.is_pinned() && release.name == name).then(|| dated(all, versions, row, release))
    });
    let latest = releases.max_by_key(|release| release.named_ms)?;
    Some(Arc::new(ImageName::new(latest)))
}

/// Returns the commands that turn the pins of protocol 13 into releases.
pub fn conversions(all: &Workloads, versions: &Versions) -> Vec<WorkloadCommand> {
    let pinned = all.definitions.iter().filter(|(_, it)| it.pin.is_some());
    let commands = pinned.filter_map(|(&(id, definition), _)| {
        let release = &versions.get(id, definition)?.release;
        let release = match all.services.get(&id) {
            Some(row) if row.current == definition => dated(all, versions, row, release),
            // Without any time, the name of a former tag would not be recorded.
            _ => Arc::new(Release {
                named_ms: 1,
                ..Release::clone(release)
            }),
        };
        Some(WorkloadCommand::ConvertPin {
            id,
            definition,
            release,
        })
    });
    commands.collect()
}

/// Gives a service's pin of protocol 13 the time of its oldest task.
fn dated(all: &Workloads, versions: &Versions, row: &Workload, release: &Release) -> Arc<Release> {
    let runs_it = |it: &Version| release.has_content(&it.release);
    let tasks = all.tasks.values().filter(|task| {
        task.service == row.id && task.is_wanted() && versions.of_task(task).is_some_and(runs_it)
    });
    let created = tasks.map(|task| task.stamp.created_ms);
    Arc::new(Release {
        named_ms: created.fold(row.stamp.updated_ms, u64::min),
        ..release.clone()
    })
}

/// Returns when the oldest task of a service was created, if all its tasks serve, and `new` would replace none of them.
pub fn undisturbed_since(all: &Workloads, stored: &Version, new: &Definition) -> Option<u64> {
    let tasks = all.tasks.values();
    let mut own = tasks.filter(|task| task.service == new.service.id && task.is_wanted());
    let since = own.clone().map(|task| task.stamp.created_ms).min()?;
    let is_same = Version::of(new).is_ok_and(|new| new.fingerprint == stored.fingerprint);
    (is_same && own.all(|task| task.is_serving())).then_some(since)
}
