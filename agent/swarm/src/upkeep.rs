//! Answers the local API's requests for transfers, drains and rebalancing, on a manager.

mod describe;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use weft_api::types::{
    ApiError, Cause, DrainReport, ErrorCode, RebalanceRequest, Rebalanced, Transfer,
    TransferRequest,
};
use weft_api::{ApiFuture, Archive, UpkeepBackend, lookup};
use weft_model::limits::PATH_BYTES;
use weft_model::workload::{TransferId, TransferKind, TransferPhase, WorkloadCommand, Workloads};
use weft_model::{NodeId, ServiceId};
use weft_tasks::plan::Input;
use weft_tasks::plan::upkeep::{TransferError, TransferOrder, Upkeep};
use weft_tasks::short_line;

use crate::executor::{ImportReceipt, VolumeWorker};
use crate::pipe::{Cut, Pipe};
use crate::shared::{Shared, random};

/// Time for which a command is decided anew while the planner keeps coming first.
const CONTENTION: Duration = Duration::from_secs(15);

/// An answer, and the command that must be committed before it.
type Decided<T> = Result<(T, Option<WorkloadCommand>), TransferError>;

pub(crate) struct Operations {
    pub(crate) shared: Arc<Shared>,
    pub(crate) volumes: Arc<VolumeWorker>,
}

impl UpkeepBackend for Operations {
    fn transfers(&self) -> ApiFuture<'_, Vec<Transfer>> {
        Box::pin(self.read(describe::transfers))
    }

    fn transfer_begin(&self, request: TransferRequest) -> ApiFuture<'_, Transfer> {
        Box::pin(async move {
            match (request.kind, &request.to) {
                (TransferKind::Move, None) => return Err(ApiError::invalid("a move needs `to`")),
                (TransferKind::Export, Some(_)) => {
                    return Err(ApiError::invalid("an export has no `to`; use `from`"));
                }
                _ => {}
            }
            if request.directory.len() > PATH_BYTES {
                return Err(ApiError::invalid(format!(
                    "the directory has {} bytes; at most {PATH_BYTES} are accepted",
                    request.directory.len()
                )));
            }
            let order = TransferOrder {
                kind: request.kind,
                volume: request.volume,
                from: request.from.map(|name| self.node(&name)).transpose()?,
                to: request.to.map(|name| self.node(&name)).transpose()?,
                may_stop: request.stop,
                directory: request.directory,
            };
            self.transfer(self.commit(move |mut all| all.begin(&order)).await?)
                .await
        })
    }

    fn transfer_cancel(&self, id: TransferId) -> ApiFuture<'_, Transfer> {
        Box::pin(async move {
            self.transfer(id).await?;
            self.transfer(
                self.commit(move |all| Ok((id, Some(all.cancel(id)?))))
                    .await?,
            )
            .await
        })
    }

    fn export(&self, id: TransferId) -> ApiFuture<'_, Archive> {
        Box::pin(async move {
            let parts = stream::try_unfold(
                self.open_archive(id, TransferKind::Export).await?,
                |mut pipe| async {
                    Ok(pipe
                        .reader
                        .read()
                        .await
                        .map_err(cut)?
                        .map(|part| (part, pipe)))
                },
            );
            Ok(parts.boxed())
        })
    }

    fn import(&self, id: TransferId, mut archive: Archive) -> ApiFuture<'_, Transfer> {
        Box::pin(async move {
            let Pipe {
                mut writer,
                mut reader,
            } = self.open_archive(id, TransferKind::Import).await?;
            let sending = async {
                while let Some(part) = archive.try_next().await? {
                    writer.write(&part).await.map_err(cut)?;
                }
                writer.finish().await;
                Ok::<_, ApiError>(())
            };
            let answering = async { ImportReceipt::read(&mut reader).await.map_err(cut) };
            let ((), receipt) = tokio::try_join!(sending, answering)?;
            Ok(Transfer {
                contents: receipt.contents,
                nested_in: receipt.nested_in,
                ..self.transfer(id).await?
            })
        })
    }

    fn drain_report(&self, node: String) -> ApiFuture<'_, DrainReport> {
        Box::pin(async move {
            let node = self.node(&node)?;
            self.read(move |input| describe::drain(input, node)).await
        })
    }

    fn rebalance(&self, request: RebalanceRequest) -> ApiFuture<'_, Rebalanced> {
        Box::pin(async move {
            let services = self.services(&request.services)?;
            self.commit(move |mut all| {
                let mut planned = all.rebalance(services.iter().copied());
                let command = if request.dry_run {
                    None
                } else {
                    planned.command.take()
                };
                Ok((describe::rebalance(planned), command))
            })
            .await
        })
    }
}

