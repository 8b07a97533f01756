//! Exchanges a volume's archive with a client, through a manager.

use std::time::Duration;

use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::debug;
use weft_api::types::ArchiveContents;
use weft_copy::{CopyError, Misfit, Outline, Unpacked};
use weft_model::protocol::Feature;
use weft_model::workload::VolumeTransfer;
use weft_tasks::short_line;

use super::job::{ImportClient, Job};
use super::local;
use super::source::Wanted;
use super::staging::Staging;
use crate::executor::runner::{Fault, Step, transient};
use crate::feed;
use crate::pipe::{self, Cut, Pipe, Reader};

/// Time for another node to answer.
const ANSWER: Duration = Duration::from_secs(20);
const RECEIPT_BYTES: usize = 64 << 10;
/// Time for a client to connect. None does after a restart of this agent.
const ARRIVAL: Duration = Duration::from_secs(10);
/// Time after which a client that reads nothing no longer keeps tasks stopped.
const UNREAD: Duration = Duration::from_mins(5);

/// A node's answer to the archive of an import, as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct ImportReceipt {
    pub(crate) contents: Option<ArchiveContents>,
    /// See [`weft_api::types::Transfer::nested_in`].
    pub(crate) nested_in: Option<String>,
}

impl ImportReceipt {
    /// Reading it permits the node to replace the data.
    pub(crate) async fn read(reader: &mut Reader) -> Result<Self, Cut> {
        let text = reader.read_to_end(RECEIPT_BYTES).await?.ok_or(Cut)?;
        // Without `Feature::GuardedTransfers`, a node sends only the directory.
        Ok(serde_json::from_slice(&text).unwrap_or_else(|_| Self {
            contents: None,
            nested_in: (!text.is_empty()).then(|| short_line(&String::from_utf8_lossy(&text))),
        }))
    }
}

impl Job {
    /// Nothing stops before a client is there, and the volume has proved readable.
    pub(super) async fn prepare_export(&mut self) -> Step {
        let mut client = self.await_client().await?;
        let volume = local::original(&self.shared, &self.transfer, self.volume()).await?;
        self.on_disk(move || Ok(weft_copy::survey(&volume.data)?))
            .await?;
        // A reader sends nothing, so this is its end.
        if client.reader.read().now_or_never().is_some() {
            return Err(no_client());
        }
        self.client = Some(client);
        Ok(())
    }

    pub(super) async fn export(&mut self) -> Step {
        let (_input, mut output, _guard) =
            pipe::blocking::split(self.client.take().ok_or_else(no_client)?);
        let volume = local::original(&self.shared, &self.transfer, self.volume()).await?;
        output.patience = UNREAD;
        self.on_disk(move || {
            weft_copy::export(&volume.data, &mut output)?;
            Ok(output.finish().map_err(CopyError::Stream)?)
        })
        .await
    }

    /// Receives and checks the whole archive of an import, while tasks still run.
    pub(super) async fn unpack(&mut self) -> Step {
        let Pipe { mut writer, reader } = self.await_client().await?;
        let former = self.former_data().await?;
        let destination = self.destination(self.volume()).await?;
        let transfer = self.transfer.clone();
        let (input, _guard) = pipe::blocking::input(reader);
        let receipt = self.on_disk(move || {
            let unpacked = weft_copy::import(&destination, &transfer.directory, &former, input)?;
            accept(unpacked, &transfer, &former).map_err(|misfit| Fault::Final(misfit.to_string()))
        });
        let receipt = receipt.await?;
        if self.has(Feature::GuardedTransfers) {
            let receipt = serde_json::to_vec(&receipt).map_err(transient)?;
            self.importer = Some(ImportClient { writer, receipt });
            return Ok(());
        }
        let directory = receipt.nested_in.unwrap_or_default();
        writer.write(directory.as_bytes()).await?;
        writer.finish().await;
        self.in_staging(Staging::seal).await
    }

