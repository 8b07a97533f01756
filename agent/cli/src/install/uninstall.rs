//! `weft uninstall`.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{LeaveRequest, NodeUpdateRequest, Role, Status};
use weft_base::terminal::warn;
use weft_host::config::{Config, DEFAULT_DATA_DIR, DEFAULT_FILE};
use weft_raft::control::DataDir;

use super::layout::{self, DROP_INS, MODULES, SUDO_LINK, UNIT, previous};
use super::{
    InstallLock, block_on, changing, files, journal, modules, purge, remove, say, service,
    settings, unit,
};
use crate::Agent;
use crate::args::UninstallArgs;
use crate::departing_data::DepartingData;

/// Time limit for a demoted manager to become a worker.
const DEMOTION: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

/// Runs `weft uninstall`.
///
/// # Errors
/// If the node is still needed, or if anything cannot be removed. The command can be repeated.
pub(crate) fn uninstall(args: UninstallArgs, agent: Agent) -> Result<ExitCode, CliError> {
    super::check_host("uninstall", "apt purge weft")?;
    let _lock = InstallLock::acquire()?;
    let (config, program) = (settings::config()?, layout::program());
    let users = block_on(async {
        // Tasks end with the membership. Removed by hand, they would only start again.
        let tasks = weft_docker::task_containers(&config).await?;
        weft_docker::users(&config)
            .await
            .map(|users| &users - &tasks)
    })?;
    let users = users.map_err(|error| {
        CliError::failed(format!(
            "cannot find the containers that use weft: {error}; restart or stop Docker, and repeat the command"
        ))
    })?;
    if !users.is_empty() && !args.force {
        let names = users.into_iter().collect::<Vec<_>>().join(" ");
        return Err(CliError::failed(format!(
            "Docker's containers use weft's networks or socket; remove them first: {names}; with --force, they stay but lose both"
        )));
    }
    block_on(leave(&config, args))??;
    if layout::unit().is_some() {
        service::apply("disable")?;
        service::stop()?;
    }
    remove::remove(&config, agent)?;
    remove_files(&config, program)?;
    say(&"Removed weft's service, program, configuration and data")?;
    Ok(ExitCode::SUCCESS)
}

/// Leaves the cluster. A manager that cannot hand its state to others keeps a backup.
async fn leave(config: &Config, args: UninstallArgs) -> Result<(), CliError> {
    let (client, stored) = (Client::new(&config.socket), DataDir(&config.data_dir));
    let status = match client.status().await {
        Ok(status) if status.cluster.is_some() => Some(status),
        Ok(_) => None,
        Err(error) if stored.is_member() && !args.force => {
            return Err(CliError::failed(format!(
                "this host is still in a cluster ({error}); run `systemctl start weft` and repeat the \
                 command; if the agent cannot start, --force saves a manager's state and removes weft"
            )));
        }
        Err(_) => None,
    };
    if let Some(status) = &status {
        let data = DepartingData::of(&client, "self").await;
        let has_left = hand_over(&client, status, args).await;
        if has_left.is_ok() || args.force {
            data.print();
        }
        match has_left {
            Ok(true) => return say(&"Left the cluster"),
            Ok(false) => {}
            Err(error) if args.force => warn(&error.to_string()),
            Err(error) => return Err(error),
        }
    }
    if stored.has_state() {
        say(&purge::keep_backup(config).await?)?;
    }
    let was_member = status.is_some() || stored.is_member();
    let request = LeaveRequest {
        force: true,
        skip_backup: true,
    };
    if status.is_some() && client.leave(&request).await.is_ok() {
        say(&"Left the cluster")?;
    }
    if was_member && status.is_none_or(|status| status.locked || !status.peers.is_empty()) {
        warn("if other nodes still list this host, remove it there with `weft node rm`");
    }
    Ok(())
}

