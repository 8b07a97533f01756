//! Remembers which weft network each Docker network stands for.
//!
//! Docker's calls contain only its own ids, and Docker answers no questions while it starts containers at its
//! own start. A file keeps the names over a reboot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tracing::warn;
use weft_base::{files, mutex};
use weft_host::files::KNOWN_NETWORKS;

/// Names of weft networks by Docker's network ids.
#[derive(Debug)]
pub(super) struct KnownNetworks {
    names: Mutex<BTreeMap<String, String>>,
    path: PathBuf,
}

impl KnownNetworks {
    /// Reads the names that an earlier agent stored, if any.
    pub(super) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(KNOWN_NETWORKS);
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let names = lines.map(|(id, name)| (id.to_owned(), name.to_owned()));
        Self {
            names: Mutex::new(names.collect()),
            path,
        }
    }

    /// Returns the name of the weft network.
    pub(super) fn of(&self, id: &str) -> Option<String> {
        let names = mutex::lock(&self.names);
        names.get(id).cloned()
    }

    /// Adds a network.
    pub(super) fn insert(&self, id: String, name: String) {
        self.change(|names| {
            names.insert(id, name);
        });
    }

    /// Replaces all networks.
    pub(super) fn replace(&self, all: BTreeMap<String, String>) {
        self.change(|names| *names = all);
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, String>)) {
        let mut names = mutex::lock(&self.names);
        let before = names.clone();
        change(&mut names);
        if *names == before {
            return;
        }
        let lines = names.iter().map(|(id, name)| format!("{id} {name}\n"));
        if let Err(error) = files::replace(&self.path, lines.collect::<String>()) {
            warn!(path = %self.path.display(), %error, "cannot save the names of Docker's networks");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownNetworks::open(dir.path());
        known.insert("8ca8e1b9".to_owned(), "app".to_owned());
        known.insert("585e92c6".to_owned(), "db".to_owned());
        let later = KnownNetworks::open(dir.path());
        assert_eq!(later.of("8ca8e1b9").as_deref(), Some("app"));
        later.replace(BTreeMap::from([("585e92c6".to_owned(), "db".to_owned())]));
        let last = KnownNetworks::open(dir.path());
        assert_eq!(
            (last.of("8ca8e1b9"), last.of("585e92c6").as_deref()),
            (None, Some("db"))
        );
    }
}
