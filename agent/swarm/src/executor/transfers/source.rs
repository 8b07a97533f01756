//! Sends a volume to the target of its move.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::debug;
use weft_copy::{Outline, Pass, Survey};
use weft_model::workload::{TransferId, TransferKind, TransferPhase, VolumeTransfer};
use weft_model::{Labels, NodeId};
use weft_tasks::short_line;

use super::job::blocking;
use super::{LAG, OpenTransfer, VolumeWorker, WINDOW, local};
use crate::backend::Frames;
use crate::executor::runner::{Fault, Step, transient};
use crate::feed;
use crate::pipe::{self, Pipe};

/// Opens [`Topic::VolumeCopy`](weft_model::topic::Topic::VolumeCopy). The answer begins with a [`Step`] in one frame.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopyRequest {
    pub(super) transfer: TransferId,
    pub(super) phase: TransferPhase,
    pub(super) volume: String,
    pub(super) wanted: Wanted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Wanted {
    /// An [`Offer`] as JSON.
    Offer,
    /// A pass of [`weft_copy::send()`].
    Data,
    /// The [`Outline`] of a volume that an import on the caller replaces.
    Outline,
}

/// Describes a volume before its copy.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) size: Survey,
    pub(super) labels: Labels,
    /// See [`weft_engine::objects::Info::remapped_root`].
    pub(super) remapped_root: Option<(u32, u32)>,
}

impl CopyRequest {
    fn is_permitted(&self, transfer: &VolumeTransfer, caller: NodeId) -> bool {
        let is_target = if self.wanted == Wanted::Outline {
            transfer.kind == TransferKind::Import && transfer.target == Some(caller)
        } else {
            transfer.moves_to(caller)
        };
        is_target && transfer.volumes.contains_key(&self.volume) && transfer.phase == self.phase
    }
}

impl VolumeWorker {
    pub(crate) fn serve_copy(
        self: Arc<Self>,
        caller: NodeId,
        request: CopyRequest,
        incoming: Frames,
    ) -> Frames {
        Pipe::accept(incoming, WINDOW, move |pipe| async move {
            // Without permission, the caller only sees a cut.
            let Some(open) = self.find(request.transfer).await else {
                return;
            };
            let mut row = open.row.clone();
            if !matches!(
                timeout(LAG, row.wait_for(|it| request.is_permitted(it, caller))).await,
                Ok(Ok(_))
            ) {
                return;
            }
            tokio::select! {
                sent = self.send(&open, &request, pipe) => debug!(?sent, ?request, "answered a request for a volume"),
                _ = row.wait_for(|it| !request.is_permitted(it, caller)) => {}
            }
        })
    }

    async fn send(&self, open: &OpenTransfer, request: &CopyRequest, mut pipe: Pipe) -> Step {
        let place = open
            .readers
            .clone()
            .try_acquire_owned()
            .map_err(transient)?;
        let transfer = open.row.borrow().clone();
        let volume = local::original(&self.shared, &transfer, &request.volume).await;
        if request.wanted == Wanted::Offer {
            let offer = async {
                let volume = volume?;
                let remapped_root = local::engine_info(&self.shared).await?.remapped_root();
                let size = blocking(place, move || Ok(weft_copy::survey(&volume.data)?)).await?;
                serde_json::to_vec(&Offer {
                    size,
                    labels: volume.labels,
                    remapped_root,
                })
                .map_err(transient)
            };
            let offer = announce(&mut pipe, offer.await).await?;
            pipe.writer.write(&offer).await?;
            pipe.writer.finish().await;
            return Ok(());
        }
        let volume = announce(&mut pipe, volume).await?;
        if request.wanted == Wanted::Outline {
            let outline = blocking(place, move || Ok(Outline::of(&volume.data)?)).await?;
            let outline = feed::encode(&outline).map_err(transient)?;
            pipe.writer.write(&outline).await?;
            pipe.writer.finish().await;
            return Ok(());
        }
        let pass = if request.phase == TransferPhase::Finishing {
            Pass::Final
        } else {
            Pass::Advance
        };
        let (input, output, _guard) = pipe::blocking::split(pipe);
        blocking(place, move || {
            Ok(weft_copy::send(&volume.data, pass, input, output)?)
        })
        .await
    }
}

/// Tells the caller whether its request can be served.
async fn announce<T>(pipe: &mut Pipe, mut result: Step<T>) -> Step<T> {
    if let Err(Fault::Final(why) | Fault::Transient(why)) = &mut result {
        *why = short_line(&format!("at its source: {why}"));
    }
    let verdict = feed::encode(&result.as_ref().map(drop)).map_err(transient)?;
    pipe.writer.write(&verdict).await?;
    result
}

impl From<pipe::Cut> for Fault {
    fn from(_: pipe::Cut) -> Self {
        transient("the connection to the other node was lost")
    }
}

#[cfg(test)]
mod tests {
    use weft_model::workload::Found;

    use super::*;

    #[test]
    fn node_gets_only_the_volume_that_moves_to_it() {
        let [target, other] = [1, 2].map(|byte| NodeId::new([byte; _]));
        let mut transfer = VolumeTransfer {
            volumes: [("db".to_owned(), Found::Local(None))].into(),
            target: Some(target),
            ..VolumeTransfer::default()
        };
        let request = |volume: &str, phase| CopyRequest {
            transfer: 0,
            phase,
            volume: volume.to_owned(),
            wanted: Wanted::Data,
        };
        let usual = request("db", TransferPhase::Preparing);
        assert!(usual.is_permitted(&transfer, target));
        assert!(!usual.is_permitted(&transfer, other));
        assert!(!usual.is_permitted(
            &VolumeTransfer {
                kind: TransferKind::Import,
                ..transfer.clone()
            },
            target
        ));
        assert!(!request("mail", TransferPhase::Preparing).is_permitted(&transfer, target));
        assert!(!request("db", TransferPhase::Finishing).is_permitted(&transfer, target));
        let outline = CopyRequest {
            wanted: Wanted::Outline,
            ..usual
        };
        let import = VolumeTransfer {
            kind: TransferKind::Import,
            ..transfer.clone()
        };
        assert!(outline.is_permitted(&import, target) && !outline.is_permitted(&import, other));
        transfer.phase = TransferPhase::Retiring;
        assert!(!request("db", TransferPhase::Retiring).is_permitted(&transfer, target));
    }
}
