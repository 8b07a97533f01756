//! Fetches the volumes that move to this node.

use std::time::Duration;

use tokio::time::Instant;
use weft_model::topic::Topic;
use weft_model::workload::Definition;
use weft_model::{PublishMode, ServiceId};
use weft_netns::listeners::listeners;
use weft_tasks::container::is_engine_socket;
use weft_tasks::spec::{MountKind, PortConfig, Spec};
use weft_tasks::version::Version;

use super::job::Job;
use super::source::{CopyRequest, Offer, Wanted};
use super::staging::Staging;
use super::{WINDOW, local};
use crate::executor::image::Pull;
use crate::executor::listening::protocol_number;
use crate::executor::runner::{Fault, Progress, Step, transient};
use crate::feed::{self, Question};
use crate::pipe::{self, Pipe};
use crate::space::Disk;

const DESCRIPTION_BYTES: usize = 1 << 20;
/// Much may change during a longer pass, so another follows before the tasks stop.
const SHORT_PASS: Duration = Duration::from_secs(30);
const ADVANCE_PASSES: usize = 3;

impl Job {
    /// Checks this host, and copies while the tasks run.
    pub(super) async fn copy_in_advance(&self) -> Step {
        for service in self.transfer.services() {
            self.prepare_service(service).await?;
        }
        self.check_offers().await?;
        for _ in 0..ADVANCE_PASSES {
            let began = Instant::now();
            let received = self.pass().await?;
            // A pass that mostly reads would be no shorter the next time.
            if began.elapsed() < SHORT_PASS || received < self.progress.borrow().total / 20 {
                break;
            }
        }
        // One may have appeared during the copy.
        for name in self.transfer.volumes.keys() {
            self.check_namesake(name).await?;
        }
        Ok(())
    }

    pub(super) async fn complete_copy(&self) -> Step {
        if !self.in_staging(Staging::is_sealed).await? {
            self.pass().await?;
            self.in_staging(Staging::seal).await?;
        }
        self.install().await
    }

    /// Fails unless this host has a service's bound paths and ports, and gets its image.
    async fn prepare_service(&self, id: ServiceId) -> Step {
        let definition: Option<Definition> = feed::ask(&self.shared, &Question::Arriving(id))
            .await
            .map_err(transient)?;
        let Some(definition) = definition else {
            return Ok(());
        };
        let version = Version::of(&definition).map_err(Fault::Final)?;
        for mount in &version.spec.container().mounts {
            let path = &mount.source;
            let is_needed = mount.kind == Some(MountKind::Bind)
                && !mount.bind_options.create_mountpoint
                && !path.contains("{{")
                && !is_engine_socket(path, &self.shared.config.docker.socket);
            if is_needed && matches!(tokio::fs::try_exists(path).await, Ok(false)) {
                return Err(Fault::Final(format!(
                    "service {} binds {path}, which is missing; create it first",
                    version.spec.name
                )));
            }
        }
        check_host_ports(&version.spec)?;
        Pull::default()
            .image_of(
                &self.shared,
                &version,
                &definition.registry_auth.0,
                &Progress::default(),
            )
            .await
            .map(drop)
    }

    /// Fails unless all volumes can be copied, and fit on the disk.
    async fn check_offers(&self) -> Step {
        let remapped_root = local::engine_info(&self.shared).await?.remapped_root();
        let mut bytes: u64 = 0;
        let mut inodes: u64 = 0;
        for name in self.transfer.volumes.keys() {
            self.check_namesake(name).await?;
            let offer = self.fetch_offer(name).await?;
            if offer.remapped_root != remapped_root {
                return Err(Fault::Final(
                    "Docker's userns-remap differs from the source's; give both the same ranges"
                        .to_owned(),
                ));
            }
            let copy = self.create_copy(name).await?;
            let disk = Disk::of(&copy).await;
            let present = self.on_disk(move || Ok(weft_copy::survey(&copy)?)).await?;
            bytes = bytes.saturating_add(offer.size.bytes.saturating_sub(present.bytes));
            inodes = inodes.saturating_add(offer.size.inodes.saturating_sub(present.inodes));
            disk.check(bytes).map_err(Fault::Final)?;
            if inodes > disk.free_inodes {
                return Err(Fault::Final(format!(
                    "it needs {inodes} free inodes, and Docker's disk has {}",
                    disk.free_inodes
                )));
            }
            self.with_copy(name, move |staging, name| staging.store_offer(name, &offer))
                .await?;
        }
        Ok(())
    }

    async fn fetch_offer(&self, name: &str) -> Step<Offer> {
        serde_json::from_slice(&self.fetch(name, Wanted::Offer).await?).map_err(transient)
    }

    /// Returns the source's description of a volume.
    pub(super) async fn fetch(&self, name: &str, wanted: Wanted) -> Step<Vec<u8>> {
        let mut pipe = self.request(name, wanted).await?;
        let text = pipe.reader.read_to_end(DESCRIPTION_BYTES).await?;
        text.ok_or_else(|| {
            Fault::Final(format!(
                "the description of volume {name}, with its labels, exceeds {DESCRIPTION_BYTES} bytes"
            ))
        })
    }

    /// Brings all copies up to date. Returns the bytes that have arrived.
    async fn pass(&self) -> Step<u64> {
        let mut starts = Vec::new();
        let mut total: u64 = 0;
        for name in self.transfer.volumes.keys() {
            starts.push(total);
            total = total.saturating_add(self.with_copy(name, Staging::offer).await?.size.bytes);
        }
        self.progress.send_modify(|it| it.total = total);
        let mut received = 0;
        for (name, start) in self.transfer.volumes.keys().zip(starts) {
            let destination = self.destination(name).await?;
            let progress = self.progress.clone();
            let note =
                move |bytes| progress.send_modify(|it| it.bytes = start.saturating_add(bytes));
            let (input, output, _guard) =
                pipe::blocking::split(self.request(name, Wanted::Data).await?);
            received += self
                .on_disk(move || Ok(weft_copy::receive(&destination, input, output, note)?))
                .await?;
        }
        Ok(received)
    }

    async fn request(&self, name: &str, wanted: Wanted) -> Step<Pipe> {
        let source = self
            .transfer
            .source
            .ok_or_else(|| Fault::Final("the move has no source".to_owned()))?;
        let request = CopyRequest {
            transfer: self.transfer.id,
            phase: self.transfer.phase,
            volume: name.to_owned(),
            wanted,
        };
        let body = feed::encode(&request).map_err(transient)?;
        let opened = Pipe::open(&self.shared, source, (Topic::VolumeCopy, body), WINDOW).await;
        let mut pipe = opened.map_err(|why| {
            transient(format!(
                "cannot reach node {}: {why}",
                self.shared.name_of(source)
            ))
        })?;
        let verdict = pipe.reader.read().await?.unwrap_or_default();
        feed::decode::<Step>(&verdict).map_err(transient)??;
        Ok(pipe)
    }
}

/// The planner knows only the ports of tasks.
fn check_host_ports(spec: &Spec) -> Step {
    for (protocol, port) in spec.ports(PublishMode::Host).filter_map(PortConfig::key) {
        let sockets = listeners(protocol_number(protocol)).map_err(transient)?;
        if sockets.iter().any(|it| it.address.port() == port) {
            return Err(Fault::Final(format!(
                "service {} needs the host's port {port}/{protocol}, which another program uses; stop that first",
                spec.name
            )));
        }
    }
    Ok(())
}
