use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{
    InitRequest, InvitationRequest, JoinRequest, KeyChange, LeaveRequest, Role, Token,
};
use weft_base::terminal;
use weft_host::config::SWARM_SOCKET_NAME;

use super::unlock;
use crate::args::{InitArgs, JoinArgs, LeaveArgs, TokenArgs, value};
use crate::departing_data::DepartingData;
use crate::{docker_context, secret};

pub(super) async fn init(
    client: &Client,
    args: InitArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let request = InitRequest {
        advertise_addr: args.address.place.advertise_addr,
        listen_addr: args.address.place.listen_addr,
        data_path_addr: args.address.place.data_path_addr,
        data_path_port: args.data_path_port,
        esp_port: args.esp_port,
        default_addr_pools: args.default_addr_pool,
        default_addr_pool_mask_length: args.default_addr_pool_mask_length,
        cert_expiry_s: args.cert_expiry.map(|expiry| expiry.as_secs()),
        availability: args.address.availability,
        autolock: args.autolock,
        encryption: args.encryption,
        force_new_cluster: false,
    };
    let joined = client.init(&request).await?;
    writeln!(
        out,
        "Cluster {} created; this host is its first manager: {} ({}).\n",
        joined.cluster, joined.name, joined.node
    )?;
    instructions(&client.token(Role::Worker, false).await?, out)?;
    writeln!(
        out,
        "\nTo add a manager, run 'weft token manager' here and follow the instructions."
    )?;
    let socket = client.socket().with_file_name(SWARM_SOCKET_NAME);
    // Docker's own socket has the same name, but no lock.
    if socket.exists() && socket.with_added_extension("lock").exists() {
        docker_context::explain("this host", &socket, out)?;
    }
    if args.autolock {
        writeln!(out)?;
        unlock::explain(&client.unlock_key(KeyChange::Keep).await?, out)?;
    }
    Ok(())
}

pub(super) async fn join(
    client: &Client,
    args: JoinArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let token = match args.token.as_str() {
        value::STANDARD_INPUT => value::token(&secret::ask("Join token")?)
            .map_err(|reason| CliError::usage(format!("standard input: {reason}")))?,
        _ => args.token,
    };
    let request = JoinRequest {
        token,
        remotes: args.remotes,
        invited: args.invited,
        advertise_addr: args.address.place.advertise_addr,
        listen_addr: args.address.place.listen_addr,
        data_path_addr: args.address.place.data_path_addr,
        availability: args.address.availability,
    };
    let joined = client.join(&request).await?;
    writeln!(
        out,
        "This host is now a {} of cluster {}: {} ({}).",
        joined.role, joined.cluster, joined.name, joined.node
    )?;
    for warning in &joined.warnings {
        terminal::warn(&warning.message);
    }
    Ok(())
}

pub(super) async fn leave(
    client: &Client,
    args: LeaveArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let data = DepartingData::of(client, "self").await;
    let request = LeaveRequest {
        force: args.force,
        skip_backup: false,
    };
    let saved = client.leave(&request).await?;
    data.print();
    if let Some(saved) = saved {
        writeln!(out, "{saved}")?;
    }
    writeln!(out, "This host has left the cluster.")?;
    Ok(())
}

pub(super) async fn token(
    client: &Client,
    args: TokenArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let invitation = match args.invite {
        Some(address) => Some(client.invite(&InvitationRequest { address }).await?),
        None => None,
    };
    let token = client.token(args.role, args.rotate).await?;
    if args.quiet {
        writeln!(out, "{}", token.token)?;
        return Ok(());
    }
    if args.rotate {
        writeln!(out, "The old {} token is no longer valid.\n", args.role)?;
    }
    let Some(invitation) = invitation else {
        return instructions(&token, out);
    };
    writeln!(
        out,
        "To add a {}, run this command on the new host within {} minutes:\n\n    weft join --token {} --invited",
        token.role,
        invitation.expires_in_s / 60,
        token.token
    )?;
    Ok(())
}

/// Prints the `weft join` command for a new host, always on one line so that it can be pasted.
fn instructions(token: &Token, out: &mut dyn Write) -> Result<(), CliError> {
    let manager = match (token.managers.first(), &token.dns_name) {
        (Some(address), Some(name)) => format!("{}:{}", terminal::line(name), address.port()),
        (Some(address), None) => address.to_string(),
        (None, _) => "HOST:2377".to_owned(),
    };
    writeln!(
        out,
        "To add a {}, run this command on the new host:\n\n    weft join --token {} {manager}",
        token.role, token.token
    )?;
    if token.is_behind_nat {
        terminal::tell(&format!(
            "this manager is behind NAT; for a host at another site, use the address of a manager that it reaches, \
             or run 'weft token {} --invite ADDRESS' with that host's public address",
            token.role
        ));
    }
    Ok(())
}
