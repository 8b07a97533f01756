//! Copies of real trees. GNU tar is the independent judge of their equality.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;
use std::process::Command;

use fastrand::Rng;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use tempfile::TempDir;

use crate::entry::{Attributes, Entry, Kind, TreePath};
use crate::wire::{self, Change};
use crate::*;

/// `user::rwx,user:OWN:r--,group::r-x,mask::r-x,other::---`.
fn acl(user: u32) -> Vec<u8> {
    let rules = [(1, 7), (2, 4), (4, 5), (0x10, 5), (0x20, 0)];
    let rules = rules
        .into_iter()
        .flat_map(|(tag, rights)| [[tag, 0, rights, 0], user.to_le_bytes()]);
    [[2, 0, 0, 0]].into_iter().chain(rules).flatten().collect()
}

pub(crate) fn sh(directory: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

pub(crate) fn empty() -> TempDir {
    TempDir::new().unwrap()
}

fn sample() -> TempDir {
    let tree = empty();
    let script = r#"
        long=$(printf 'n%.0s' $(seq 200))
        mkdir -p a/b a.b "$long/$long"; seq 50000 >a/rows; : >a/b/empty; echo x >"$(printf 'odd\377\n name')"
        ln a/rows "$long/$long/again"; ln -s /etc a/outside; ln -s "$long/$long" far; mkfifo fifo
        for place in $(seq 30); do echo data | dd of=sparse bs=1 seek=${place}00000 conv=notrunc; done
        truncate -s 4M sparse; truncate -s 10G hollow
        chmod 4751 a/rows; chmod 2770 a/b; chmod 1777 a.b; touch -d '1960-01-01 00:00:00.25' a/b/empty"#;
    sh(tree.path(), script);
    let acl = acl(tree.path().metadata().unwrap().uid());
    for (path, key, value) in [
        ("a", "system.posix_acl_default", &acl),
        ("sparse", "system.posix_acl_access", &acl),
    ] {
        setxattr(tree.path().join(path), key, value, XattrFlags::empty()).unwrap();
    }
    tree
}

#[track_caller]
fn assert_same(one: &TempDir, other: &TempDir) {
    let list = "find . -printf '%p %y %m %U %G %n %T@ %l\n' | LC_ALL=C sort
        tar -c --sort=name --acls --exclude=hollow --pax-option=exthdr.name=x,delete=atime,delete=ctime . | cksum
        tar -cS --sort=name --format=gnu . | cksum";
    let [one, other] =
        [one, other].map(|it| String::from_utf8_lossy(&sh(it.path(), list)).into_owned());
    assert_eq!(one, other);
}

pub(crate) fn into(tree: &TempDir) -> Destination {
    Destination {
        root: tree.path().to_owned(),
        reserve: 0,
    }
}

fn copy(source: &TempDir, destination: &Destination, pass: Pass) -> Result<u64, CopyError> {
    let (listing, to_source) = io::pipe().unwrap();
    let (changes, to_target) = io::pipe().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| send(source.path(), pass, listing, to_target));
        receive(destination, changes, to_source, drop)
    })
}

pub(crate) fn unpack(target: &TempDir, archive: &[u8]) -> Result<Unpacked, CopyError> {
    import(&into(target), "", &Outline::default(), archive)
}

pub(crate) fn archive_of(tree: &TempDir) -> Vec<u8> {
    let mut archive = Vec::new();
    export(tree.path(), &mut archive).unwrap();
    archive
}

#[test]
fn later_pass_sends_only_changed_blocks() {
    let (source, target) = (sample(), empty());
    copy(&source, &into(&target), Pass::Advance).unwrap();
    assert_same(&source, &target);
    assert_eq!(copy(&source, &into(&target), Pass::Final).unwrap(), 0);

    // Neither size nor time shows this change. The other file must not inherit its new directory's ACL.
    sh(
        source.path(),
        "touch -r a/rows time; echo x | dd of=a/rows conv=notrunc; touch -r time a/rows; mv time a",
    );
    assert_eq!(
        copy(&source, &into(&target), Pass::Final).unwrap(),
        64 << 10
    );
    assert_same(&source, &target);
}

