//! Corrects a container's `/etc/hosts`.
//!
//! Docker 28.0 to 29.0 write the IPv4 addresses of plugins as `::ffff:10.0.1.2`, so programs with musl find no IPv4
//! address for their own host name.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tracing::debug;

use super::Driver;

const MAPPED: &str = "::ffff:";
/// End of corrected lines, which Docker no longer removes. It is as long as [`MAPPED`], so the file keeps its size.
const MARK: &str = "\t# weft";
/// Size above which the container has written the file itself.
const MAX_BYTES: u64 = 1 << 20;

impl Driver {
    /// Corrects the lines of this node's endpoints in a file, and removes corrected lines of former ones.
    pub(crate) async fn correct_hosts(&self, path: PathBuf) {
        let Some(this) = self.daemon.local_node() else {
            return;
        };
        let own: BTreeSet<Ipv4Addr> = self.daemon.with_index(|_, index| {
            index
                .endpoints_on(this)
                .filter_map(|row| row.ipv4)
                .collect()
        });
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || rewrite(&path, &own)).await {
            debug!(%error, "cannot correct the file /etc/hosts of a container");
        }
    }
}

/// Writes in place, because the container has the file mounted.
fn rewrite(path: &Path, own: &BTreeSet<Ipv4Addr>) -> io::Result<()> {
    let mut before = String::new();
    let size = File::open(path)?
        .take(MAX_BYTES)
        .read_to_string(&mut before)?;
    let after = corrected(&before, own);
    if after == before || size as u64 == MAX_BYTES {
        return Ok(());
    }
    let file = File::options().write(true).open(path)?;
    file.write_all_at(after.as_bytes(), 0)?;
    if after.len() < size {
        file.set_len(after.len() as u64)?;
    }
    Ok(())
}

fn corrected(text: &str, own: &BTreeSet<Ipv4Addr>) -> String {
    let is_own = |line: &str| {
        let address = line
            .split_whitespace()
            .next()
            .and_then(|word| word.parse().ok());
        address.is_some_and(|address| own.contains(&address))
    };
    let lines = text
        .split_inclusive('\n')
        .map(|line| match line.strip_prefix(MAPPED) {
            Some(rest) if is_own(rest) => format!("{}{MARK}\n", rest.trim_end()),
            None if line.trim_end().ends_with(MARK) && !is_own(line) => String::new(),
            _ => line.to_owned(),
        });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_address_is_corrected_while_connected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let others = "127.0.0.1\tlocalhost\n::ffff:192.0.2.1\tchosen\n";
        std::fs::write(&file, format!("::ffff:10.0.1.2\tweb\n{others}")).unwrap();
        let after = |own: &[Ipv4Addr]| {
            rewrite(file.path(), &own.iter().copied().collect()).unwrap();
            std::fs::read_to_string(&file).unwrap()
        };
        for _ in 0..2 {
            let wanted = format!("10.0.1.2\tweb\t# weft\n{others}");
            assert_eq!(after(&[Ipv4Addr::new(10, 0, 1, 2)]), wanted);
        }
        assert_eq!(after(&[]), others);
    }
}
