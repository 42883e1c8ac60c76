//! Checkout: refusals, obstacles, hostile names, races and interruptions.

use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use super::*;

#[test]
fn unrecorded_work_is_refused_if_in_the_way_and_otherwise_kept() {
    let mut tree = Fixture::new("edited=1 removed=2 other=3 gone=4 clean=5");
    tree.write("edited=x removed=y new=z other=w extra=v");
    tree.remove("gone");
    let before = tree.disk();
    let error = tree
        .switch("edited=6 new=7 other=3 gone=4 clean=8")
        .unwrap_err();
    assert!(
        matches!(error, Error::UnrecordedChanges(paths) if paths == ["edited", "new", "removed"])
    );
    assert_eq!(tree.disk(), before);

    tree.switch("edited=1 removed=2 other=3 gone=4 clean=8 new=z")
        .unwrap();
    assert_eq!(tree.status(), "*edited +extra -gone *other *removed");
}

#[test]
fn force_discards_edits_but_no_new_or_ignored_file() {
    let mut tree = Fixture::new("a=1 b=2 c=3");
    tree.remove("b");
    tree.rename("c", "moved");
    tree.write("a=x d=mine new/file=y new/.DS_Store=mine a.swp=mine");
    let target = Target {
        version: tree.version("a=1 b=2 c=3 d=4 a.swp=theirs"),
        pinned: true,
    };
    let (index, projection) = (tree.index(), tree.projection(&target.version));
    tree.worktree
        .checkout(&index, &target, &projection, true, &mut tree.blobs)
        .unwrap();
    assert_eq!(
        tree.disk(),
        files(
            "a=1 b=2 c=3 d=4 d.unrecorded-1=mine moved=3 new/file=y new/.DS_Store=mine a.swp=mine"
        )
    );
    assert!(tree.index().is_pinned());
}

#[test]
fn an_obstructed_path_is_materialized_once_it_is_free() {
    let outside = Fixture::new("");
    let mut tree = Fixture::new("d/x=1");
    tree.write("a.swp=mine d/.DS_Store=mine");
    symlink(outside.path(""), tree.path("link")).unwrap();
    let version = tree.version("a.swp=theirs link/x=2 d=3 b=4");
    for _ in 0..2 {
        tree.checkout(&version).unwrap();
        assert_eq!(tree.disk(), files("a.swp=mine d/.DS_Store=mine b=4"));
        assert_eq!((tree.unmaterialized().len(), tree.record()), (4, vec![]));
    }
    for path in ["a.swp", "link", "d/.DS_Store"] {
        tree.remove(path);
    }
    tree.checkout(&version).unwrap();
    assert_eq!(
        (tree.disk(), outside.disk()),
        (tree.recorded(), Files::new())
    );
}

#[test]
fn a_kept_directory_is_recorded_again_only_with_new_contents() {
    let mut tree = Fixture::new("d/s/x=1 z/y=2");
    tree.write("d/s/.DS_Store=mine");
    tree.switch("z/y=2").unwrap();
    assert_eq!(tree.index().kept_directories(), ["d", "d/s"]);
    assert_eq!(tree.record(), []);
    tree.write("d/new=2");
    assert_eq!(tree.status(), "+d +d/new");
}

#[test]
fn hostile_names_are_unmaterialized_and_never_recorded_as_deleted() {
    let mut tree = Fixture::new("");
    let (long, deep) = ("n".repeat(256), "d/".repeat(257));
    let wide = format!("{}/", "w".repeat(254)).repeat(16);
    tree.switch(&format!(
        ".hub/index=1 .Git/hooks=8 x/.HuB=2 .h\u{200c}ub=3 a\0b=4 {long}=5 {deep} {wide}f=6 ok=7"
    ))
    .unwrap();
    let count = |wanted| {
        tree.unmaterialized()
            .iter()
            .filter(|(_, reason)| *reason == wanted)
            .count()
    };
    assert_eq!(count(Reason::ReservedName), 7);
    assert!(count(Reason::TooLong) >= 3);
    assert_eq!(tree.disk()["ok"].as_deref(), Some("7"));
    assert_eq!(tree.record(), []);
}

#[test]
fn case_clashes_are_unmaterialized_and_block_local_files() {
    let mut tree = Fixture::new("a=1");
    assert_eq!(tree.worktree.folds_case(), tree.path("A").exists());
    tree.folds_case = true;
    tree.switch("a=1 A=2 d/x=3 D/y=4 b=5").unwrap();
    assert_eq!(
        (tree.disk(), tree.unmaterialized().len(), tree.record()),
        (files("b=5"), 6, vec![])
    );
    tree.write("a=mine");
    assert!(matches!(tree.record_with(|_| ()), Err(Error::Blocked(paths)) if paths == ["a"]));
    tree.rename("a", "c");
    tree.switch("a=1 b=5").unwrap();
    assert_eq!(tree.disk(), files("a=1 b=5 c=mine"));
}

