//! Ignore rules, change detection, recording and the index.

use std::assert_matches;
use std::os::unix::fs::symlink;
use std::time::{Duration, SystemTime};

use super::*;
use crate::worktree::stat::Stat;

#[test]
fn defaults_hide_editor_files_but_not_real_files_with_similar_names() {
    let tree = Fixture::new("x=1");
    let hidden = "a.swp=1 a.swo=1 a.swn=1 a.swx=1 a___jb_tmp___=1 a___jb_old___=1 .~lock.a#=1 .goutputstream-A=1 \
        .DS_Store=1 Thumbs.db=1 desktop.ini=1 .git/ 4913= x~=1 x.~12~=1 .x.kate-swp=1 ~WRL0001.tmp=1 \
        #x#=1 .#x=me@host.1";
    tree.write(hidden);
    symlink("me@host", tree.path(".#link")).unwrap();
    let index = tree.index();
    let scan = tree.worktree.scan(&index).unwrap();
    assert_eq!((scan.changes(), scan.skipped()), (vec![], &[][..]));
    assert_eq!(
        scan.ignored()
            .iter()
            .filter(|path| path.rule == Rule::Default)
            .count(),
        20
    );

    let tree = Fixture::new("x=1 4913=data y~=1 #y#=1 .#y=text x~/");
    assert_eq!(tree.recorded(), tree.disk());
}

#[test]
fn rules_override_defaults_and_tracked_paths_stay_tracked() {
    let mut tree = Fixture::new("build/old=1 d/a.log=2");
    fs::write(
        tree.path(".hubignore"),
        "*.log\n/build/\n!keep.swp\n!.git/\n!build/new\n{\n",
    )
    .unwrap();
    super::ignore_rules::accept_all(&tree);
    tree.write("build/new=3 build/old=4 b.log=5 keep.swp=6 d/build/ .git/");
    assert_eq!(tree.status(), "+.hubignore *build/old +d/build +keep.swp");
    let index = tree.index();
    let scan = tree.worktree.scan(&index).unwrap();
    assert_eq!(
        scan.tracked_but_ignored(),
        ["build", "build/old", "d/a.log"]
    );
    let ignored: Vec<_> = scan
        .ignored()
        .iter()
        .map(|ignored| (&*ignored.path, ignored.rule))
        .collect();
    assert_eq!(ignored, [("b.log", Rule::User), ("build/new", Rule::User)]);

    tree.record();
    tree.rename("d", "e");
    assert_eq!(tree.status(), "d>e");
}

#[test]
fn each_editor_save_is_one_modification() {
    let saving = |tree: &Fixture| {
        let index = tree.index();
        let scan = tree.worktree.scan(&index).unwrap();
        !scan.unconfirmed(&scan.changes()).unwrap().is_empty()
    };
    let mut tree = Fixture::new("x=0");
    let node = tree.node("x");

    tree.write("4913= .x.swp=swap");
    tree.rename("x", "x~");
    assert!(saving(&tree));
    tree.write("x=vim");
    assert!(!saving(&tree));
    assert_eq!((tree.status(), tree.record().len()), ("*x".into(), 1));
    tree.remove("x~");

    tree.write("x.tmp=code");
    tree.rename("x.tmp", "x");
    assert_eq!((tree.status(), tree.record().len()), ("*x".into(), 1));

    tree.write("x___jb_tmp___=idea");
    tree.rename("x", "x___jb_old___");
    assert!(saving(&tree));
    tree.rename("x___jb_tmp___", "x");
    assert_eq!((tree.status(), tree.record().len()), ("*x".into(), 1));

    // A temporary file that was recorded mid-save does not take over the node.
    tree.write("x.tmp=slow");
    tree.record();
    tree.rename("x.tmp", "x");
    assert_eq!(tree.status(), "*x -x.tmp");
    tree.record();
    assert_eq!((tree.node("x"), tree.recorded()), (node, files("x=slow")));
}

