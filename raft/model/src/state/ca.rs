//! CA rotation: the former CA stays trusted until the last node has a certificate from the new one.

use super::cluster::{check_der, check_secrets};
use super::refuse::{conflict, in_use, outdated};
use super::{CommandDecision, State};
use crate::cause::first_of;
use crate::command::{NewCa, Object, Refusal, Secrets};
use crate::rows::{CaDigest, Change, Cluster, FormerCa, NodeId};

/// Maximum number of nodes named in an error message; the others are only counted.
const NAMED: usize = 5;

impl State {
    pub(super) fn rotate_ca(
        &self,
        cluster: &Cluster,
        new: &NewCa,
    ) -> Result<CommandDecision, Refusal> {
        if cluster.former_ca.is_some() {
            let waiting = first_of(self.view.awaited().map(|node| &node.name), NAMED);
            return Err(in_use(format_args!(
                "a CA rotation is in progress: {waiting} still have certificates from the former \
                 CA; start these nodes, or remove them with `weft node rm`",
            )));
        }
        if CaDigest::of(&cluster.ca_cert) != new.replaces {
            return Err(outdated(
                "the CA was replaced in the meantime; check it with `weft ca`",
            ));
        }
        let secrets = self.secrets.as_ref();
        let secrets = secrets.ok_or_else(|| conflict("this replica has no cluster secrets"))?;
        check_der("CA certificate", &new.cert)?;
        check_der("CA certificate signed by the former CA", &new.successor)?;
        check_secrets(&new.secrets)?;
        let changed = Change::Cluster(Cluster {
            ca_cert: new.cert.clone(),
            former_ca: Some(FormerCa {
                cert: cluster.ca_cert.clone(),
                successor: new.successor.clone(),
            }),
            ..cluster.clone()
        });
        Ok(CommandDecision {
            secrets: Some(Secrets {
                unlock_key: secrets.unlock_key,
                ..new.secrets.clone()
            }),
            ..CommandDecision::new(Object::None, vec![changed])
        })
    }

    /// Stops trusting the former CA if `changes` replace or remove its last certificate.
    pub(super) fn settle_ca(&self, changes: &mut Vec<Change>) {
        let Some(cluster) = &self.view.cluster else {
            return;
        };
        if cluster.former_ca.is_none() {
            return;
        }
        let current = CaDigest::of(&cluster.ca_cert);
        let settled = |id: NodeId| {
            changes.iter().any(|change| match change {
                Change::Node(node) => node.id == id && node.is_certified_by(current),
                Change::NodeGone(gone) => *gone == id,
                _ => false,
            })
        };
        let concerns = |change: &Change| matches!(change, Change::Node(_) | Change::NodeGone(_));
        if changes.iter().any(concerns) && self.view.awaited().all(|node| settled(node.id)) {
            changes.push(Change::Cluster(Cluster {
                former_ca: None,
                ..cluster.clone()
            }));
        }
    }
}
