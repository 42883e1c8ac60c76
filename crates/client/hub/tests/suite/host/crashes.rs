//! Kills `clone`, `record`, `sync`, `sync --repair`, `restore`, `prune` and `checkout` just before
//! file system changes. Each test states its number of kills with `HOLDFAST_EXHAUSTIVE_TESTS`, and
//! otherwise makes a fifth of them.
//!
//! Most tests keep using the same device, so damage from one kill would also affect later rounds.

mod outcomes;

use std::fs;
use std::process::Command;

use testkit::strace::{Threads, Trace};

use super::fixture::{Device, Host, failure, hub_binary, noise, output, packs, text};

/// Calls `round` once without a kill point to list the changes, and then with points spread over
/// all of them, until `kills` rounds were killed, or a fifth of that in a quick run.
#[allow(clippy::print_stdout, reason = "shown when a test fails")]
fn kill_repeatedly(kills: usize, mut round: impl FnMut(usize, Option<&str>) -> Trace) {
    let limit = 3 * kills;
    let kills = testkit::sample_or_all(kills / 5, kills);
    let mut points = round(1, None).kill_points();
    // The number of opens varies too much between runs, and a write follows each new file anyway.
    points.retain(|point| !point.starts_with("openat"));
    let mut attempts = 0;
    let mut killed = 0;
    while killed < kills {
        let position = attempts * points.len().max(kills) / kills + attempts / kills;
        let point = &points[position % points.len()];
        println!("killing at {point}");
        killed += usize::from(round(attempts + 2, Some(point)).is_killed_at_change());
        attempts += 1;
        assert!(attempts < limit, "only {killed} kills at {points:?}");
    }
    println!(
        "{kills} kills in {attempts} runs, at {} points",
        points.len()
    );
}

fn trace(device: &Device, arguments: &[&str], kill_at: Option<&str>) -> Trace {
    let command = device.command(arguments);
    Trace::run(&command, &device.home, Threads::All, kill_at)
}

/// Edits, adds, renames and deletes files in `directory`. Rounds must be consecutive from 0.
fn change_files(device: &Device, directory: &str, round: usize) {
    let path = |name: &str, round: usize| format!("{directory}/{name}-{round}");
    let seed = path("content", round);
    device.write(&path("edited", 0), &seed);
    // Too large to be stored inline, so it needs a pack.
    device.write(&(path("added", round) + "/file"), noise(&seed, 40_000));
    let Some(previous) = round.checked_sub(1) else {
        return device.write(&path("renamed", 0), directory);
    };
    let [from, to] = [previous, round].map(|round| device.root.join(path("renamed", round)));
    fs::rename(from, to).unwrap();
    fs::remove_dir_all(device.root.join(path("added", previous))).unwrap();
}

#[test]
#[ignore = "needs strace"]
fn a_killed_record_is_recorded_exactly_once() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    change_files(&alice, "alice", 0);
    let mut versions = vec![(alice.sync(), alice.tree())];
    kill_repeatedly(75, |round, kill_at| {
        change_files(&alice, "alice", round);
        alice.shell(&format!("touch -d @{round} dated-{round}"));
        let tree = alice.tree();
        let trace = trace(&alice, &["record"], kill_at);
        alice.run(&["status"]);
        let repeated = alice.run(&["record"]);
        let is_recorded = repeated["changes"].as_array().unwrap().is_empty();
        assert!(is_recorded || !trace.has_output(), "{repeated:#}");
        alice.assert_tree(&tree);
        versions.push((text(&repeated["version"]), tree));
        trace
    });

    let bob = host.join("bob", &alice);
    alice.assert_settled();
    assert_eq!(bob.log_length(), versions.len());
    let list_times = "stat -c '%n %y' dated-*";
    assert_eq!(bob.shell(list_times), alice.shell(list_times));
    for (version, tree) in &versions {
        bob.run(&["checkout", version]);
        bob.assert_tree(tree);
    }
}