#[test]
fn renames_keep_nodes() {
    type Edit = fn(&Fixture);
    let cases: [(Edit, &str); 9] = [
        (|t| t.rename("d", "e"), "d>e"),
        (
            |t| {
                t.rename("a", "c");
                t.write("c=edited")
            },
            "a>c*",
        ),
        (
            |t| {
                t.rename("a", "c");
                t.rename("b", "a");
                t.rename("c", "b")
            },
            "b>a a>b",
        ),
        (
            |t| {
                t.rename("a", "a.bak");
                t.write("a=new")
            },
            "*a +a.bak",
        ),
        (
            |t| {
                t.rename("a", "c");
                t.write("a=new")
            },
            "+a a>c",
        ),
        (
            |t| {
                t.rename("d/s/y", "y");
                t.remove("d")
            },
            "-d d/s/y>y",
        ),
        (
            |t| {
                t.rename("d/s", "s");
                t.rename("d", "s/d")
            },
            "d/s>s d>s/d",
        ),
        // Copies have new inodes.
        (
            |t| {
                t.write("e/x=same e/s/y=same e/s/empty=");
                t.remove("d")
            },
            "d>e",
        ),
        (
            |t| {
                t.remove("a");
                t.write("a/");
                t.rename("b", "a/b")
            },
            "-a +a b>a/b",
        ),
    ];

    for (edit, status) in cases {
        let mut tree = Fixture::new("a=1 b=2 d/x=same d/s/y=same d/s/empty=");
        edit(&tree);
        assert_eq!(tree.status(), status);
        let ops = tree.record();
        assert!(status != "d>e" || ops.len() == 1);
        assert_eq!(
            (tree.recorded(), tree.status()),
            (tree.disk(), String::new())
        );
    }
}

#[test]
fn a_collision_suffix_is_no_rename_until_the_user_changes_it() {
    let mut tree = Fixture::new("f=1");
    tree.version("f=2");
    tree.checkout(&tree.history.frontier()).unwrap();
    let suffixed = tree
        .disk()
        .into_keys()
        .find(|path| path.starts_with("f~"))
        .unwrap();
    tree.write(&format!("{suffixed}=edited"));
    assert_eq!(tree.record().len(), 1);
    tree.rename(&suffixed, "g");
    assert_eq!(tree.record().len(), 1);
    assert_eq!(tree.recorded(), files("f=1 g=edited"));
}

#[test]
fn a_file_that_changes_while_being_read_waits_for_the_next_record() {
    let mut tree = Fixture::new("a=1 same=2");
    tree.write("a=22 b=33 c=44 empty=");
    let a = tree.path("a");
    let b = tree.path("b");
    let mut stored = Vec::new();
    let (_, skipped) = tree
        .record_with(|content| {
            stored.push(content.to_owned());
            match content {
                "22" => fs::write(&a, "222").unwrap(),
                "33" => fs::write(&b, "333").unwrap(),
                _ => {}
            }
        })
        .unwrap();
    assert_eq!(stored, ["22", "33", "44"]);
    assert_eq!(
        skipped
            .iter()
            .filter(|skipped| skipped.reason == SkipReason::Unstable)
            .count(),
        2
    );
    assert_eq!(tree.recorded(), files("a=1 same=2 c=44 empty="));
    assert_eq!(tree.status(), "*a +b");
}

#[test]
fn a_stat_is_trusted_only_after_the_clock_has_ticked() {
    let mut tree = Fixture::new("a=1");
    let file = File::open(tree.path("a")).unwrap();
    let metadata = file.metadata().unwrap();
    let stat = Stat::of(&metadata);
    let written = metadata.modified().unwrap();
    assert_ne!(stat.cached_at(written), stat);
    assert_eq!(stat.cached_at(written + Duration::from_secs(3)), stat);

    // With a wrong blob in the index, a change appears only if the file is hashed.
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    tree.record();
    let mut index = tree.index();
    index.entries[0].blob = Some(BlobId::of(b"2"));
    assert!(tree.worktree.scan(&index).unwrap().changes().is_empty());
    index.entries[0].stat = index.entries[0].stat.untrusted();
    assert_eq!(tree.worktree.scan(&index).unwrap().changes().len(), 1);
}

