//! The fast path's objects in a sandbox: the portal, and the programs on its interfaces.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use weft_bpf::{Hook, HostPrograms, NetworkPrograms, Program, Side};
use weft_netns::EntryState;
use weft_netns::engine::{
    self, ApplyError, Kind, LinkView, Place, Reconciler, Session, Setting, State, Step, requests,
};

use super::bridge::Portal;
use super::describe;
use super::spec::BridgeSpec;
use crate::kernel::read::{self, Links};
use crate::names::{self, PORTAL};
use crate::plan::sandbox::quiet;

/// The portal forwards packets of any length; this only has to be valid.
const PORTAL_MTU: u32 = 1500;

/// A sandbox or the gateway's hub, open in a session.
pub(super) struct Sandbox<'a> {
    session: &'a mut Session,
    file: &'a Path,
    /// Number of changes.
    pub(super) ops: usize,
    /// Whether programs are only replaced. Adding one waits for an RCU grace period, which would delay a container's start.
    pub(super) defers: bool,
    /// Interfaces whose program is deferred.
    pub(super) deferred: BTreeSet<String>,
}

impl<'a> Sandbox<'a> {
    /// Returns `None` if the sandbox does not exist.
    pub(super) fn open(session: &'a mut Session, file: &'a Path) -> Result<Option<Self>, String> {
        let exists = session.open_own(file)? == EntryState::Namespace;
        Ok(exists.then_some(Self {
            session,
            file,
            ops: 0,
            defers: false,
            deferred: BTreeSet::new(),
        }))
    }

    /// Keeps the portal and the programs of the shared interfaces.
    pub(super) fn connect(
        &mut self,
        vni: u32,
        (host, network): (&HostPrograms, &NetworkPrograms),
    ) -> Result<Portal, String> {
        let mut portal = PortalLinks {
            file: self.file,
            host_end: names::host_portal(vni),
        };
        let outcome = engine::reconcile(self.session, &mut portal, usize::MAX);
        self.ops += outcome.done;
        if let Some(error) = outcome.failed {
            return Err(format!("cannot {error}"));
        }
        let index = self.attach(&Place::Own, PORTAL, &host.deliver)?.index;
        let host_end = self.attach(&Place::Host, &portal.host_end, &host.send)?;
        let vxlan = self.attach(&Place::Own, names::VXLAN, &network.tunnel)?;
        let ports = vxlan.link.source_ports();
        Ok(Portal {
            index,
            host_index: host_end.index,
            tunnel: vxlan.index,
            // A device without a range, from an earlier version, uses any unprivileged port.
            source_ports: ports
                .filter(|(first, last)| first < last)
                .unwrap_or((49_152, u16::MAX)),
        })
    }

    fn attach(&mut self, place: &Place, name: &str, program: &Program) -> Result<LinkView, String> {
        let link = self.session.link(place, name)?;
        let link = link.ok_or_else(|| format!("interface {name} does not exist"))?;
        self.set(place, &link, program)?;
        Ok(link)
    }

    fn set(&mut self, place: &Place, link: &LinkView, program: &Program) -> Result<(), String> {
        if !self.defers {
            self.ops += set_program(self.session, place, ingress(link), Some(program))?;
            return Ok(());
        }
        let replaced = at_hook(self.session, place, ingress(link), |hook| {
            hook.replace(Some(program))
        })?;
        if let Some((is_attached, has_changed)) = replaced {
            self.ops += usize::from(has_changed);
            self.deferred
                .extend((!is_attached).then(|| link.name.clone()));
        }
        Ok(())
    }

    /// Reads the ports of a spec.
    pub(super) fn ports(&mut self, spec: &BridgeSpec) -> Result<Links, String> {
        if spec.replaces.is_some() {
            return read::some_links(self.session, spec.locals.keys().cloned());
        }
        let mut links = read::all_links(self.session)?;
        // The port of an endpoint that has failed may have the program of a former agent.
        links.retain(|name, _| names::is_port(name) || spec.locals.contains_key(name));
        Ok(links)
    }

    pub(super) fn attach_ports(&mut self, ports: &Links, program: &Program) -> Result<(), String> {
        for link in ports.values() {
            self.set(&Place::Own, link, program)?;
        }
        Ok(())
    }

    /// Replaces the program at the egress of these ports, and of the VXLAN device if `with_tunnel`. Returns the
    /// interfaces that have none.
    pub(super) fn replace_exits(
        &mut self,
        ports: &Links,
        with_tunnel: bool,
        program: &Program,
    ) -> Result<BTreeSet<String>, String> {
        let tunnel = with_tunnel.then(|| names::VXLAN.to_owned());
        let tunnel = read::some_links(self.session, tunnel)?;
        let mut missing = BTreeSet::new();
        for link in ports.values().chain(tunnel.values()) {
            let replace = |hook: Hook<'_>| hook.replace(Some(program));
            if let Some((false, _)) = at_hook(self.session, &Place::Own, egress(link), replace)? {
                missing.insert(link.name.clone());
            }
        }
        Ok(missing)
    }