#[test]
#[ignore = "needs strace"]
fn a_killed_sync_converges_with_the_next_one() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    change_files(&alice, "alice", 0);
    let bob = host.join("bob", &alice);
    change_files(&bob, "bob", 0);
    bob.sync();
    alice.sync();
    // The same changes in a plain directory give the expected files.
    let model = Device::new(host.path("model"));
    change_files(&model, "alice", 0);
    change_files(&model, "bob", 0);
    let mut records = 2;
    kill_repeatedly(50, |round, kill_at| {
        change_files(&bob, "bob", round);
        change_files(&model, "bob", round);
        bob.sync();
        bob.assert_tree(&model.tree());

        change_files(&alice, "alice", round);
        change_files(&model, "alice", round);
        let trace = trace(&alice, &["sync"], kill_at);
        alice.sync();
        alice.assert_tree(&model.tree());
        records += 2;
        trace
    });

    assert_eq!(bob.sync(), alice.sync());
    for device in [&alice, &bob] {
        device.assert_tree(&model.tree());
        device.assert_settled();
        assert_eq!(device.log_length(), records);
        assert_eq!(device.run(&["warnings"])["warnings"], serde_json::json!([]));
    }
}

#[test]
#[ignore = "needs strace"]
fn a_killed_merge_leaves_exactly_one_sibling() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("list", "first\n");
    alice.sync();
    let bob = host.join("bob", &alice);
    kill_repeatedly(25, |round, kill_at| {
        bob.shell(&format!("hub sync && echo bob {round} > list && hub sync"));
        alice.write("list", format!("alice {round}\n"));
        let trace = trace(&alice, &["sync"], kill_at);
        alice.sync();
        let both = format!("alice {round}\nbob {round}\n");
        assert_eq!(alice.shell("sort list*"), both);
        alice.shell("rm list~*");
        alice.sync();
        trace
    });
    alice.assert_settled();
}

#[test]
#[ignore = "needs strace"]
fn a_sync_that_is_killed_while_it_writes_a_mirror_is_completed_by_the_next_one() {
    let directory = tempfile::tempdir().unwrap();
    let base = directory.path().canonicalize().unwrap();
    let alice = Device::new(base.join("alice"));
    // The trace covers only Alice's home directory.
    let drive = alice.home.join("drive").display().to_string();
    alice.run(&["init", "--mirror", &drive]);
    change_files(&alice, "alice", 0);
    let bob = Device::new(base.join("bob"));
    bob.run(&["clone", &alice.invite(), "--mirror", &drive]);
    change_files(&bob, "bob", 0);
    kill_repeatedly(50, |round, kill_at| {
        change_files(&alice, "alice", round);
        let trace = trace(&alice, &["sync"], kill_at);
        // Bob gets the drive in the state that the kill left.
        change_files(&bob, "bob", round);
        for device in [&bob, &alice, &bob] {
            assert_eq!(device.run(&["sync"])["synced"], true);
        }
        bob.assert_tree(&alice.tree());
        assert!(bob.read(&format!("alice/renamed-{round}")).is_some());
        trace
    });
}

#[test]
#[ignore = "needs strace"]
fn a_killed_repair_is_completed_without_a_second_new_pack() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    // Bob knows only the old host.
    let bob = old.join("bob", &alice);
    alice.run(&["sync", "--host", &new.url()]);
    let mut rounds = 0;
    kill_repeatedly(50, |round, kill_at| {
        // Alice downloads a part of this pack, so the repair must borrow the rest from the old
        // host.
        for name in [format!("deleted-{round}"), format!("kept-{round}")] {
            bob.write(&name, noise(&name, 600_000));
        }
        bob.shell("hub record && rm deleted-* && hub sync");
        // Only the working directory has this content, so the repair must write a new pack.
        let name = format!("lost-{round}");
        let known = packs(&alice.home);
        alice.write(&name, noise(&name, 40_000));
        alice.run(&["record"]);
        for pack in packs(&alice.home) {
            if pack.metadata().unwrap().len() < 50_000 && !known.contains(&pack) {
                fs::remove_file(pack).unwrap();
            }
        }

        let trace = trace(&alice, &["sync", "--repair"], kill_at);
        assert_eq!(alice.run(&["sync", "--repair"])["synced"], true);
        rounds += 1;
        trace
    });

    alice.assert_settled();
    // Each round has Bob's pack, the lost one and its replacement.
    let (folder, replica) = alice.open_replica();
    let attached = replica.files().complete_files().len() + replica.files().absent_files().len();
    assert_eq!(attached, 3 * rounds);
    drop((replica, folder));
    old.stop();
    new.recover("next", &alice).assert_tree(&alice.tree());
}

