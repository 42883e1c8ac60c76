//! Three accounts replay a project's history through a host, and then survive a copied device,
//! a removed member and the loss of the host's database.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::fixture::{
    Device, Host, Tree, conceal_copy, copy_directory, failure, hub_binary, noise, output, text,
};

/// The files that the project starts with.
const FILES: usize = 600;
/// The number of old versions to check out at the end, at least.
const SAMPLES: usize = 4;
/// The directory for the tests' own files, beside those of the history.
const NOTES: &str = "replay-notes";

/// A fixed sequence of trees, which appear one after another in `directory`.
struct Source {
    steps: usize,
    directory: PathBuf,
    tree: Tree,
}

impl Source {
    fn new(directory: PathBuf) -> Source {
        Source {
            steps: testkit::sample_or_all(12, 500),
            directory,
            tree: Tree::default(),
        }
    }

    /// Edits, adds, moves and deletes files, as one commit to a project would.
    fn change(&self, step: usize) {
        let at = |path: String| self.directory.join(path);
        let write = |path: PathBuf, number: usize| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let length = number * 7_919 % 20_000;
            fs::write(path, noise(&format!("{step} {number}"), length)).unwrap();
        };
        let edited = (0..FILES).filter(|number| step == 0 || (number + step).is_multiple_of(40));
        for number in edited {
            write(at(format!("src/{}/{number}.rs", number % 17)), number);
        }
        for number in 0..5 {
            write(at(format!("new/{step}/part {number}/ü.md")), number);
        }
        if let Some(moved) = step.checked_sub(1) {
            fs::rename(at(format!("new/{moved}")), at(format!("moved-{moved}"))).unwrap();
        }
        // A file takes the place of a directory.
        if let Some(deleted) = step.checked_sub(4) {
            fs::remove_dir_all(at(format!("moved-{deleted}"))).unwrap();
            write(at(format!("moved-{deleted}")), step);
        }
    }

    /// Advances to `step`, and makes the same changes in the working directory of `device`.
    fn apply(&mut self, step: usize, device: &Device) {
        self.change(step);
        let old = std::mem::replace(&mut self.tree, Tree::read(&self.directory));
        let paths = old.differences(&self.tree);
        for path in paths.iter().rev() {
            match (old.0.get(*path), self.tree.0.get(*path)) {
                (None, _) | (Some(Some(_)), Some(Some(_))) => {}
                (Some(Some(_)), _) => fs::remove_file(device.root.join(path)).unwrap(),
                (Some(None), _) => fs::remove_dir(device.root.join(path)).unwrap(),
            }
        }
        for path in paths {
            match self.tree.0.get(path) {
                Some(Some(_)) => device.write(path, fs::read(self.directory.join(path)).unwrap()),
                Some(None) => fs::create_dir(device.root.join(path)).unwrap(),
                None => {}
            }
        }
    }

    /// Asserts that `device` has exactly the current tree, apart from the notes.
    #[track_caller]
    fn assert_matches(&self, device: &Device) -> Tree {
        let tree = device.tree();
        let mut paths = tree.differences(&self.tree);
        paths.retain(|path| !path.starts_with(NOTES));
        assert!(paths.is_empty(), "{:?} differs at {paths:?}", device.root);
        tree
    }
}

fn note(name: &str) -> String {
    format!("{NOTES}/{name}")
}

/// Follows the advice of `status` for its only conflict: reads both sides, and keeps one.
fn resolve_conflict(device: &Device, sides: [&str; 2]) {
    let status = device.run(&["status"]);
    let [conflict] = &status["conflicts"].as_array().unwrap()[..] else {
        panic!("expected one conflict: {status:#}");
    };
    let run = |advice: &serde_json::Value| {
        let script = format!("hub() {{ \"$0\" \"$@\"; }}; {}", text(&advice["command"]));
        let mut shell = device.isolate(Command::new("sh"));
        shell.args(["-c", &script]).arg(hub_binary());
        String::from_utf8(output(shell.current_dir(&device.root))).unwrap()
    };
    // The sibling with the losing side is the last word of the command that deletes it.
    let removal = &conflict["resolve"][1];
    let command = text(&removal["command"]);
    let sibling = command.rsplit(' ').next().unwrap().trim_matches('\'');
    let mut readable: Vec<_> = device.read(sibling).into_iter().collect();
    readable.extend(device.read(&text(&conflict["path"])));
    for side in sides {
        assert!(readable.iter().any(|text| text == side), "{readable:?}");
    }
    run(removal);
}

