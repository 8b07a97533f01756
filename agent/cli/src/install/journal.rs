//! Records files before they change, so that exactly these changes can be undone.
//!
//! An existing file gets a second name. That keeps its owner, mode and labels, and restoring it needs no disk space.
//! Changes must therefore replace a file, and never write into it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use weft_api::exit::CliError;

use super::{changing, files};

/// The earlier state of a path.
#[derive(Debug)]
enum EarlierPath {
    /// The file is at [`saved`].
    Existed(PathBuf),
    NoFile(PathBuf),
    NoDirectory(PathBuf),
}

/// Earlier states, in the order of the changes.
#[derive(Debug, Default)]
pub(super) struct Journal(Vec<EarlierPath>);

/// Returns the second name of a file while its change can be undone.
pub(super) fn saved(path: &Path) -> PathBuf {
    path.with_added_extension("undo")
}

impl Journal {
    /// Records a file, or that it and its directories do not exist. Only the first call for a path counts.
    pub(super) fn save(&mut self, path: &Path) -> Result<(), CliError> {
        let is_known = |entry: &EarlierPath| match entry {
            EarlierPath::Existed(known)
            | EarlierPath::NoFile(known)
            | EarlierPath::NoDirectory(known) => known == path,
        };
        // weft does not replace a directory.
        if self.0.iter().any(is_known) || path.is_dir() {
            return Ok(());
        }
        if weft_base::files::exists(path) {
            files::link(path, &saved(path)).map_err(changing(path))?;
            self.0.push(EarlierPath::Existed(path.to_owned()));
            return Ok(());
        }
        let missing = path.ancestors().skip(1).take_while(|dir| !dir.exists());
        let missing: Vec<&Path> = missing.collect();
        let directories = missing.into_iter().rev().map(Path::to_owned);
        self.0.extend(directories.map(EarlierPath::NoDirectory));
        self.0.push(EarlierPath::NoFile(path.to_owned()));
        Ok(())
    }

    /// Records a copy of `program` as the earlier content of `path`.
    pub(super) fn save_program(&mut self, path: &Path, program: &Path) -> Result<(), CliError> {
        let copied = File::open(program).and_then(|file| files::put(&saved(path), file, 0o755));
        copied.map_err(changing(path))?;
        self.0.push(EarlierPath::Existed(path.to_owned()));
        Ok(())
    }

    /// Records a file, then changes it.
    pub(super) fn change<T>(
        &mut self,
        path: &Path,
        change: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<T, CliError> {
        self.save(path)?;
        change(path).map_err(changing(path))
    }

    /// Undoes as much as possible, the last change first. Directories with other files remain.
    pub(super) fn revert(self) -> Result<(), CliError> {
        let undone = self.0.iter().rev().map(|entry| match entry {
            EarlierPath::Existed(path) => fs::rename(saved(path), path)
                // Both names remain if the file has not changed.
                .and_then(|()| weft_base::files::remove(&saved(path)).map(drop))
                .map_err(changing(path)),
            EarlierPath::NoFile(path) => weft_base::files::remove(path)
                .map(drop)
                .map_err(changing(path)),
            EarlierPath::NoDirectory(path) => {
                let _ = fs::remove_dir(path);
                Ok(())
            }
        });
        undone.collect::<Vec<_>>().into_iter().collect()
    }

    /// Keeps the changes.
    pub(super) fn commit(self) {
        for entry in self.0 {
            if let EarlierPath::Existed(path) = entry {
                // The next change of the file replaces a leftover.
                let _ = fs::remove_file(saved(&path));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn tree(dir: &Path) -> Vec<(PathBuf, u64)> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
            found.push((entry.path(), entry.metadata().unwrap().ino()));
            if entry.file_type().unwrap().is_dir() {
                found.extend(tree(&entry.path()));
            }
        }
        found.sort();
        found
    }

    fn changed(dir: &Path) -> Journal {
        let mut journal = Journal::default();
        for name in ["file", "link", "a/b/new", "a/other", "file"] {
            let put = |path: &Path| files::put(path, &b"new"[..], 0o644);
            journal.change(&dir.join(name), put).unwrap();
        }
        journal
            .change(&dir.join("gone"), weft_base::files::remove)
            .unwrap();
        journal.save(&dir.join("same")).unwrap();
        journal
    }

    fn host() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["file", "gone", "same"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        symlink("nowhere", dir.path().join("link")).unwrap();
        dir
    }

    #[test]
    fn revert_restores_the_same_files() {
        let dir = host();
        let before = tree(dir.path());
        changed(dir.path()).revert().unwrap();
        assert_eq!(tree(dir.path()), before);
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"file");
    }

    #[test]
    fn revert_keeps_files_of_others() {
        let dir = host();
        let journal = changed(dir.path());
        fs::write(dir.path().join("a/b/table"), "rows").unwrap();
        journal.revert().unwrap();
        assert_eq!(tree(&dir.path().join("a")).len(), 2);
    }

    #[test]
    fn commit_leaves_no_copies() {
        let dir = host();
        changed(dir.path()).commit();
        assert_eq!(tree(dir.path()).len(), 7);
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"new");
    }
}