#[test]
fn hole_at_the_end_of_a_file_replaces_its_data() {
    let (source, target) = (empty(), empty());
    for script in ["seq 4000 >file", ": >file; truncate -s 18893 file"] {
        sh(source.path(), script);
        copy(&source, &into(&target), Pass::Final).unwrap();
        assert_same(&source, &target);
    }
}

/// Many of these changes fail, because the path has another type.
fn disturb(root: &Path, random: &mut Rng) -> io::Result<()> {
    let mut path = || {
        root.join(
            random
                .choice(["a", "a/a", "a/b", "a/a/a", "a.b", "b", "b/a", "c", "d"])
                .unwrap(),
        )
    };
    let (path, other) = (path(), path());
    let open = || {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
    };
    match random.u8(..10) {
        0 => fs::create_dir_all(&path),
        1 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        2 => fs::rename(&path, other),
        3 | 4 => fs::hard_link(&path, other),
        5 => symlink("missing/target", &path),
        6 => open()?.set_len(random.u64(..300_000)),
        _ => open()?.write_all_at(
            &vec![random.u8(1..); random.usize(..90_000)],
            random.u64(..300_000),
        ),
    }
}

#[test]
fn final_pass_repairs_a_copy_of_a_changing_tree() {
    let (source, target, mut random) = (empty(), empty(), Rng::with_seed(1));
    for round in 0..40 {
        std::thread::scope(|scope| {
            scope.spawn(|| (0..25).for_each(|_| drop(disturb(source.path(), &mut random))));
            if round % 2 == 0 {
                copy(&source, &into(&target), Pass::Advance).unwrap();
            }
        });
        copy(&source, &into(&target), Pass::Final).unwrap();
        assert_same(&source, &target);
    }
}