    /// Adds the program at the egress of an interface, unless that has disappeared.
    pub(super) fn attach_exit(&mut self, name: &str, program: &Program) -> Result<(), String> {
        if let Some(link) = self.session.link(&Place::Own, name)? {
            self.ops += set_program(self.session, &Place::Own, egress(&link), Some(program))?;
        }
        Ok(())
    }

    /// Removes the programs that send packets into the portal. Packets under way have arrived afterwards.
    pub(super) fn detach(&mut self) -> Result<(), String> {
        for link in self.session.links(&Place::Own)? {
            if link.name != PORTAL {
                for hook in [ingress(&link), egress(&link)] {
                    self.ops += set_program(self.session, &Place::Own, hook, None)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn remove_portal(&mut self) -> Result<(), String> {
        if self.session.link(&Place::Own, PORTAL)?.is_some() {
            let deleted = self
                .session
                .rtnl(&Place::Own)?
                .change(&requests::delete(PORTAL));
            deleted.map_err(|error| format!("cannot delete {PORTAL}: {error}"))?;
            self.ops += 1;
        }
        Ok(())
    }

    pub(super) fn session(&mut self) -> &mut Session {
        self.session
    }
}

pub(super) fn ingress(link: &LinkView) -> Hook<'_> {
    Hook::ingress(&link.name, link.index)
}

fn egress(link: &LinkView) -> Hook<'_> {
    Hook {
        side: Side::Egress,
        ..ingress(link)
    }
}

/// Sets weft's program on an interface, unless that has disappeared. Returns the number of changes.
pub(super) fn set_program(
    session: &mut Session,
    place: &Place,
    hook: Hook<'_>,
    program: Option<&Program>,
) -> Result<usize, String> {
    let has_changed = at_hook(session, place, hook, |hook| hook.set(program))?;
    Ok(has_changed.unwrap_or_default().into())
}

/// Returns `None` if the interface has disappeared.
fn at_hook<R: Send>(
    session: &mut Session,
    place: &Place,
    hook: Hook<'_>,
    change: impl FnOnce(Hook<'_>) -> io::Result<R> + Send,
) -> Result<Option<R>, String> {
    let changed = session.netns(place)?.visit(|| change(hook));
    match changed.map_err(|error| error.to_string())? {
        Ok(result) => Ok(Some(result)),
        Err(_) if session.link(place, hook.name)?.is_none() => Ok(None),
        Err(error) => Err(format!(
            "cannot change the programs of {}: {}",
            hook.name,
            describe(error)
        )),
    }
}

/// The veth pair between a sandbox and the host.
struct PortalLinks<'a> {
    file: &'a Path,
    host_end: String,
}

impl Reconciler for PortalLinks<'_> {
    type Custom = std::convert::Infallible;

    fn plan(&mut self, session: &mut Session) -> Result<Vec<Step<Self::Custom>>, ApplyError> {
        let observed = self.read(session);
        let observed = observed.map_err(|reason| ApplyError::new("read the portal", reason))?;
        let mut wanted = State {
            namespace: EntryState::Namespace,
            ..State::default()
        };
        let kind = Kind::Veth(Some((Place::Host, self.host_end.clone())));
        let near = quiet(kind, PORTAL_MTU);
        let mut far = near.clone();
        far.kind = Kind::Borrowed;
        far.settings.insert(Setting::NoArp);
        wanted.at(Place::Own).links.insert(PORTAL.to_owned(), near);
        wanted
            .at(Place::Host)
            .links
            .insert(self.host_end.clone(), far);
        let ops = engine::plan(&wanted, &observed);
        Ok(ops.into_iter().map(Step::Engine).collect())
    }
}

impl PortalLinks<'_> {
    fn read(&self, session: &mut Session) -> Result<State, String> {
        let mut state = State {
            namespace: session.open_own(self.file)?,
            ..State::default()
        };
        let near = session.link(&Place::Own, PORTAL)?;
        let own = state.at(Place::Own);
        own.links.extend(near.clone().map(|it| (it.name, it.link)));
        let far = read::far_end(session, Some(own), near.as_ref(), &Place::Host)?;
        // The portal of a former sandbox keeps the name while any process holds that namespace.
        let rival = read::rival(session, &Place::Host, &self.host_end, far.as_ref())?;
        let rival = rival.filter(|it| matches!(it.link.kind, Kind::Veth(_)));
        let host = state.at(Place::Host);
        for (view, kind) in [(far, Kind::Borrowed), (rival, Kind::Other)] {
            let link = view.map(|it| (it.name, engine::Link { kind, ..it.link }));
            host.links.extend(link);
        }
        Ok(state)
    }
}
