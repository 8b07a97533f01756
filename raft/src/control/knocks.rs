//! Admits a host that reaches no manager, because all of them are behind NAT without a forwarded port.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use weft_model::{CaDigest, Role};
use weft_transport::Transport;
use weft_transport::identity::JoinToken;

use super::running::{ActiveMembership, lock};
use super::{ControlPlane, JoinError, ProposeError};

/// Time for which a manager knocks at an invited host, and the pause between knocks.
pub const INVITATION: Duration = Duration::from_mins(10);
const PAUSE: Duration = Duration::from_secs(1);
/// Time for which the host waits for a knock.
const PATIENCE: Duration = Duration::from_secs(10);
/// Limit for the open invitations of one manager.
const INVITED_MAX: usize = 16;

impl ControlPlane {
    /// Knocks at the control port of a new host for [`INVITATION`], so that it can join through this manager's NAT.
    ///
    /// # Errors
    /// On a worker, and if too many invitations are open.
    pub fn invite(&self, host: SocketAddr) -> Result<(), ProposeError> {
        let running = self.inner.member()?;
        if running.role() == Role::Worker {
            return Err(ProposeError::Forbidden {
                node: running.node,
                reason: "only managers invite hosts; run the command on a manager".to_owned(),
            });
        }
        let mut invited = lock(&running.invited);
        if invited.len() >= INVITED_MAX && !invited.contains_key(&host) {
            return Err(ProposeError::Failed(format!(
                "cannot invite {host}: this manager has {INVITED_MAX} open invitations; wait until one has expired"
            )));
        }
        if invited.insert(host, Instant::now() + INVITATION).is_none() {
            running.spawn_for_now("invitation", |member| async move {
                member.keep_knocking(host).await
            });
        }
        Ok(())
    }

    /// Waits at the control port for a manager that [invites](Self::invite) this host. Returns where it answers.
    ///
    /// # Errors
    /// [`JoinError::NotInvited`], and if this host is a member or the port is in use.
    pub async fn await_invitation(
        &self,
        listen: SocketAddr,
        token: &JoinToken,
    ) -> Result<SocketAddr, JoinError> {
        if let Some(cluster) = self.inner.cluster() {
            return Err(JoinError::AlreadyMember { cluster });
        }
        let knock = Transport::await_knock(&*self.inner.config.host, listen, &token.digest);
        match timeout(PATIENCE, knock).await {
            Ok(manager) => Ok(manager?),
            Err(_) => Err(JoinError::NotInvited {
                port: listen.port(),
            }),
        }
    }
}

impl ActiveMembership {
    async fn keep_knocking(&self, host: SocketAddr) {
        loop {
            {
                let mut invited = lock(&self.invited);
                if invited.get(&host).is_none_or(|end| *end <= Instant::now()) {
                    invited.remove(&host);
                    return;
                }
            }
            let digest = self
                .hub
                .with_view(|view| Some(CaDigest::of(&view.cluster.as_ref()?.ca_cert)));
            if let Some(digest) = digest
                && let Err(error) = self.transport.knock(host, &digest)
            {
                tracing::debug!(%host, %error, "cannot knock at an invited host");
            }
            sleep(PAUSE).await;
        }
    }
}