#[test]
#[ignore = "needs strace"]
fn a_killed_exclusion_or_inclusion_records_nothing_and_can_be_repeated() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    change_files(&alice, "videos", 0);
    let version = alice.sync();
    let tree = alice.tree();
    for [command, opposite] in [["exclude", "include"], ["include", "exclude"]] {
        kill_repeatedly(50, |round, kill_at| {
            alice.run(&[opposite, "videos"]);
            let trace = trace(&alice, &[command, "videos"], kill_at);
            if round % 2 == 0 {
                assert_eq!(alice.sync(), version);
            }
            alice.run(&[command, "videos"]);
            if command == "include" {
                alice.assert_tree(&tree);
            } else {
                assert!(alice.tree().0.is_empty());
            }
            assert_eq!(alice.sync(), version);
            trace
        });
    }
}

#[test]
#[ignore = "needs strace"]
fn a_killed_exclusion_that_deletes_packs_loses_nothing_and_can_be_repeated() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    for path in ["videos/1", "videos/2", "stays"] {
        alice.write(path, noise(path, 100_000));
        alice.sync();
    }
    let version = alice.sync();
    let bob = host.join("bob", &alice);
    kill_repeatedly(50, |round, kill_at| {
        let trace = trace(&bob, &["exclude", "videos"], kill_at);
        if round % 2 == 0 {
            bob.run(&["exclude", "videos"]);
            assert_eq!(packs(&bob.home).len(), 1);
        }
        assert_eq!(bob.sync(), version);
        bob.run(&["include", "videos"]);
        bob.assert_tree(&alice.tree());
        trace
    });
}

#[test]
#[ignore = "needs strace"]
fn a_killed_sync_that_ends_an_exclusion_shares_no_file_under_its_name() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    kill_repeatedly(75, |round, kill_at| {
        let videos = format!("videos-{round}");
        let private = format!("{videos}/private");
        alice.write(&format!("{videos}/film"), "film");
        alice.sync();
        bob.sync();
        bob.run(&["exclude", &videos]);
        bob.write(&private, "secret");
        alice.run(&["rm", &videos]);
        alice.sync();

        // Once the file is held back, every sync names it and fails.
        let command = bob.command(&["sync"]);
        let trace = Trace::run_with_exit_code(&command, &bob.home, Threads::All, kill_at, 1);
        bob.shell("hub sync || true; ! hub sync");
        alice.sync();
        assert!(alice.tree().0.is_empty());
        assert_eq!(bob.read(&private).unwrap(), "secret");

        fs::remove_dir_all(bob.root.join(videos)).unwrap();
        trace
    });
}

#[test]
#[ignore = "needs strace"]
fn a_killed_restore_is_completed_by_the_next_one() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    for path in ["d/first", "d/e/second", "d/third"] {
        alice.write(path, path);
    }
    alice.sync();
    let tree = alice.tree();
    kill_repeatedly(25, |_, kill_at| {
        alice.shell("rm d/first && hub record && rm -r d && hub record");
        let trace = trace(&alice, &["restore", "d"], kill_at);
        // The command fails if the killed one has left nothing to restore.
        alice.shell("hub restore d || true");
        alice.assert_tree(&tree);
        trace
    });
}

