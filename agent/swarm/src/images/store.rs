//! Keeps images as files in the data directory, where no prune reaches them.
//!
//! Each file is `images/IMAGE/HASH`. Images share their layers through hard links.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use ring::digest::{Context, SHA256};
use tempfile::{NamedTempFile, TempPath};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use weft_base::{files, hex};
use weft_host::config::Config;
use weft_host::files::{IMAGES, PARTIAL_IMAGE};
use weft_model::workload::{Digest, Layer};
use weft_tasks::image::files::{Blob, Mismatch, Picker, Piece};
use weft_tasks::image::parse_hex;

use super::{Failure, Parts};
use crate::pipe::FRAME_BYTES;
use crate::space::Disk;

/// Unflushed bytes of a file. On a slow disk, more would delay the flushes of Raft's log.
const FLUSH_BYTES: usize = 8 << 20;

#[derive(Clone)]
pub(super) struct Store {
    data_dir: PathBuf,
    root: PathBuf,
}

/// A file that has not been verified. Dropping it removes it.
struct Partial {
    path: TempPath,
    file: BufWriter<File>,
    unflushed: usize,
}

impl Store {
    pub(super) fn of(config: &Config) -> Self {
        Self::within(&config.data_dir)
    }

    fn within(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            root: data_dir.join(IMAGES),
        }
    }

    pub(super) async fn disk(&self) -> Disk {
        // Operators may mount another disk there.
        let exists = tokio::fs::try_exists(&self.root).await.unwrap_or(false);
        Disk::of(if exists { &self.root } else { &self.data_dir }).await
    }

    /// Lists the images, also incomplete ones.
    pub(super) async fn images(&self) -> io::Result<Vec<Digest>> {
        let listed = self.blocking(|store| list(&store.root)).await?;
        Ok(listed.iter().map(|entry| entry.digest).collect())
    }

    /// Lists the files of an image.
    pub(super) async fn blobs(&self, image: Digest) -> io::Result<Vec<Blob>> {
        self.blocking(move |store| list(&store.dir(image))).await
    }

    /// Gives an image those of its files that other images have. Returns the remaining ones.
    pub(super) async fn link(
        &self,
        image: Digest,
        mut wanted: Vec<Layer>,
    ) -> io::Result<Vec<Layer>> {
        let link = move |store: Self| {
            wanted.retain(|file| {
                !file
                    .forms()
                    .iter()
                    .any(|it| store.path(image, *it).exists())
            });
            if wanted.is_empty() {
                return Ok(wanted);
            }
            store.create(image)?;
            for other in list(&store.root)? {
                let link =
                    |form| fs::hard_link(store.path(other.digest, form), store.path(image, form));
                wanted.retain(|file| !file.forms().into_iter().any(|form| link(form).is_ok()));
            }
            Ok(wanted)
        };
        self.blocking(link).await
    }

    /// Stores the files that `picker` wants. Those that are complete remain after a failure.
    pub(super) async fn write(
        &self,
        image: Digest,
        mut picker: Picker,
        mut archive: Parts<'_>,
    ) -> Result<(), Failure> {
        self.blocking(move |store| store.create(image)).await?;
        let mut current = None;
        while let Some(part) = archive.try_next().await? {
            for piece in picker.feed(part)? {
                current = match (piece, current) {
                    (Piece::Begin(size), _) => {
                        self.disk().await.check(size).map_err(Failure::Here)?;
                        Some(self.blocking(|store| Partial::new(&store.root)).await?)
                    }
                    (Piece::Data(data), Some(partial)) => {
                        Some(Partial::append(partial, &data).await?)
                    }
                    (
                        Piece::End {
                            blob,
                            file: Some(_),
                        },
                        Some(partial),
                    ) => {
                        self.commit(partial, self.path(image, blob.digest)).await?;
                        None
                    }
                    _ => None,
                };
            }
            // Hashing takes time, and Raft has the same threads.
            tokio::task::yield_now().await;
        }
        if !picker.missing().is_empty() {
            return Err(Mismatch::Incomplete.into());
        }
        Ok(())
    }

    async fn commit(&self, mut partial: Partial, path: PathBuf) -> io::Result<()> {
        partial.flush().await?;
        let rename = move |_| {
            partial.path.persist(&path)?;
            files::flush_directory_of(&path)
        };
        self.blocking(rename).await
    }

    /// Reads a file. A damaged one fails before its last part, and is removed so that the manager gets it anew.
    pub(super) fn read(&self, image: Digest, blob: Blob) -> Parts<'_> {
        let next = move |(mut file, mut hash, left): (File, Context, Option<u64>)| async move {
            let Some(left) = left else { return Ok(None) };
            let mut part = vec![0; left.min(FRAME_BYTES as u64) as usize];
            file.read_exact(&mut part).await?;
            hash.update(&part);
            let left = left - part.len() as u64;
            if left == 0 && hash.clone().finish().as_ref() != blob.digest {
                self.discard(blob.digest).await?;
                return Err(io::Error::other("a file was damaged"));
            }
            Ok(Some((
                Bytes::from(part),
                (file, hash, (left > 0).then_some(left)),
            )))
        };
        let parts =
            move |file| stream::try_unfold((file, Context::new(&SHA256), Some(blob.size)), next);
        let opened = stream::once(File::open(self.path(image, blob.digest)));
        opened.map_ok(parts).try_flatten().err_into().boxed()
    }

    async fn discard(&self, file: Digest) -> io::Result<()> {
        let discard = move |store: Self| {
            let mut images = list(&store.root)?.into_iter();
            images.try_for_each(|image| files::remove(&store.path(image.digest, file)).map(drop))
        };
        self.blocking(discard).await
    }

    pub(super) async fn remove(&self, image: Digest) -> io::Result<()> {
        tokio::fs::remove_dir_all(self.dir(image)).await
    }

    /// Removes the partial files of a former agent.
    pub(super) fn remove_partial(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(PARTIAL_IMAGE)
            {
                files::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    fn create(&self, image: Digest) -> io::Result<()> {
        for dir in [&self.root, &self.dir(image)] {
            files::make_dir(dir)?;
            files::flush_directory_of(dir)?;
        }
        Ok(())
    }

    fn dir(&self, image: Digest) -> PathBuf {
        self.root.join(hex::encode(&image))
    }

    fn path(&self, image: Digest, file: Digest) -> PathBuf {
        self.dir(image).join(hex::encode(&file))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || work(store)).await?
    }
}