    /// Replaces the data only if the client still waits, so that any end of the command cancels the import.
    pub(super) async fn complete_import(&mut self) -> Step {
        if !self.in_staging(Staging::is_sealed).await? {
            let ImportClient {
                mut writer,
                receipt,
            } = self.importer.take().ok_or_else(no_client)?;
            let delivery = async {
                writer.write(&receipt).await?;
                writer.flush().await
            };
            if timeout(ANSWER, delivery).await != Ok(Ok(())) {
                return Err(no_client());
            }
            self.in_staging(Staging::seal).await?;
            writer.finish().await;
        }
        self.install().await
    }

    /// Describes the data that an import replaces, on this node or on its source.
    async fn former_data(&self) -> Step<Outline> {
        let own = self.find_replaced(self.volume()).await?;
        if let Some(source) = self.transfer.source
            && self.shared.check_up(source).is_ok()
        {
            // An import is the way out when the source fails, so it cannot depend on it.
            match timeout(ANSWER, self.fetch(self.volume(), Wanted::Outline)).await {
                Ok(Ok(outline)) => return feed::decode(&outline).map_err(Fault::Final),
                error => debug!(?error, "cannot compare an archive with the source's data"),
            }
        }
        self.on_disk(move || match own {
            Some(volume) if volume.data.try_exists()? => Ok(Outline::of(&volume.data)?),
            _ => Ok(Outline::default()),
        })
        .await
    }

    /// An archive has exactly one.
    fn volume(&self) -> &str {
        self.transfer
            .volumes
            .keys()
            .next()
            .map_or("", String::as_str)
    }

    async fn await_client(&mut self) -> Step<Pipe> {
        let client = timeout(ARRIVAL, self.arrivals.recv()).await;
        self.arrivals.close();
        client.ok().flatten().ok_or_else(no_client)
    }
}

fn no_client() -> Fault {
    Fault::Final("the connection to the command was lost".to_owned())
}

/// Fails if an archive does not fit, unless the operator has chosen its directory, or nothing depends on the volume.
fn accept(
    unpacked: Unpacked,
    transfer: &VolumeTransfer,
    former: &Outline,
) -> Result<ImportReceipt, Misfit> {
    let is_new = former.is_empty() && transfer.source.is_none() && transfer.slots.is_empty();
    let nested_in = match unpacked.misfit {
        Some(_) if !transfer.directory.is_empty() => None,
        Some(misfit) if !is_new => return Err(misfit),
        Some(Misfit::Nested(directory)) => Some(short_line(&directory)),
        _ => None,
    };
    let contents = ArchiveContents {
        files: unpacked.files,
        names: unpacked.names,
        further_names: unpacked.further_names,
    };
    Ok(ImportReceipt {
        contents: Some(contents),
        nested_in,
    })
}

#[cfg(test)]
mod tests {
    use weft_model::workload::Slot;
    use weft_model::{NodeId, ServiceId};

    use super::*;

    #[test]
    fn misfit_needs_a_named_directory_or_a_new_volume() {
        let is_accepted = |transfer: &VolumeTransfer, former: &Outline| {
            let unpacked = Unpacked {
                files: 0,
                names: Vec::new(),
                further_names: 0,
                misfit: Some(Misfit::Empty),
            };
            accept(unpacked, transfer, former).is_ok()
        };
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("rows"), "").unwrap();
        let rows = Outline::of(data.path()).unwrap();
        let nothing = Outline::default();

        let mut transfer = VolumeTransfer::default();
        assert!(is_accepted(&transfer, &nothing) && !is_accepted(&transfer, &rows));
        transfer.source = Some(NodeId::new([1; _]));
        assert!(!is_accepted(&transfer, &nothing));
        transfer.source = None;
        transfer.slots = [(ServiceId::new([1; _]), Slot::Number(1))].into();
        assert!(!is_accepted(&transfer, &nothing));
        transfer.directory = ".".to_owned();
        assert!(is_accepted(&transfer, &rows));
    }
}