impl Operations {
    fn workloads(&self) -> Result<Arc<Workloads>, ApiError> {
        self.shared
            .backend
            .local_node()
            .ok_or_else(ApiError::not_member)?;
        self.shared
            .backend
            .workloads()
            .ok_or_else(ApiError::not_manager)
    }

    fn node(&self, name: &str) -> Result<NodeId, ApiError> {
        self.workloads()?;
        let this = self.shared.backend.local_node();
        self.shared
            .plugin()
            .with_view(|view| Ok(lookup::node(view, this, name)?.id))
    }

    /// No name means all.
    fn services(&self, names: &[String]) -> Result<BTreeSet<ServiceId>, ApiError> {
        let all = self.workloads()?;
        if names.is_empty() {
            return Ok(all.services.keys().copied().collect());
        }
        let find = |name: &String| {
            let row = self
                .shared
                .plugin()
                .with_view(|view| lookup::service(view, name).cloned())?;
            if !all.services.contains_key(&row.id) {
                return Err(ApiError::invalid(format!(
                    "service {} runs no tasks; name one of 'docker service ls'",
                    row.name
                )));
            }
            Ok(row.id)
        };
        names.iter().map(find).collect()
    }

    async fn transfer(&self, id: TransferId) -> Result<Transfer, ApiError> {
        let id = id.to_string();
        let found = self.transfers().await?.into_iter().find(|it| it.id == id);
        found.ok_or_else(|| {
            ApiError::not_found(format!(
                "no transfer {id}; /v1/transfers lists the recent ones"
            ))
        })
    }

    async fn open_archive(&self, id: TransferId, kind: TransferKind) -> Result<Pipe, ApiError> {
        let all = self.workloads()?;
        let row = all
            .transfers
            .get(&id)
            .filter(|it| it.kind == kind && it.phase == TransferPhase::Preparing);
        let node = row.and_then(|it| it.actor()).ok_or_else(|| {
            ApiError::not_found(format!(
                "no {kind} {id} waits for its client; begin a new one"
            ))
        })?;
        let opened = self.volumes.open_archive(node, id).await;
        opened.map_err(|why| {
            ApiError::failed(format!(
                "cannot reach node {}: {why}",
                self.shared.name_of(node)
            ))
        })
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(Input<'_>) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let workloads = self.workloads()?;
        let seed = u64::from_ne_bytes(random()?);
        let shared = self.shared.clone();
        let answer =
            tokio::task::spawn_blocking(move || shared.with_plan_input(&workloads, seed, read));
        answer
            .await
            .map_err(|error| ApiError::failed(error.to_string()))
    }

    async fn commit<T: Send + 'static>(
        &self,
        decide: impl FnOnce(Upkeep<'_>) -> Decided<T> + Clone + Send + 'static,
    ) -> Result<T, ApiError> {
        self.workloads()?;
        let deadline = Instant::now() + CONTENTION;
        loop {
            // Without a leader, the proposal fails with the reason.
            self.shared.backend.catch_up().await;
            let decide = decide.clone();
            let (answer, command) = self
                .read(|input| decide(Upkeep::new(input)))
                .await?
                .map_err(refusal)?;
            let Some(command) = command else {
                return Ok(answer);
            };
            match self.shared.backend.submit(command).await {
                Err(error) if error.cause == Cause::Outdated && Instant::now() < deadline => {}
                submitted => return submitted.map(|_| answer),
            }
        }
    }
}

fn cut(_: Cut) -> ApiError {
    ApiError::failed("the volume's node has ended the stream early")
}

fn refusal(error: TransferError) -> ApiError {
    let code = match error {
        TransferError::Name(_) | TransferError::Path(_) => ErrorCode::Invalid,
        TransferError::Unknown(_) => ErrorCode::NotFound,
        TransferError::InUse { .. } => ErrorCode::InUse,
        _ => ErrorCode::Conflict,
    };
    ApiError::new(code, short_line(&error.to_string()))
}