impl Partial {
    fn new(dir: &Path) -> io::Result<Self> {
        let (file, path) = NamedTempFile::with_prefix_in(PARTIAL_IMAGE, dir)?.into_parts();
        Ok(Self {
            path,
            file: BufWriter::with_capacity(FRAME_BYTES, file.into()),
            unflushed: 0,
        })
    }

    async fn append(mut self, data: &[u8]) -> io::Result<Self> {
        self.file.write_all(data).await?;
        self.unflushed += data.len();
        if self.unflushed >= FLUSH_BYTES {
            self.flush().await?;
        }
        Ok(self)
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.unflushed = 0;
        self.file.flush().await?;
        self.file.get_ref().sync_data().await
    }
}

/// Lists the entries of a directory that are named after a hash.
fn list(dir: &Path) -> io::Result<Vec<Blob>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    // The cleanup may remove an entry meanwhile.
    let blobs = entries.flatten().filter_map(|entry| {
        Some(Blob {
            digest: parse_hex(entry.file_name().to_str()?)?,
            size: entry.metadata().ok()?.len(),
        })
    });
    Ok(blobs.collect())
}

#[cfg(test)]
mod tests {
    use weft_tasks::image::files::zeros_after;

    use super::*;

    const CONTENT: &[u8] = b"a layer";
    const FIRST: Digest = [1; 32];
    const SECOND: Digest = [2; 32];

    fn blob() -> Blob {
        let digest = ring::digest::digest(&SHA256, CONTENT);
        Blob {
            digest: digest.as_ref().try_into().unwrap(),
            size: CONTENT.len() as u64,
        }
    }

    fn wanted() -> Vec<Layer> {
        vec![Layer::plain(blob().digest)]
    }

    async fn write(store: &Store, blob: Blob, content: &'static [u8]) -> Result<(), Failure> {
        let parts = [blob.header(), content.into(), zeros_after(blob.size)];
        let archive = stream::iter(parts.map(Ok)).boxed();
        store.write(FIRST, Picker::new(wanted(), 0), archive).await
    }

    async fn read(store: &Store, image: Digest) -> Result<Vec<Bytes>, Failure> {
        store.read(image, blob()).try_collect().await
    }

    #[tokio::test]
    async fn shared_layer_outlasts_its_first_image() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::within(dir.path());
        write(&store, blob(), CONTENT).await.unwrap();
        assert_eq!(store.link(SECOND, wanted()).await.unwrap(), []);
        store.remove(FIRST).await.unwrap();
        assert_eq!(store.images().await.unwrap(), [SECOND]);
        assert_eq!(read(&store, SECOND).await.unwrap(), [CONTENT]);
    }

    #[tokio::test]
    async fn wrong_or_oversized_file_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::within(dir.path());
        let wrong = write(&store, blob(), b"another").await;
        assert!(matches!(wrong, Err(Failure::Mismatch)), "{wrong:?}");
        let huge = write(
            &store,
            Blob {
                size: 1 << 60,
                ..blob()
            },
            CONTENT,
        )
        .await;
        assert!(matches!(huge, Err(Failure::Here(_))), "{huge:?}");
        assert_eq!(store.blobs(FIRST).await.unwrap(), []);
        assert_eq!(fs::read_dir(&store.root).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn damaged_file_is_missing_in_all_images() {
        for damage in ["another", ""] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::within(dir.path());
            write(&store, blob(), CONTENT).await.unwrap();
            store.link(SECOND, wanted()).await.unwrap();
            fs::write(store.path(FIRST, blob().digest), damage).unwrap();
            let found = store.blobs(FIRST).await.unwrap()[0];
            assert!(store.read(FIRST, found).try_next().await.is_err());
            assert_eq!(store.link(SECOND, wanted()).await.unwrap(), wanted());
        }
    }
}