/// Leaves as a worker, so that the cluster decides whether it can do without this node. Returns `false` for the
/// last node.
async fn hand_over(
    client: &Client,
    status: &Status,
    args: UninstallArgs,
) -> Result<bool, CliError> {
    if let Some(reason) = refusal(status, args) {
        return Err(CliError::failed(reason));
    }
    if status.peers.is_empty() {
        return Ok(false);
    }
    if status.role == Some(Role::Manager) {
        let demotion = NodeUpdateRequest {
            role: Some(Role::Worker),
            ..NodeUpdateRequest::default()
        };
        client.node_update("self", &demotion).await?;
        let deadline = Instant::now() + DEMOTION;
        while client.status().await?.role == Some(Role::Manager) && Instant::now() < deadline {
            sleep(POLL).await;
        }
    }
    client.leave(&LeaveRequest::default()).await?;
    Ok(true)
}

/// Returns why the node cannot leave in an orderly way.
fn refusal(status: &Status, args: UninstallArgs) -> Option<String> {
    let advice = |text: &str| {
        if args.force {
            String::new()
        } else {
            format!("; {text}")
        }
    };
    let is_only_manager = status.role == Some(Role::Manager) && status.managers.total <= 1;
    if status.locked {
        Some(format!(
            "this manager is locked{}",
            advice("run `weft unlock` first")
        ))
    } else if status.peers.is_empty() {
        None
    } else if is_only_manager {
        let names: Vec<&str> = status.peers.iter().map(|peer| &*peer.name).collect();
        Some(format!(
            "this host is the only manager of {}{}",
            names.join(", "),
            advice("remove weft there first, or promote one of them with `weft node promote`")
        ))
    } else if args.leave || args.force {
        None
    } else {
        Some("this host is still in a cluster; run `weft uninstall --leave`".to_owned())
    }
}

/// Removes weft's files by name, then the directories that have become empty.
fn remove_files(config: &Config, program: &Path) -> Result<(), CliError> {
    let unit = Path::new(UNIT);
    let list = Path::new(MODULES);
    modules::remove(list).map_err(changing(list))?;
    purge::forget(config)?;
    super::agent_files::remove_images(&config.data_dir).map_err(changing(&config.data_dir))?;
    for file in super::agent_files::data_files(&config.data_dir) {
        weft_base::files::remove(&file).map_err(changing(&file))?;
    }
    let edited = unit::remove(unit, program).map_err(changing(unit))?;
    service::reload()?;
    let link = Path::new(SUDO_LINK);
    let is_own = fs::read_link(link).is_ok_and(|target| target == program);
    let configuration = Path::new(DEFAULT_FILE);
    let replaced = [
        previous(unit),
        previous(program),
        configuration.into(),
        program.into(),
    ];
    let copies = |path: &Path| [journal::saved(path), files::temporary(path)];
    let leftovers = replaced
        .iter()
        .map(AsRef::as_ref)
        .chain([unit])
        .flat_map(copies);
    // The program comes last, so that the command can be repeated.
    for file in leftovers
        .chain(is_own.then(|| link.into()))
        .chain(replaced.clone())
    {
        weft_base::files::remove(&file).map_err(changing(&file))?;
    }
    let directories = [
        &*config.data_dir,
        Path::new(DEFAULT_DATA_DIR),
        Path::new(DROP_INS[0]),
    ];
    let mut kept: Vec<&Path> = edited.as_deref().into_iter().collect();
    kept.extend(weft_base::files::exists(list).then_some(list));
    for dir in directories.into_iter().chain(configuration.parent()) {
        // A mount point remains as well.
        let _ = fs::remove_dir(dir);
        if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
            && !kept.contains(&dir)
        {
            kept.push(dir);
        }
    }
    kept.iter()
        .try_for_each(|path| say(&format_args!("Kept your files: {}", path.display())))
}

#[cfg(test)]
mod tests {
    use weft_api::types::samples::a_status;

    use super::*;

    #[test]
    fn only_manager_stays_for_its_workers() {
        let refused = |status: &Status, leave| {
            refusal(
                status,
                UninstallArgs {
                    leave,
                    force: false,
                },
            )
            .unwrap_or_default()
        };
        let mut status = Status {
            role: Some(Role::Manager),
            locked: false,
            ..a_status()
        };
        status.managers.total = 3;
        assert!(refused(&status, false).contains("weft uninstall --leave"));
        assert_eq!(refused(&status, true), "");
        status.managers.total = 1;
        assert!(refused(&status, true).contains("only manager of"));
        assert!(!refused(&status, true).contains("--force"));
        status.peers.clear();
        assert_eq!(refused(&status, false), "");
    }
}
