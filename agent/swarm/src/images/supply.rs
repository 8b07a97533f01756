//! Reads single files of an image on this host, and takes them out of the classic store, which has no such files.

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;
use weft_engine::objects::Image;
use weft_engine::{ContentStore, EngineError};
use weft_model::workload::{Digest, Layer};
use weft_tasks::image::files::{Blob, Picker, zeros_after};
use weft_tasks::image::format_digest;

use super::export::Export;
use super::store::Store;
use super::{Failure, Parts, local};
use crate::shared::Shared;
use crate::space::Disk;

/// Size of each read from containerd.
const READ_BYTES: u64 = 1 << 20;

/// Those of some wanted files that one place has.
pub(super) struct Supply {
    place: Place,
    blobs: Vec<Blob>,
    /// Whether it has all of them.
    pub(super) is_complete: bool,
}

enum Place {
    Files(Store, Digest),
    Containerd(ContentStore),
}

impl Supply {
    /// Looks in weft's copy of an image. Without a list, all its files are wanted.
    pub(super) async fn of_files(shared: &Shared, image: Digest, wanted: Option<&[Layer]>) -> Self {
        let store = Store::of(&shared.config);
        let mut blobs = store.blobs(image).await.unwrap_or_default();
        let mut is_complete = blobs.iter().any(|blob| blob.digest == image);
        if let Some(wanted) = wanted {
            let find = |form| blobs.iter().find(|blob| blob.digest == form).copied();
            let found = wanted
                .iter()
                .filter_map(|file| file.forms().into_iter().find_map(find));
            blobs = found.collect();
            is_complete = blobs.len() == wanted.len();
        }
        let place = Place::Files(store, image);
        Self {
            place,
            blobs,
            is_complete,
        }
    }

    /// Looks among the files of all images in containerd's store.
    pub(super) async fn of_containerd(
        store: ContentStore,
        wanted: &[Layer],
    ) -> Result<Self, EngineError> {
        let mut blobs = Vec::new();
        for file in wanted {
            blobs.extend(local::pinned_form(&store, file).await?);
        }
        Ok(Self {
            place: Place::Containerd(store),
            is_complete: blobs.len() == wanted.len(),
            blobs,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.blobs.iter().map(|blob| blob.size).sum()
    }

    /// Returns the files like an archive of `docker save`.
    pub(super) fn archive(&self) -> Parts<'_> {
        let files = stream::iter(self.blobs.clone()).flat_map(|blob| {
            let content = match &self.place {
                Place::Files(store, image) => store.read(*image, blob),
                Place::Containerd(store) => read(store, blob),
            };
            let [header, end] =
                [blob.header(), zeros_after(blob.size)].map(|it| stream::iter([Ok(it)]));
            header.chain(content).chain(end)
        });
        files.boxed()
    }

    /// Adds the files to weft's copy of an image.
    pub(super) async fn copy_to(&self, store: &Store, image: Digest) -> Result<(), Failure> {
        store
            .disk()
            .await
            .check(self.bytes())
            .map_err(Failure::Here)?;
        let wanted = self.blobs.iter().map(|blob| Layer::plain(blob.digest));
        let picker = Picker::new(wanted.collect(), self.bytes());
        store.write(image, picker, self.archive()).await
    }
}

fn read(store: &ContentStore, blob: Blob) -> Parts<'_> {
    let offsets = stream::iter((0..blob.size).step_by(READ_BYTES as usize));
    let parts = offsets.then(move |offset| async move {
        let range = offset..blob.size.min(offset + READ_BYTES);
        let part = store
            .read_range(&format_digest(&blob.digest), range)
            .await?;
        part.ok_or_else(|| EngineError::NotFound("a layer was removed".to_owned()))
    });
    parts.map_ok(Into::into).err_into().boxed()
}

/// Fails unless Docker can save an image, and weft can store `kept_bytes` of it meanwhile.
pub(super) async fn check_export(
    shared: &Shared,
    image: &Image,
    kept_bytes: u64,
) -> Result<(), String> {
    let (docker, own) = (
        Disk::of_docker(shared).await,
        Store::of(&shared.config).disk().await,
    );
    // The classic store first writes the whole archive to its disk.
    let archive = if image.is_in_containerd() {
        0
    } else {
        image.size
    };
    if docker.is_same(&own) {
        return docker.check(archive.saturating_add(kept_bytes));
    }
    docker.check(archive).and(own.check(kept_bytes))
}

/// Adds files of an image in Docker to weft's `copy`. `turn` is that of [`Export`].
pub(super) async fn extract(
    shared: &Shared,
    image: &Image,
    wanted: Vec<Layer>,
    copy: Digest,
    turn: OwnedSemaphorePermit,
) -> Result<(), Failure> {
    let (picker, archive) = (
        Picker::new(wanted, image.size),
        Export::begin(shared, &image.id, turn),
    );
    Store::of(&shared.config).write(copy, picker, archive).await
}