#[test]
#[ignore = "needs strace"]
fn a_killed_restore_of_a_link_to_the_outside_is_completed_by_the_next_one() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("ln -s /opt/first link");
    let first = alice.sync();
    // One restore creates the link, and the other replaces it.
    let cases = [
        ("rm link", vec!["restore", "link"]),
        (
            "ln -sfn /opt/second link",
            vec!["restore", "link", "--at", &first],
        ),
    ];
    for (change, restore) in cases {
        kill_repeatedly(50, |round, kill_at| {
            alice.shell(&format!("{change} && hub record"));
            let trace = trace(&alice, &restore, kill_at);
            if round % 2 == 0 {
                alice.sync();
            }
            // The command fails if the killed one has left nothing to restore.
            alice.shell(&format!("hub {} || true", restore.join(" ")));
            alice.sync();
            alice.assert_settled();
            assert_eq!(
                alice.shell("ls -A; hub ls; readlink link; hub cat link"),
                ".hub\nlink\nlink\n/opt/first\n/opt/first"
            );
            trace
        });
    }
}

#[test]
#[ignore = "needs strace"]
fn a_killed_prune_is_completed_by_the_next_one() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    change_files(&alice, "alice", 0);
    let bob = host.join("bob", &alice);
    change_files(&bob, "bob", 0);
    let model = Device::new(host.path("model"));
    change_files(&model, "alice", 0);
    change_files(&model, "bob", 0);
    let mut last_round = 0;
    for (victim, name) in [(&alice, "alice"), (&bob, "bob")] {
        kill_repeatedly(50, |_, kill_at| {
            last_round += 1;
            let mut traces = Vec::new();
            for (device, directory) in [(&alice, "alice"), (&bob, "bob")] {
                let old_space = device.space();
                change_files(device, directory, last_round);
                change_files(&model, directory, last_round);
                if directory == name {
                    traces.push(trace(victim, &["prune", "--yes"], kill_at));
                }
                // A follower that has finished cannot prune again.
                let repeated = device.command(&["prune", "--yes"]).output().unwrap();
                let error = String::from_utf8_lossy(&repeated.stderr);
                let has_finished = error.contains("only the folder's founder");
                assert!(repeated.status.success() || has_finished, "{error}");
                assert_ne!(device.space(), old_space);
            }
            alice.sync();
            for device in [&alice, &bob] {
                device.assert_tree(&model.tree());
                device.assert_settled();
                assert!(packs(&device.root.join(".hub")).len() <= 3);
            }
            traces.remove(0)
        });
    }
}

#[test]
#[ignore = "needs strace"]
fn a_killed_checkout_is_completed_and_never_recorded() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let versions = [0, 1].map(|round| {
        change_files(&alice, "first", round);
        change_files(&alice, "second", round);
        // One path is a file in one version and a directory in the other.
        let _ = fs::remove_file(alice.root.join("kind"));
        alice.write(["kind", "kind/file"][round], "kind");
        (alice.sync(), alice.tree())
    });
    let mut current = 1;
    kill_repeatedly(75, |_, kill_at| {
        let target = 1 - current;
        let trace = trace(&alice, &["checkout", &versions[target].0], kill_at);
        // This would record a partial checkout if it were not completed first.
        let version = alice.sync();
        current = versions.iter().position(|(id, _)| *id == version).unwrap();
        assert!(current == target || !trace.has_output());
        alice.assert_tree(&versions[current].1);
        trace
    });

    alice.run(&["checkout"]);
    alice.assert_tree(&versions[1].1);
    alice.assert_settled();
    assert_eq!(alice.log_length(), 2);
}

#[test]
#[ignore = "needs strace"]
fn a_killed_recovery_from_a_drive_is_completed_by_the_next_one() {
    let directory = tempfile::tempdir().unwrap();
    let base = directory.path().canonicalize().unwrap();
    let alice = Device::new(base.join("alice"));
    let drive = base.join("drive").display().to_string();
    let code = base.join("code").display().to_string();
    alice.run(&["init", "--mirror", &drive]);
    alice.write("photo", noise("photo", 600_000));
    alice.shell(&format!("hub sync; hub member recovery-code > {code}"));
    let space = alice.space();
    kill_repeatedly(50, |round, kill_at| {
        let device = Device::new(base.join(format!("new-{round}")));
        let arguments = ["member", "recover", &drive, "--passphrase-file", &code];
        let mut recover = device.isolate(Command::new(hub_binary()));
        recover.current_dir(&device.root).args(arguments);
        let trace = Trace::run(&recover, &device.home, Threads::All, kill_at);
        output(&mut recover);
        device.run(&["clone", &space]);
        device.assert_tree(&alice.tree());
        trace
    });
}