#[test]
#[cfg(target_os = "linux")]
fn unreadable_paths_are_not_deletions() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    let mut tree = Fixture::new("a=1 d/s/x=2 e/y=3");
    if fs::metadata(tree.path("a")).unwrap().uid() == 0 {
        // Permissions do not apply to root.
        let name = "unreadable_paths_are_not_deletions";
        let output = Command::new("/proc/self/exe")
            .arg(name)
            .uid(65534)
            .env_remove("TMPDIR")
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains("1 passed"), "{stdout}");
        return;
    }
    let set_modes = |tree: &Fixture, modes: [u32; 4]| {
        for (path, mode) in ["a", "new", "moved", "e"].into_iter().zip(modes) {
            fs::set_permissions(tree.path(path), fs::Permissions::from_mode(mode)).unwrap();
        }
    };
    tree.rename("d", "moved");
    tree.write("new=4");
    set_modes(&tree, [0o044, 0o044, 0o055, 0o455]);
    let (ops, skipped) = tree.record_with(|_| ()).unwrap();
    assert_eq!((ops.len(), skipped.len()), (1, 4));
    assert_eq!(tree.recorded(), files("a=1 moved/s/x=2 e/y=3"));
    set_modes(&tree, [0o644, 0o644, 0o755, 0o555]);
    assert_eq!(tree.status(), "+new");

    // A read-only directory holds back only its own files.
    tree.switch("a=5 moved/s/x=2 e/y=6").unwrap();
    assert_matches!(&tree.unmaterialized()[..], [(path, Reason::Unwritable(_))] if path == "e/y");
    assert_eq!(
        (tree.disk(), &*tree.status()),
        (files("a=5 new=4 moved/s/x=2 e/y=3"), "+new")
    );
    set_modes(&tree, [0o700; 4]);
}

#[test]
#[cfg(target_os = "linux")]
fn untrackable_paths_are_reported() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::net::UnixListener;

    let tree = Fixture::new("d/");
    tree.write("d/.hub/key=secret");
    UnixListener::bind(tree.path("socket")).unwrap();
    fs::write(tree.worktree.root().join(OsStr::from_bytes(b"\xff")), "").unwrap();
    let index = tree.index();
    let scan = tree.worktree.scan(&index).unwrap();
    let reasons: Vec<_> = scan
        .skipped()
        .iter()
        .map(|skipped| skipped.reason)
        .collect();
    use SkipReason::*;
    assert_eq!(
        reasons,
        [Unusable(Reason::ReservedName), SpecialFile, NotUtf8]
    );
    assert_eq!(scan.changes(), []);
}

#[test]
fn a_damaged_index_is_rebuilt_without_overwriting_or_deleting() {
    let mut tree = Fixture::new("same=1 edited=2 d/missing=3");
    let target = tree.index().target;
    tree.write("edited=9 .hub/index=junk");
    tree.remove("d");
    assert_matches!(tree.worktree.load_index(), Err(Error::DamagedIndex));
    tree.worktree
        .rebuild_index(
            &target,
            &tree.projection(&target.version),
            &Omissions::default(),
        )
        .unwrap();
    assert_eq!(tree.status(), "*edited");
    tree.checkout(&target.version).unwrap();
    assert_eq!(tree.disk(), files("same=1 edited=9 d/missing=3"));
}

#[test]
fn a_prepared_index_is_promoted_only_if_its_ops_were_committed() {
    let tree = Fixture::new("a=1");
    let current = tree.index();
    let next = Index::default();
    for (committed, expected) in [(false, &current), (true, &next)] {
        tree.worktree.prepare_index(&next).unwrap();
        tree.worktree.recover_index(|_| committed).unwrap();
        tree.worktree
            .recover_index(|_| panic!("nothing is left to recover"))
            .unwrap();
        assert_eq!(&tree.index(), expected);
        assert_eq!(tree.worktree.last_target().unwrap(), expected.target);
    }
}

