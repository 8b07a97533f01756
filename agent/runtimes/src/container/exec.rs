//! `weft exec`: executes a program of the host inside an endpoint's namespace.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, setns};
use weft_api::client::Client;
use weft_api::types::Endpoint;

use super::directory::{BindSource, directory_of, hosts_in, resolv_conf_in};
use super::endpoints::hosts_entries;
use super::error::RunError;
use super::fresh::write_public;
use super::mounts::{self, EtcFiles};
use super::program::{self, ProgramError};
use super::run::AgentLocation;
use super::{files, namespace};

/// Returns only after an error: the command replaces this process, and therefore receives its signals and
/// determines its exit status.
pub(super) fn exec(
    agent: AgentLocation<'_>,
    endpoint: &str,
    command: &[OsString],
) -> Result<Infallible, RunError> {
    let Some((program, arguments)) = command.split_first() else {
        return Err(ProgramError::NotFound(OsString::new()).into());
    };
    program::check(program, std::env::var_os("PATH").as_deref())?;
    let found = ask(agent.socket, endpoint)?;
    let inode = enter(&found.endpoint, endpoint)?;
    mounts::unshare_mounts(false)?;
    mounts::set_hostname(&found.endpoint.name)?;
    show_etc(agent.run_dir, inode, &found.siblings)?;
    let error = Command::new(program).args(arguments).exec();
    Err(ProgramError::new(program, error).into())
}

struct ExecTarget {
    endpoint: Endpoint,
    /// All endpoints of the container, including this one.
    siblings: Vec<Endpoint>,
}

fn ask(socket: &Path, name: &str) -> Result<ExecTarget, RunError> {
    super::runtime()?.block_on(async {
        let client = Client::new(socket);
        let endpoint = client.endpoint(name).await?;
        let own = client.status().await?.node;
        if own.as_ref() != Some(&endpoint.node_id) {
            return Err(RunError::OtherNode {
                endpoint: name.to_owned(),
                node: endpoint.node,
            });
        }
        if endpoint.netns.is_empty() {
            return Err(RunError::Reserved(name.to_owned()));
        }
        let mut siblings = client.endpoints().await?;
        siblings.retain(|other| other.node_id == endpoint.node_id && other.netns == endpoint.netns);
        Ok(ExecTarget { endpoint, siblings })
    })
}

/// Enters the endpoint's network namespace after verifying its identity: a process id may have been reused,
/// but then the namespace lacks the endpoint's interface.
fn enter(endpoint: &Endpoint, name: &str) -> Result<u64, RunError> {
    let namespace = namespace::open_network(Path::new(&endpoint.netns))?;
    setns(namespace, CloneFlags::CLONE_NEWNET).map_err(|errno| {
        RunError::system(
            "cannot enter the endpoint's namespace; this requires root or CAP_SYS_ADMIN",
            errno,
        )
    })?;
    if has_interface(endpoint) {
        Ok(namespace::own_inode()?)
    } else {
        Err(RunError::NoInterface {
            endpoint: name.to_owned(),
            ifname: endpoint.ifname.clone(),
            mac: endpoint
                .mac
                .clone()
                .unwrap_or_else(|| "of its host".to_owned()),
        })
    }
}

fn has_interface(endpoint: &Endpoint) -> bool {
    // The name may be an alternative one, which the list lacks.
    let Ok(index) = if_nametoindex(endpoint.ifname.as_str()) else {
        return false;
    };
    getifaddrs().is_ok_and(|mut interfaces| {
        interfaces.any(|interface| {
            let link = interface.address.as_ref().and_then(|a| a.as_link_addr());
            let has = |mac: &String| link.is_some_and(|link| link.to_string() == *mac);
            link.is_some_and(|link| u32::try_from(link.ifindex()) == Ok(index))
                && endpoint.mac.as_ref().is_none_or(has)
        })
    })
}

/// Mounts the files of a container of `weft run`; for other containers, equivalent files that disappear with
/// the mount namespace.
pub(super) fn show_etc(run_dir: &Path, inode: u64, siblings: &[Endpoint]) -> Result<(), RunError> {
    let directory = directory_of(run_dir, inode);
    if directory.is_dir() {
        return mounts::show(EtcFiles {
            resolv_conf: &resolv_conf_in(&directory),
            hosts: &hosts_in(&directory),
        });
    }
    let passing = |name| {
        BindSource::create(run_dir, name).map_err(|error| {
            RunError::system(
                format!("cannot create a file in {}", run_dir.display()),
                error,
            )
        })
    };
    let (resolv_conf, hosts) = (passing("resolv.conf")?, passing("hosts")?);
    write_public(
        &resolv_conf.path,
        &files::resolv_conf(&files::host_resolv_conf()),
    )?;
    write_public(&hosts.path, &files::hosts(&hosts_entries(siblings)))?;
    mounts::show(EtcFiles {
        resolv_conf: &resolv_conf.path,
        hosts: &hosts.path,
    })
}