/// Lets the devices take turns, so that each is two commits behind when its turn begins. Returns
/// some of the versions, with their files.
fn replay(source: &mut Source, devices: [&Device; 3]) -> Vec<(String, Tree)> {
    let steps = source.steps;
    let shared = note("shared");
    let mut samples = Vec::new();
    for turn in 0..steps {
        let device = devices[turn % 3];
        let has_conflict = turn % 5 == 4;
        let [theirs, ours] = [turn.saturating_sub(1), turn].map(|turn| format!("turn {turn}"));
        if turn > 0 {
            device.write(&note(&format!("offline-{turn}")), &ours);
            if has_conflict {
                device.write(&shared, &ours);
            }
            device.run(&["record"]);
            device.sync();
        }
        if has_conflict {
            resolve_conflict(device, [&theirs, &ours]);
        }
        source.assert_matches(device);
        source.apply(turn, device);
        // The next device edits this file too, without having seen this edit.
        if turn % 5 == 3 {
            device.write(&shared, &ours);
        }
        let version = device.sync();
        if turn % (steps / SAMPLES) == 0 {
            samples.push((version, source.assert_matches(device)));
        }
    }
    let tree = converge(&devices);
    source.assert_matches(devices[0]);
    for turn in 1..steps {
        assert!(tree.0.contains_key(&note(&format!("offline-{turn}"))));
    }
    samples
}

/// Syncs all devices, and returns their common files.
#[track_caller]
fn converge(devices: &[&Device]) -> Tree {
    for device in devices {
        device.sync();
    }
    let version = devices[0].sync();
    let tree = devices[0].tree();
    for device in devices {
        assert_eq!(device.sync(), version);
        device.assert_tree(&tree);
        device.assert_settled();
    }
    tree
}

/// Copies a home directory, and writes in both copies. They take turns at the same path, as they
/// would on two machines.
fn write_on_a_copied_device(device: &Device, observer: &Device) {
    let [other, parked] = ["other", "parked"].map(|name| device.home.with_extension(name));
    let switch_machine = || {
        fs::rename(&device.home, &parked).unwrap();
        fs::rename(&other, &device.home).unwrap();
        fs::rename(&parked, &other).unwrap();
    };
    copy_directory(&device.home, &other);
    let names = ["original", "copy"];
    let mut rescued = 0;
    let mut sync = || rescued += device.run(&["sync"])["rescued"].as_u64().unwrap();
    for name in names {
        conceal_copy(device);
        device.write(&note(name), noise(name, 100_000));
        // A sync alone would receive the other copy's records first, and so avoid the fork.
        device.run(&["record"]);
        sync();
        switch_machine();
    }
    for _ in names {
        sync();
        switch_machine();
    }
    assert!(rescued > 0, "the copies did not fork their key");
    for _ in names {
        converge(&[observer, device]);
        switch_machine();
    }
    for name in names {
        let content = fs::read(observer.root.join(note(name))).unwrap();
        assert!(content == noise(name, 100_000));
    }
}

/// Removes `member`, and checks that nothing passes between it and `owner` afterwards.
fn remove_member(owner: &Device, member: &Device) {
    let before = converge(&[owner, member]);
    owner.remove(member);
    owner.write(&note("after-removal"), "secret");
    owner.sync();

    let error = failure(&mut member.command(&["sync"]));
    assert!(error.contains("member"), "{error}");
    member.assert_tree(&before);
    member.write(&note("unwelcome"), "unwelcome");
    failure(&mut member.command(&["sync"]));
    owner.sync();
    let after = owner.tree();
    let changed: Vec<_> = after.differences(&before).into_iter().collect();
    assert_eq!(changed, [&note("after-removal")]);
}

fn restore_from_bucket(host: &mut Host) {
    host.stop();
    let mut files = testkit::files_below(&host.data());
    files.retain(|file| file.to_str().unwrap().contains("holdfast.sqlite"));
    assert!(!files.is_empty());
    for file in files {
        fs::remove_file(file).unwrap();
    }
    output(&mut host.command(&["restore"]));
    host.start_again();
}

#[tokio::test]
#[ignore = "slow"]
async fn three_devices_converge_on_the_history_of_a_project() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write(&note("shared"), "initial");
    let bob = host.join("bob", &alice);
    let carol = host.join("carol", &alice);

    let mut source = Source::new(host.path("source"));
    let samples = replay(&mut source, [&alice, &bob, &carol]);
    write_on_a_copied_device(&bob, &alice);
    remove_member(&alice, &carol);
    let tree = converge(&[&alice, &bob]);

    // The invite is older than the restore, so only the bucket can supply the clone. A short link
    // would not work until the background restore had reached it.
    let invite = text(&alice.run(&["invite", "--long"])["invite"]);
    let head = alice.sync();
    restore_from_bucket(&mut host);
    let dave = Device::new(host.path("dave"));
    // The host serves a space while it is restoring it, and has the files only at the end.
    let clone = dave.command(&["clone", &invite]).output().unwrap();
    let errors = String::from_utf8_lossy(&clone.stderr);
    let lacks_content = errors.contains("its content has not arrived");
    assert!(clone.status.success() || lacks_content, "{errors}");
    let is_complete = || dave.command(&["sync"]).output().unwrap().status.success();
    testkit::eventually!(is_complete() && dave.sync() == head);
    dave.assert_tree(&tree);
    source.assert_matches(&dave);
    for (version, tree) in &samples {
        dave.run(&["checkout", version]);
        dave.assert_tree(tree);
    }
    dave.run(&["checkout"]);
    dave.write(&note("after-restore"), "dave");
    converge(&[&alice, &bob, &dave]);
    assert_eq!(bob.read(&note("after-restore")).unwrap(), "dave");
}