#[test]
fn a_deletion_or_rename_is_recorded_only_if_a_second_scan_confirms_it() {
    for (from, to, finish, status) in [
        ("x", "x~", (|t| t.write("x=saved")) as fn(&Fixture), "*x"),
        ("d", ".hub/d", |t| t.rename(".hub/d", "e"), "d>e"),
    ] {
        let mut tree = Fixture::new("x=1 d/y=2");
        tree.rename(from, to);
        let worktree = tree.worktree.clone();
        let index = tree.index();
        let scan = worktree.scan(&index).unwrap();
        finish(&tree);
        let (ops, recorded) = tree.author(index.base(), |draft, _| {
            scan.record(draft, |_, _| panic!("no content")).unwrap()
        });
        assert_eq!((ops, &recorded.index), (vec![], &index));
        assert_eq!(
            recorded.skipped,
            [SkippedPath {
                path: from.into(),
                reason: SkipReason::Unstable
            }]
        );
        assert_eq!(tree.status(), status);
    }
    let mut tree = Fixture::new("x=1");
    tree.rename("x", "x~");
    assert_eq!(tree.record(), []);
}

#[test]
fn a_symlink_or_an_unmounted_directory_hides_paths_without_deleting_them() {
    let mut tree = Fixture::new("photos/a=1 disk/b=2 gone=3");
    let mut index = tree.index();
    index.mounts.push("disk".into());
    let mounted = index.find_directory("disk").unwrap();
    index.entries[mounted].stat = Default::default();
    tree.worktree.save_index(&index).unwrap();
    for path in ["photos", "disk/b", "gone"] {
        tree.remove(path);
    }
    symlink("/elsewhere", tree.path("photos")).unwrap();
    for _ in 0..2 {
        tree.record();
        assert_eq!(tree.recorded(), files("photos/a=1 disk/b=2"));
    }
    tree.switch("photos/a=1 disk/b=4").unwrap();
    assert!(
        tree.unmaterialized()
            .contains(&("disk/b".into(), Reason::MountChanged))
    );
    assert!(!tree.path("disk/b").exists());
    tree.switch("photos/a=1 disk/b=2 c=5").unwrap();
    assert_eq!((tree.disk(), tree.record()), (files("disk/ c=5"), vec![]));
    assert!(files::is_mount_point(Path::new("/dev")));
}

#[test]
fn unusable_rules_ignore_new_files_until_a_correction_arrives() {
    let mut tree = Fixture::new("a=1");
    tree.switch(&format!("a=1 .hubignore={}", "#".repeat(70_000)))
        .unwrap();
    tree.write("a=2 new=3");
    let (ops, skipped) = tree.record_with(|_| ()).unwrap();
    assert_eq!(
        (ops.len(), skipped[0].reason),
        (1, SkipReason::UnusableRules(Flaw::TooLarge(MAX_RULES)))
    );
    tree.switch("a=2 .hubignore=other").unwrap();
    assert_eq!(tree.status(), "+new");
}

#[test]
fn a_damaged_marker_makes_the_base_unknown() {
    let tree = Fixture::new("a=1");
    let base = tree.index().target;
    tree.remove(".hub/index");
    assert_eq!(tree.worktree.last_target().as_ref(), Some(&base));

    tree.write(".hub/checkout-in-progress=junk");
    assert_matches!(tree.worktree.load_index(), Err(Error::DamagedIndex));
    assert_eq!(tree.worktree.last_target(), None);
    tree.worktree
        .rebuild_index(
            &Target::default(),
            &Projection::default(),
            &Omissions::default(),
        )
        .unwrap();
    assert_eq!(tree.status(), "+a");
}

#[test]
fn only_real_changes_fail_to_match_the_index() {
    let tree = Fixture::new(".hubignore=build build/ d/same=0 d/edited=0 removed=0");
    tree.write("d/same=0 d/edited=1 build/out=0 .git/HEAD=0 new=0");
    tree.remove("removed");
    let matches = |paths: &[&str]| tree.worktree.matches_index(&tree.index(), paths);
    assert!(matches(&["d", "d/same", "build/out", ".git/HEAD", "gone"]));
    for path in ["d/edited", "removed", "new"] {
        assert!(!matches(&["d", path]), "{path}");
    }
}
