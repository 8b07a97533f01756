//! Returns join tokens, and invites hosts through NAT.

use weft_api::types::{ApiError, Invitation, InvitationRequest, Role, Token};
use weft_model::is_public;
use weft_raft::control::INVITATION;

use super::daemon::Daemon;
use super::{member, status};

pub(super) async fn token(daemon: &Daemon, role: Role, rotate: bool) -> Result<Token, ApiError> {
    let token = if rotate {
        daemon.control.rotate_token(role).await?
    } else {
        daemon.control.token(role).await?
    };
    daemon.member_view(|view, this| {
        let here = view.nodes.get(&this);
        Ok(Token {
            role,
            token,
            managers: status::manager_addresses(view, Some(this)),
            dns_name: here.and_then(|row| row.dns_name.clone()),
            is_behind_nat: here.is_some_and(|row| {
                (row.is_remote() || view.spans_sites()) && !is_public(row.addr.ip())
            }),
        })
    })
}

pub(super) async fn invite(
    daemon: &Daemon,
    request: InvitationRequest,
) -> Result<Invitation, ApiError> {
    for host in member::resolve(&[request.address]).await? {
        if host.ip().is_unspecified() || host.ip().is_multicast() || host.port() == 0 {
            return Err(ApiError::invalid(format!(
                "cannot invite {host}, which is not the address of one host; use HOST[:PORT], such as 192.0.2.4"
            )));
        }
        daemon.control.invite(host)?;
    }
    Ok(Invitation {
        expires_in_s: INVITATION.as_secs(),
    })
}
