//! A checkout that is killed at any step ends as an undisturbed one does.

use std::fmt::Write;

use testkit::strace::Trace;

use super::trace;
use crate::host::fixture::Device;

/// What one device does, and the other receives.
struct Story {
    start: &'static str,
    /// Runs on the receiving device after the start.
    local: &'static str,
    /// The changes of the checkout that is killed.
    change: &'static str,
    /// Changes that show what the receiving device has remembered.
    sequel: &'static str,
}

const MODES: Story = Story {
    start: "mkdir room; touch moved page edited; umask 077; mkdir opened; touch key rewritten",
    local: "chmod 640 page edited; chmod 770 room",
    change:
        "chmod go= room page edited; chmod go+rX opened key rewritten; echo 2 | tee edited rewritten
        umask 077; mkdir -p new/inner target; touch new/key; mv moved target",
    sequel: "chmod -R go+rX *",
};

const ONLY_MODES: Story = Story {
    start: "touch page; umask 077; touch key",
    local: "chmod 640 page",
    change: "chmod 600 page; chmod 644 key",
    sequel: "chmod 644 page",
};

const PROJECTS: Story = Story {
    start: "mkdir old; echo .env > old/.gitignore; touch old/main.c",
    local: "touch old/.env",
    change: "rm -r old; mkdir new; touch new/a.log; hub record; echo '*.log' > new/.gitignore",
    sequel: "echo 2 > new/a.log",
};

/// Returns the modes, and what `sync` and `status` say.
fn observe(device: &Device) -> String {
    let output = device.command(&["sync", "--json"]).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let status = device.run(&["status"]);
    let worktree = hub::worktree::Worktree::new(&device.root);
    let base = worktree.last_target().unwrap().version;
    assert_eq!(&base, worktree.load_index().unwrap().base());
    let mut text =
        device.shell("find . -mindepth 1 -name .hub -prune -o -printf '%m %p\n' | sort -k 2");
    writeln!(text, "{}", output.status).unwrap();
    for name in ["synced", "recorded", "problems"] {
        writeln!(text, "{name}: {}", report[name]).unwrap();
    }
    for name in ["changes", "leftOver", "stillIgnored", "warnings"] {
        writeln!(text, "{name}: {}", status[name]).unwrap();
    }
    text
}

/// Plays `story` with one receiving device for each of the kill `points`, and returns their outcomes.
fn play(story: &Story, is_own: bool, points: &[Option<&str>]) -> Vec<(Trace, String)> {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().canonicalize().unwrap();
    let sender = Device::new(home.join("sender"));
    let drive = home.join("drive").display().to_string();
    sender.run(&["init", "--mirror", &drive]);
    let send = |script: &str| sender.shell(&format!("umask 022; ({script}); hub sync"));
    send(story.start);

    let space = sender.space();
    let receivers = (0..points.len()).map(|number| {
        let mut receiver = Device::new(home.join(number.to_string()));
        let source = if is_own {
            receiver.home.clone_from(&sender.home);
            space.clone()
        } else {
            sender.invite()
        };
        receiver.run(&["clone", &source, ".", "--mirror", &drive]);
        receiver.shell(&format!("{}; hub sync", story.local));
        receiver
    });
    let receivers: Vec<Device> = receivers.collect();

    send(story.change);
    let mut outcomes = Vec::new();
    for (receiver, point) in receivers.iter().zip(points) {
        outcomes.push((trace(receiver, &["sync"], *point), observe(receiver)));
    }
    send(story.sequel);
    for (receiver, (_, outcome)) in receivers.iter().zip(&mut outcomes) {
        *outcome += &observe(receiver);
    }
    outcomes
}

/// Returns the outcome, which must be the same for every kill point.
fn compare(story: &Story, is_own: bool) -> String {
    let (trace, expected) = play(story, is_own, &[None]).remove(0);
    // A written file has no effect until it is renamed. A quick run takes the state files' steps.
    let calls = testkit::sample_or_all(
        vec!["rename:", "renameat:", "unlink:"],
        vec!["rename", "unlink", "mkdir"],
    );
    let mut points = trace.kill_points();
    points.retain(|point| calls.iter().any(|call| point.starts_with(call)));
    let points: Vec<Option<&str>> = points.iter().map(|point| Some(&**point)).collect();

    let mut kills = 0;
    for (point, (trace, outcome)) in points.iter().zip(play(story, is_own, &points)) {
        assert!(
            outcome == expected,
            "{point:?}:\n{outcome}\ninstead of\n{expected}"
        );
        kills += usize::from(trace.is_killed_at_change());
    }
    assert!(2 * kills > points.len(), "{kills} kills at {points:?}");
    expected
}

#[test]
#[ignore = "needs strace"]
fn of_this_accounts_modes() {
    let outcome = compare(&MODES, true);
    for mode in ["700 ./room", "770 ./room", "600 ./edited", "640 ./edited"] {
        assert!(outcome.contains(mode), "{outcome}");
    }
}

#[test]
#[ignore = "needs strace"]
fn of_another_accounts_modes() {
    let outcome = compare(&MODES, false);
    assert_eq!(outcome.matches("700 ./new\n").count(), 1, "{outcome}");
}

#[test]
#[ignore = "needs strace"]
fn of_nothing_but_modes() {
    let outcome = compare(&ONLY_MODES, true);
    assert!(outcome.contains("640 ./page"), "{outcome}");
}

#[test]
#[ignore = "needs strace"]
fn of_this_accounts_projects() {
    let outcome = compare(&PROJECTS, true);
    assert!(outcome.contains(r#"leftOver: ["old/.env"]"#), "{outcome}");
}

#[test]
#[ignore = "needs strace"]
fn of_another_accounts_projects() {
    let outcome = compare(&PROJECTS, false);
    assert!(outcome.contains(r#"leftOver: ["old/.env"]"#), "{outcome}");
}
