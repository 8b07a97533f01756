//! The archives that other programs write, and the data that they replace.

use tempfile::TempDir;

use crate::tests::{archive_of, empty, into, sh, unpack};
use crate::{Misfit, Outline, import};

/// Root can give its files away. Other users keep them, or use a further group of theirs.
const GIVE_AWAY: &str = "chown -R 999:999 * || chgrp -R $(id -G | tr ' ' '\\n' | tail -1) *";

/// Returns a tree with these files. A name that ends in a slash is a directory.
fn tree(paths: &str) -> TempDir {
    let tree = empty();
    let script = format!(
        "for path in {paths}; do mkdir -p $(dirname $path.); [ -d $path ] || : >$path; done"
    );
    sh(tree.path(), &script);
    tree
}

fn misfit(former: &str, archive: &[u8]) -> Option<Misfit> {
    let former = Outline::of(tree(former).path()).unwrap();
    import(&into(&empty()), "", &former, archive)
        .unwrap()
        .misfit
}

/// Returns archives of these files with and without an entry for their top.
fn archives(paths: &str) -> [Vec<u8>; 2] {
    ["tar -c .", "tar -c $(ls -A)"].map(|script| sh(tree(paths).path(), script))
}

#[test]
fn files_in_a_folder_do_not_fit() {
    for (former, paths, directory) in [
        ("rows", "._db db/._rows db/rows .DS_Store", "db"),
        ("rows", "db/rows", "db"),
        ("rows", "_data/rows weft-id", "_data"),
        ("rows data/blob", "data/rows data/data/blob", "data"),
        ("data/new", "data/data/old", "data/data"),
    ] {
        for archive in archives(paths) {
            let found = misfit(former, &archive);
            assert!(
                matches!(found, Some(Misfit::Shifted(_))),
                "{paths}: {found:?}"
            );
            assert_eq!(misfit("", &archive), Some(Misfit::Nested(directory.into())));
        }
    }
}

#[test]
fn folder_with_the_former_files_is_named() {
    for archive in archives("README backup/db/rows backup/db/log/1 backup/web/index") {
        let wanted = Misfit::Shifted("backup/db".into());
        assert_eq!(misfit("rows log/2", &archive), Some(wanted));
    }
}

#[test]
fn other_data_does_not_fit() {
    let wanted = Misfit::Unrelated {
        missing: vec!["base".into(), "rows".into()],
        found: vec!["conf".into(), "index".into()],
    };
    let export = archive_of(&tree("conf index"));
    assert_eq!(misfit("base/1 conf rows", &export), Some(wanted));
}

#[test]
fn archive_without_files_does_not_fit() {
    for paths in ["", "data/", "data/ ._data"] {
        let archive = sh(tree(paths).path(), "tar -c .");
        assert_eq!(misfit("data/rows", &archive), Some(Misfit::Empty));
        assert_eq!(misfit("", &archive), Some(Misfit::Empty));
    }
    assert_eq!(misfit("rows", &archive_of(&empty())), Some(Misfit::Empty));
}

#[test]
fn earlier_state_of_the_data_fits() {
    for (former, paths) in [
        ("rows pid", "rows"),
        ("rows", "rows old/rows"),
        ("app.db app.db-wal app.db-shm", "app.db"),
        ("pgdata/base/2 pgdata/pid", "pgdata/base/1"),
        ("data/data/rows", "data/data/rows"),
        ("$(seq 300)", "$(seq 250)"),
        ("", "rows base/1"),
    ] {
        for archive in archives(paths) {
            assert_eq!(misfit(former, &archive), None, "{paths}");
        }
    }
}

#[test]
fn export_of_any_shape_fits_a_new_host() {
    for paths in ["", "pgdata/base/1"] {
        let source = tree(paths);
        sh(source.path(), "touch -d 2020-01-01 .");
        assert_eq!(misfit("", &archive_of(&source)), None);
    }
}

#[test]
fn files_and_first_names_are_counted() {
    let unpacked = unpack(&empty(), &archive_of(&tree("$(seq 10 21) 0/a 0/b/"))).unwrap();
    assert_eq!(unpacked.files, 13);
    assert_eq!(unpacked.names.join(" "), "0 10 11 12 13 14 15 16 17 18");
    assert_eq!(unpacked.further_names, 3);
}

#[test]
fn omitted_directories_get_the_owner_of_their_first_member() {
    let target = empty();
    let script = format!("{GIVE_AWAY}; tar -c base/1/rows");
    unpack(&target, &sh(tree("base/1/rows").path(), &script)).unwrap();
    let owner = |path| sh(target.path(), &format!("stat -c %u:%g {path}"));
    for path in [".", "base", "base/1"] {
        assert_eq!(owner(path), owner("base/1/rows"), "{path}");
    }
}

#[test]
fn omitted_top_admits_the_readers_of_its_members() {
    for (former, modes, wanted) in [
        ("chmod 755 .", "chmod 700 base; chmod 600 rows", "700\n"),
        ("chmod 755 .", "chmod 750 base; chmod 640 rows", "750\n"),
        ("chmod 755 .", "chmod 700 base; chmod 644 rows", "755\n"),
        ("chmod 1777 .", "chmod 700 base; chmod 600 rows", "1777\n"),
        ("chmod 755 .; : >rows", "chmod 700 base rows", "755\n"),
    ] {
        let volume = tree("_data/");
        let data = volume.path().join("_data");
        sh(&data, former);
        let script = format!("chmod 644 base/1; {modes}; ln -s rows link; tar -c *");
        let archive = sh(tree("base/1 rows").path(), &script);
        let target = empty();
        sh(target.path(), "chmod 711 .");
        import(
            &into(&target),
            "",
            &Outline::of(&data).unwrap(),
            &archive[..],
        )
        .unwrap();
        assert_eq!(
            sh(target.path(), "stat -c %a ."),
            wanted.as_bytes(),
            "{modes}"
        );
    }
}

#[test]
fn one_directory_of_an_archive_is_selected() {
    let archive = sh(
        tree("backup/db/ backup/db2/").path(),
        "seq 999 >backup/db2/x; echo 1 >backup/db/a; ln backup/db/a backup/db/b; tar -c backup",
    );
    let target = empty();
    let select = |directory| import(&into(&target), directory, &Outline::default(), &archive[..]);
    assert!(select("db").is_err());
    assert_eq!(select("/backup/db/").unwrap().misfit, None);
    assert_eq!(sh(target.path(), "ls; cat b"), b"a\nb\n1\n");
}