/// Kills a command that adopts an old copy of the folder. `prepare` gets the empty directory and
/// the folder's id, and returns the command's arguments.
fn kill_adoptions(exit_code: i32, prepare: impl Fn(&Device, &str) -> Vec<String>) {
    const OLD_FILES: &str = "mkdir -p old/deep; echo moved > old/deep/file; echo deleted > deleted
        echo first > reverted; : > emptied; echo equal > equal";
    let next_commands = [
        "sync",
        "record",
        "commit -m next",
        "checkout",
        "touch equal",
    ];
    kill_repeatedly(75, |round, kill_at| {
        let directory = tempfile::tempdir().unwrap();
        let alice = Device::new(directory.path().canonicalize().unwrap());
        let space = text(&alice.run(&["init"])["space"]);
        let copy = Device {
            home: alice.home.clone(),
            root: alice.home.join("copy"),
        };
        fs::create_dir(&copy.root).unwrap();
        let arguments = prepare(&copy, &space);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        alice.shell(&format!(
            "{OLD_FILES}; echo shared.key > .hubignore; hub record
             mv old new; rm deleted; echo second | tee reverted > emptied; hub record"
        ));
        copy.shell(&format!(
            "{OLD_FILES}; echo own.key > .hubignore; touch own.key shared.key"
        ));

        let command = copy.command(&arguments);
        let trace =
            Trace::run_with_exit_code(&command, &copy.root, Threads::All, kill_at, exit_code);
        let has_started = [".hub/config", ".hub/index"]
            .iter()
            .all(|path| copy.root.join(path).exists());
        let must_warn = !has_started || copy.root.join(".hub/adoption").exists();
        let next = if has_started {
            next_commands[round % next_commands.len()].to_owned()
        } else {
            arguments.join(" ")
        };
        // `checkout` refuses to replace the reverted files.
        let printed = copy.shell(&format!("hub {next} 2>&1 || true; hub sync 2>&1"));
        for warning in [
            "own ignore rules",
            ": deleted, old/deep/file.",
            ": emptied, reverted.",
        ] {
            assert!(!must_warn || printed.contains(warning), "{next}: {printed}");
        }
        assert_eq!(
            copy.shell("cd .hub/set-aside/* && cat deleted old/deep/file emptied reverted"),
            "deleted\nmoved\nfirst\n"
        );
        alice.sync();
        assert_eq!(
            alice.shell("echo * $(cat emptied reverted .hubignore .hubignore~*)"),
            "emptied equal new reverted second second shared.key own.key\n"
        );
        copy.shell("rm own.key shared.key");
        copy.assert_tree(&alice.tree());
        trace
    });
}

#[test]
#[ignore = "needs strace"]
fn a_killed_clone_into_an_old_copy_is_completed_by_any_command() {
    kill_adoptions(0, |_, space| {
        ["clone", space, ".", "--merge"].map(str::to_owned).to_vec()
    });
}

#[test]
#[ignore = "needs strace"]
fn a_clone_that_is_killed_before_it_refuses_a_directory_shares_nothing() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    kill_repeatedly(25, |round, kill_at| {
        alice.shell(&format!("echo {round} > shared; hub sync"));
        let documents = Device {
            home: alice.home.clone(),
            root: alice.home.join(format!("documents-{round}")),
        };
        documents.write("tax", "private");

        let mut clone = documents.command(&["clone", &alice.space(), "."]);
        let trace = Trace::run_with_exit_code(&clone, &alice.home, Threads::All, kill_at, 1);
        failure(&mut documents.command(&["sync"]));
        assert!(failure(&mut clone).contains("add `--merge`"));
        assert_eq!(alice.shell("hub sync > /dev/null; ls"), "shared\n");
        trace
    });
}

#[test]
#[ignore = "needs strace"]
fn a_killed_index_repair_is_completed_by_any_command() {
    kill_adoptions(1, |copy, space| {
        copy.shell(&format!("hub clone {space}; rm .hub/index .hub/base"));
        vec!["checkout".to_owned()]
    });
}