#[test]
fn change_during_a_final_pass_or_an_export_fails() {
    struct Meddler(File);
    impl Write for Meddler {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.write_all(b"more").map(|()| bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let source = sample();
    let mut meddler = Meddler(File::create(source.path().join("0")).unwrap());
    assert!(matches!(
        export(source.path(), &mut meddler),
        Err(CopyError::Changed)
    ));
    let mut listing = Vec::new();
    wire::write(&mut listing, &wire::Listing::End).unwrap();
    assert!(matches!(
        send(source.path(), Pass::Final, &listing[..], meddler),
        Err(CopyError::Changed)
    ));
}

#[test]
fn reserve_stays_free() {
    let (source, target) = (empty(), empty());
    fs::write(source.path().join("large"), vec![1; 3 << 20]).unwrap();
    let destination = Destination {
        reserve: u64::MAX,
        ..into(&target)
    };
    assert!(matches!(
        copy(&source, &destination, Pass::Advance),
        Err(CopyError::Full { .. })
    ));
}

#[test]
fn archives_are_exchanged_with_gnu_tar() {
    let source = sample();
    let (unpacked, file) = (empty(), tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, archive_of(&source)).unwrap();
    sh(
        unpacked.path(),
        &format!("tar -xp --acls -f {}", file.path().display()),
    );
    assert_same(&source, &unpacked);

    let reversed = "find . -depth -print0 | tar -cS --xattrs --no-recursion --null -T -";
    for archive in [
        archive_of(&source),
        sh(source.path(), "tar -cS --xattrs ."),
        sh(source.path(), reversed),
    ] {
        let target = empty();
        unpack(&target, &archive[..]).unwrap();
        assert_same(&source, &target);
    }
}

#[test]
fn incomplete_or_doubled_archive_is_refused() {
    let source = empty();
    sh(source.path(), "echo 1 >a; head -c 2048 /dev/zero >b");
    let archive = archive_of(&source);
    for length in (0..archive.len()).step_by(256) {
        assert!(
            matches!(
                unpack(&empty(), &archive[..length]),
                Err(CopyError::Stream(_))
            ),
            "{length}"
        );
    }
    for input in [archive.repeat(2), vec![0; 10240], vec![b'x'; 10240]] {
        assert!(matches!(
            unpack(&empty(), &input[..]),
            Err(CopyError::Invalid(_))
        ));
    }
    let device = sh(source.path(), "tar -cC /dev null");
    assert!(matches!(
        unpack(&empty(), &device[..]),
        Err(CopyError::Unsupported { .. })
    ));
}

#[test]
fn stream_stays_inside_its_tree_and_is_verified() {
    let outside = empty();
    let secret = outside.path().join("secret");
    fs::write(&secret, "kept").unwrap();
    let own = secret.metadata().unwrap();
    let state = || sh(outside.path(), "find . -printf '%p %m %n %s %C@\n'");
    let before = state();

    let path = |text: &str| TreePath::try_from(Vec::from(text)).unwrap();
    let attributes = Attributes {
        mode: 0o777,
        user: own.uid(),
        group: own.gid(),
        ..Attributes::default()
    };
    let entry = |name, kind| Entry {
        path: path(name),
        kind,
        attributes: attributes.clone(),
    };
    let link = |name, target: &Path| {
        Change::Create(entry(name, Kind::Symlink(target.to_str().unwrap().into())))
    };
    let file = |name| entry(name, Kind::File { size: 1 });
    for (change, is_accepted) in [
        (Change::Create(file("file")), true),
        (Change::Remove(path("directory")), true),
        (
            Change::Create(entry("again", Kind::HardLink(path("file")))),
            true,
        ),
        (Change::Patch(file("file")), false),
        (Change::Create(file("directory/new")), false),
        (Change::Create(entry("directory", Kind::Directory)), false),
        (
            Change::Create(entry("again", Kind::HardLink(path("directory/secret")))),
            false,
        ),
        (Change::Remove(path("directory/secret")), false),
        (Change::Remove(path("/")), false),
        (
            Change::Data {
                range: 0..0,
                digest: Some(wire::digest(b"")),
            },
            true,
        ),
        (
            Change::Data {
                range: 0..0,
                digest: Some(wire::digest(b"other")),
            },
            false,
        ),
        (Change::Hole(0..u64::MAX), false),
    ] {
        let mut stream = Vec::new();
        for message in [
            &link("directory", outside.path()),
            &link("file", &secret),
            &Change::Create(file("plain")),
            &change,
            &Change::End,
        ] {
            wire::write(&mut stream, message).unwrap();
        }
        let result = receive(&into(&empty()), &stream[..], io::sink(), drop);
        assert_eq!(result.is_ok(), is_accepted, "{change:?}: {result:?}");
        assert_eq!(state(), before, "{change:?}");
    }
    assert!(wire::read::<TreePath>(&mut &b"\x07a/../.."[..]).is_err());
}

#[test]
fn attributes_of_open_directories_are_bounded() {
    let target = empty();
    let mut writer = writer::TreeWriter::new(&into(&target)).unwrap();
    let accepted = (1..100).take_while(|depth| {
        let entry = Entry {
            path: TreePath::try_from(Vec::from(vec!["d"; *depth].join("/"))).unwrap(),
            kind: Kind::Directory,
            attributes: Attributes {
                xattrs: [(b"user.large".to_vec(), vec![0; 1 << 20])].into(),
                ..Attributes::default()
            },
        };
        writer.create(entry).is_ok()
    });
    assert_eq!(accepted.count(), 15);
}

#[test]
fn xfs_aliases_of_acls_are_left_out() {
    for key in ["trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT"] {
        let target = empty();
        let own = target.path().metadata().unwrap();
        let mut writer = writer::TreeWriter::new(&into(&target)).unwrap();
        let entry = Entry {
            path: TreePath::default(),
            kind: Kind::Directory,
            attributes: Attributes {
                mode: 0o700,
                user: own.uid(),
                group: own.gid(),
                xattrs: [(key.into(), b"outdated".to_vec())].into(),
                ..Attributes::default()
            },
        };
        writer.create(entry).unwrap();
        writer.finish().unwrap();
        assert!(getxattr(target.path(), key, &mut [0; 64][..]).is_err());
    }
}