#[test]
fn changes_after_planning_are_not_lost_and_symlinks_are_not_followed() {
    let outside = Fixture::new("x=1 y=2");
    let mut tree = Fixture::new("replaced=1 removed=2 d/x=1 d/y=2");
    let version = tree.version("replaced=3 new=4 d/x=5 d/z=6 e/z=7");
    let plan = tree.plan(&version, false).unwrap();
    tree.write("replaced=a removed=b new=c removed.unrecorded-1=d");
    tree.remove("d");
    for link in ["d", "e"] {
        symlink(outside.path(""), tree.path(link)).unwrap();
    }
    assert_eq!(
        tree.apply(plan).unwrap().set_aside,
        ["removed.unrecorded-2", "replaced.unrecorded-1"]
    );
    assert_eq!(
        tree.disk(),
        files(
            "replaced=3 new=c replaced.unrecorded-1=a removed.unrecorded-1=d removed.unrecorded-2=b"
        )
    );
    assert_eq!(outside.disk(), files("x=1 y=2"));
}

#[test]
fn an_unreadable_blob_changes_nothing_and_a_retry_keeps_the_mode() {
    let mut tree = Fixture::new("a=1 b=2");
    fs::set_permissions(tree.path("a"), fs::Permissions::from_mode(0o750)).unwrap();
    let version = tree.version("a=3 c=4");
    tree.blobs.0.remove(&BlobId::of(b"4"));
    assert!(matches!(tree.checkout(&version), Err(Error::Blob { path, .. }) if path == "c"));
    assert_eq!((tree.disk(), tree.record()), (files("a=1 b=2"), vec![]));
    tree.blobs.add("4");
    let checkout = tree.checkout(&version).unwrap();
    assert_eq!((checkout.written, checkout.removed), (2, 1));
    assert_eq!(fs::metadata(tree.path("a")).unwrap().mode() & 0o777, 0o750);
}

#[test]
fn a_checkout_resumes_from_every_step_and_keeps_edits_made_in_between() {
    let target = "a=2 file/x=3 directory=4 new/s/y=5";
    for point in 0.. {
        let mut tree = Fixture::new("a=1 file=1 directory/s/x=1 gone=1");
        let version = tree.version(target);
        if !tree.interrupt(tree.plan(&version, false).unwrap(), point) {
            assert!(point > 12);
            break;
        }
        let Some(marker) = tree.worktree.interrupted_checkout().unwrap() else {
            assert_eq!(tree.status(), "");
            continue;
        };
        assert!(matches!(
            tree.record_with(|_| ()),
            Err(Error::CheckoutInterrupted)
        ));
        let edited = if tree.index().base() == &version {
            "a=mine"
        } else {
            "a.unrecorded-1=mine"
        };
        tree.write("a=mine");
        tree.checkout(&marker.version).unwrap();
        assert_eq!(tree.disk(), files(&format!("{target} {edited}")));
        assert_eq!(tree.worktree.interrupted_checkout().unwrap(), None);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn files_are_copied_if_staged_on_another_file_system() {
    let mut tree = Fixture::new("a=1");
    let other = tempfile::tempdir_in("/dev/shm").unwrap();
    let device = |path: &std::path::Path| path.metadata().unwrap().dev();
    assert_ne!(
        device(other.path()),
        device(&tree.path("a")),
        "TMPDIR must not be in /dev/shm"
    );
    symlink(other.path(), tree.path(".hub/tmp")).unwrap();
    tree.switch("a=2 d/b=3").unwrap();
    assert_eq!(
        (tree.disk(), tree.status()),
        (files("a=2 d/b=3"), String::new())
    );
}

#[test]
fn an_interrupted_forced_checkout_resumes_without_force_and_only_to_its_target() {
    for point in 1.. {
        let mut tree = Fixture::new("a=1 b=2 d/x=3");
        let (version, other) = (tree.index().base().clone(), tree.version("c=4"));
        for path in ["a", "b", "d"] {
            tree.remove(path);
        }
        tree.write("b/ d=file");
        if !tree.interrupt(tree.plan(&version, true).unwrap(), point) {
            assert!(point > 6);
            break;
        }
        assert!(matches!(
            tree.checkout(&other),
            Err(Error::CheckoutInterrupted)
        ));
        tree.checkout(&version).unwrap();
        let expected = "a=1 b=2 d/x=3 b.unrecorded-1/ d.unrecorded-1=file";
        assert_eq!(tree.disk(), files(expected));
    }
}
