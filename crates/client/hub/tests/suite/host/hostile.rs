//! Neither a hostile member's names nor local symlinks make a sync write outside the working
//! directory, or into `.hub`.

use std::fs;
use std::os::unix::fs::symlink;

use clock::UnixTime;
use hub::space::Store;
use hub_core::{Frontier, Kind, Op, OpId, Payload, ROOT};

use super::fixture::{Device, Host, Tree, failure, output};

/// Writes a batch that creates these paths, whose names are not validated.
pub fn forge_batch(device: &Device, paths: &[&[&str]]) {
    let (_folder, mut replica) = device.open_replica();
    let mut store = Store::open(device.home.join("snapshot"), &replica, &[]).unwrap();
    let mut batch = store.begin(&mut replica, &Frontier::default()).unwrap();
    let blob = store.add_blob(&mut replica, &mut batch, &mut &b"hostile"[..], 7);
    let blob = blob.unwrap();
    let author = batch.provisional_id();

    let mut ops: Vec<Op> = Vec::new();
    let mut push = |payload| {
        let id = OpId {
            counter: 2 + ops.len() as u64,
            replica: author,
        };
        let deps = ops.last().map(|op| op.id).into_iter().collect();
        ops.push(Op { id, deps, payload });
        id
    };
    for path in paths {
        let mut node = ROOT;
        for (depth, name) in path.iter().enumerate() {
            let is_last = depth == path.len() - 1;
            node = push(Payload::Create {
                kind: if is_last { Kind::File } else { Kind::Directory },
                parent: node,
                name: name.to_string(),
            });
        }
        push(Payload::SetContent {
            node,
            blob,
            replaces: Vec::new(),
        });
    }
    let batch = store.seal(&mut replica, batch, ops).unwrap();
    store.commit(&mut replica, batch, UnixTime::now()).unwrap();
}

#[test]
#[ignore = "slow"]
fn hostile_names_are_never_written() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let mallory = host.join("mallory", &alice);
    let absolute = host.path("escaped");
    forge_batch(
        &mallory,
        &[
            &["harmless"],
            &["..", "escaped"],
            &["../escaped"],
            &[absolute.to_str().unwrap()],
            &[".", "escaped"],
            &["", "escaped"],
            &[".hub", "config"],
            &[".HUB", "escaped"],
            &["nested", ".hub", "escaped"],
            &["escaped\0\x1b[2J"],
            &[&"escaped".repeat(100)],
        ],
    );
    mallory.sync();

    let config = fs::read(alice.root.join(".hub/config")).unwrap();
    let version = alice.sync();
    let bob = host.join("bob", &alice);
    for device in [&alice, &bob] {
        assert_eq!(
            device.tree().0.keys().collect::<Vec<_>>(),
            ["harmless", "nested"]
        );
        assert_eq!(device.read("harmless").unwrap(), "hostile");
        let status = device.run(&["status"]);
        assert_ne!(status["unmaterialized"], serde_json::json!([]));
        // Skipped names are not recorded as deleted.
        assert_eq!(device.sync(), version);
        assert_eq!(device.run(&["sync"])["synced"], false);
    }
    assert_eq!(fs::read(alice.root.join(".hub/config")).unwrap(), config);
    let mut files = testkit::files_below(&host.path(""));
    files.retain(|file| file.to_str().unwrap().contains("escaped"));
    assert!(files.is_empty(), "{files:?}");
    for arguments in [&["status"][..], &["ls"], &["show", "head"], &["warnings"]] {
        let shown = output(&mut alice.command(arguments));
        assert!(
            !shown.contains(&0x1b) && !shown.contains(&0),
            "{arguments:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn local_symlinks_are_never_written_through() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    for path in ["tracked/edited", "tracked/deleted", "tracked-file"] {
        alice.write(path, "first");
    }
    let bob = host.join("bob", &alice);
    let outside = host.path("outside");
    fs::rename(bob.root.join("tracked"), &outside).unwrap();
    fs::rename(bob.root.join("tracked-file"), outside.join("file")).unwrap();
    for (link, target) in [
        ("tracked", ""),
        ("tracked-file", "file"),
        ("new", ""),
        ("new-file", "file"),
        ("dangling", "missing"),
    ] {
        symlink(outside.join(target), bob.root.join(link)).unwrap();
    }
    let before = Tree::read(&outside);

    fs::remove_file(alice.root.join("tracked/deleted")).unwrap();
    let paths = [
        "tracked/edited",
        "tracked-file",
        "new/file",
        "new-file",
        "dangling",
    ];
    for path in paths {
        alice.write(path, "second");
    }
    alice.sync();
    bob.sync();
    bob.run(&["checkout", "--force"]);
    assert!(Tree::read(&outside) == before);

    // Alice loses no edit, and Bob gets them all once the symlinks are gone.
    for entry in fs::read_dir(&bob.root).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_symlink() {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    assert_eq!(bob.sync(), alice.sync());
    bob.assert_tree(&alice.tree());
    for path in paths {
        assert_eq!(bob.read(path).unwrap(), "second");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn restore_writes_no_link_that_another_account_has_recorded_or_moved() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("file", "content");
    let bob = host.join("bob", &alice);
    symlink("/opt/theirs", bob.root.join("theirs")).unwrap();
    symlink("/opt/mine", alice.root.join("mine")).unwrap();
    alice.sync();
    fs::remove_file(alice.root.join("mine")).unwrap();
    bob.sync();
    bob.run(&["mv", "mine", "notes"]);
    bob.run(&["rm", "notes"]);
    bob.sync();
    alice.sync();

    let assert_refused = |path: &str| {
        let error = failure(&mut alice.command(&["restore", path]));
        assert!(error.contains("was not written: the symlink"), "{error}");
        assert!(!alice.root.join(path).is_symlink());
    };
    assert_refused("theirs");
    assert_refused("notes");
    output(&mut alice.command(&["prune", "--yes"]));
    assert_refused("theirs");
}
