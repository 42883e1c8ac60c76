//! Three users change three real folders at random, with `sync` or under `watch`. The first one
//! sometimes prunes, and a folder sometimes gets new inode numbers. With `sync` and an odd seed,
//! the users also exclude and include directories.
//!
//! The oracle is what they see. Every line that they write is unique. In the end the folders must
//! be equal, no line may be there twice unless a conflict sibling has copied it, and a line that
//! nobody replaced or deleted must be in some file. Only a conflict with a delete may hide a line,
//! and its commands must then bring the line back. A prune must leave every line on its device. No
//! file may mix the lines of files that were created separately, unless a user put one in the place
//! of the other.
//!
//! `HUB_SEEDS=a..b` selects other seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::fixture::{Device, Host, text};

const NAMES: [&str; 5] = ["a", "b", "c.txt", "d", "e"];
const STEPS: usize = 45;
/// The kind of action that deletes a file or a directory.
const DELETE: usize = 15;

struct Session {
    random: StdRng,
    /// Whether `watch` runs, and so may apply other users' deletions at any moment.
    is_live: bool,
    has_exclusions: bool,
    /// The lines that nobody has replaced or deleted.
    wanted: BTreeSet<String>,
    written: usize,
    /// For each user, the lines of the files that were moved, and of those that were replaced by a
    /// rename, since its last sync. A file with both has a new path, a new inode and a new content,
    /// so it is a new file.
    unsynced: [[BTreeSet<String>; 2]; 3],
    /// For each user since its last sync: the names that files have left, the lines of the files
    /// that were then moved to such a name, and whether a file was unlinked. A move over an
    /// unlinked file looks like an editor's save.
    replacements: [(BTreeSet<OsString>, Vec<String>, bool); 3],
    ambiguous: BTreeSet<String>,
    /// The lines that merges copied into siblings before the last prune.
    copied: BTreeSet<String>,
    /// For each line, the first line of the file that it was written to, when that file was
    /// created.
    origins: BTreeMap<String, String>,
    /// The origins of the files that were created where another file had just been.
    successors: BTreeSet<String>,
    steps: Vec<String>,
}

/// The lines of the files at or below `path`.
fn lines_below(path: &Path) -> Vec<String> {
    let files = if path.is_dir() {
        testkit::files_below(path)
    } else {
        vec![path.to_owned()]
    };
    let texts = files
        .iter()
        .filter(|path| !path.to_str().unwrap().contains("/.hub/"));
    let texts: Vec<_> = texts
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    texts
        .iter()
        .flat_map(|content| content.lines())
        .map(str::to_owned)
        .collect()
}

/// The lines that merges have copied into conflict siblings, which users may have moved or edited
/// since.
fn sibling_lines(device: &Device) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for entry in device.run(&["log"])["entries"].as_array().unwrap() {
        let mut changes = entry["changes"].as_array().unwrap().iter();
        if !changes.any(|change| change["kind"] == "merged" || change["kind"] == "resolved") {
            continue;
        }
        let version = device.run(&["show", &text(&entry["version"])]);
        for change in version["changes"].as_array().unwrap() {
            if change["kind"] == "added" {
                let content = device.shell(&format!("hub cat --blob {}", text(&change["blob"])));
                lines.extend(content.lines().map(str::to_owned));
            }
        }
    }
    lines
}

impl Session {
    /// Returns a new line for the file that has the line `neighbour`, or for a new file.
    fn new_line(&mut self, neighbour: Option<&String>) -> String {
        self.written += 1;
        let line = format!("line {}", self.written);
        let origin = neighbour.map_or(&line, |neighbour| &self.origins[neighbour]);
        self.origins.insert(line.clone(), origin.clone());
        self.wanted.insert(line.clone());
        line
    }

    fn note_unsynced(&mut self, user: usize, kind: usize, path: &Path) {
        let lines = lines_below(path);
        let unsynced = &mut self.unsynced[user];
        if lines.iter().any(|line| unsynced[1 - kind].contains(line)) {
            self.ambiguous.extend(lines.clone());
        }
        unsynced[kind].extend(lines);
    }

    /// Without a birth time, a file that is moved and edited counts as new once it has changed too
    /// much.
    fn note_edit_in_place(&mut self, user: usize, file: &Path) {
        if file.metadata().unwrap().created().is_err() {
            self.note_unsynced(user, 1, file);
        }
    }

    /// Creates everything again in another order, so that the files take each other's inode
    /// numbers.
    fn renumber(&mut self, directories: &[PathBuf], mut files: Vec<PathBuf>) {
        files.shuffle(&mut self.random);
        let mut saved = Vec::new();
        for file in &files {
            let modified = file.metadata().unwrap().modified().unwrap();
            saved.push((fs::read(file).unwrap(), modified));
            fs::remove_file(file).unwrap();
        }
        for directory in directories.iter().rev() {
            fs::remove_dir(directory).unwrap();
        }
        for directory in directories {
            fs::create_dir(directory).unwrap();
        }
        for (path, (content, modified)) in files.iter().zip(saved) {
            let mut file = fs::File::create(path).unwrap();
            file.write_all(&content).unwrap();
            file.set_modified(modified).unwrap();
        }
    }

    /// Records that the files at `left` are gone from there, and that those at `arrived` are new
    /// there.
    fn note_replacement(&mut self, user: usize, left: &[&Path], arrived: &[&Path]) {
        let (names, lines, has_unlinked) = &mut self.replacements[user];
        let name = |path: &Path| path.file_name().unwrap().to_owned();
        names.extend(left.iter().map(|path| name(path)));
        let files = arrived.iter().filter(|path| path.is_file());
        let replacing = files.filter(|path| names.contains(&name(path)));
        lines.extend(replacing.flat_map(|path| lines_below(path)));
        *has_unlinked |= arrived.is_empty();
        if *has_unlinked {
            self.ambiguous.extend(lines.drain(..));
        }
    }

    /// Makes one change, as a user would. An impossible one is skipped.
    fn act(&mut self, user: usize, device: &Device) {
        let kind = self.random.random_range(0..18);
        self.act_as(user, device, kind);
    }

    fn act_as(&mut self, user: usize, device: &Device, kind: usize) {
        let tree = device.tree().0;
        let paths = |is_file: bool| {
            let paths = tree.iter().filter(|(_, hash)| hash.is_some() == is_file);
            paths
                .map(|(path, _)| device.root.join(path))
                .collect::<Vec<_>>()
        };
        let files = paths(true);
        let directories = paths(false);
        let all = [&files[..], &directories[..]].concat();
        let parent = [&directories[..], std::slice::from_ref(&device.root)].concat();

        let free = parent
            .choose(&mut self.random)
            .unwrap()
            .join(NAMES.choose(&mut self.random).unwrap());
        let [first, second] = [(); 2].map(|()| all.choose(&mut self.random).cloned());
        let file = files.choose(&mut self.random);

        let step = match (kind, file, first, second) {
            (0..=2, ..) if !free.exists() => {
                let first = self.new_line(None);
                let others = [(); 3].map(|()| self.new_line(Some(&first)) + "\n");
                fs::write(&free, format!("{first}\n{}", others.concat())).unwrap();
                if free
                    .iter()
                    .any(|name| self.replacements[user].0.contains(name))
                {
                    self.successors.insert(first);
                }
                format!("create {free:?}")
            }
            (3..=4, ..) if fs::create_dir(&free).is_ok() => format!("mkdir {free:?}"),
            (5, Some(file), ..) => {
                let mut opened = fs::File::options().append(true).open(file).unwrap();
                writeln!(opened, "{}", self.new_line(lines_below(file).first())).unwrap();
                self.note_edit_in_place(user, file);
                format!("append to {file:?}")
            }
            (6..=10, Some(file), ..) => {
                let mut lines = lines_below(file);
                let at = self.random.random_range(0..lines.len());
                let new = self.new_line(Some(&lines[at]));
                if self.random.random() {
                    self.wanted.remove(&lines.remove(at));
                }
                lines.insert(at, new);

                if kind < 9 {
                    fs::write(file, lines.join("\n") + "\n").unwrap();
                    self.note_edit_in_place(user, file);
                } else {
                    let temporary = file.with_file_name("saving");
                    fs::write(&temporary, lines.join("\n") + "\n").unwrap();
                    fs::rename(temporary, file).unwrap();
                    self.note_unsynced(user, 1, file);
                    self.note_replacement(user, &[], &[]);
                }
                format!("save ({kind}) {file:?} as {lines:?}")
            }
            (11..=13, _, Some(from), _) if !free.exists() && fs::rename(&from, &free).is_ok() => {
                self.note_unsynced(user, 0, &free);
                self.note_replacement(user, &[&from], &[&free]);
                format!("move {from:?} to {free:?}")
            }
            (14, _, Some(a), Some(b)) if !a.starts_with(&b) && !b.starts_with(&a) => {
                let temporary = device.root.join("swapping");
                for (from, to) in [(&a, &temporary), (&b, &a), (&temporary, &b)] {
                    fs::rename(from, to).unwrap();
                }
                [&a, &b]
                    .into_iter()
                    .for_each(|path| self.note_unsynced(user, 0, path));
                self.note_replacement(user, &[&a, &b], &[&a, &b]);
                format!("swap {a:?} and {b:?}")
            }
            (DELETE, _, Some(path), _) => {
                lines_below(&path)
                    .iter()
                    .for_each(|line| _ = self.wanted.remove(line));
                fs::remove_file(&path)
                    .or_else(|_| fs::remove_dir_all(&path))
                    .unwrap();
                self.note_replacement(user, &[&path], &[]);
                format!("delete {path:?}")
            }
            (16..=17, ..) => {
                self.renumber(&directories, files.clone());
                for file in &files {
                    self.note_unsynced(user, 1, file);
                }
                self.note_replacement(user, &[], &[]);
                format!("renumber {:?}", device.root)
            }
            _ => return,
        };

        self.steps
            .push(step.replace(device.home.parent().unwrap().to_str().unwrap(), ""));
    }

    /// Excludes or includes a directory, which must record nothing by itself.
    fn change_selection(&mut self, user: usize, device: &Device) {
        device.run(&["record", "--confirm-deletions"]);
        let before = device.run(&["status"]);
        let excluded: Vec<String> = before["excluded"]
            .as_array()
            .unwrap()
            .iter()
            .map(text)
            .collect();
        let tree = device.tree().0.into_iter();
        let mut directories: Vec<String> = tree
            .filter_map(|(path, hash)| hash.is_none().then_some(path))
            .collect();
        directories.retain(|path| {
            !excluded
                .iter()
                .any(|root| Path::new(path).starts_with(root))
        });
        let (command, choices) = if excluded.is_empty() || self.random.random_ratio(2, 3) {
            ("exclude", directories)
        } else {
            ("include", excluded)
        };
        let Some(path) = choices.choose(&mut self.random) else {
            return;
        };
        // After a prune, the old space may no longer serve the contents.
        let output = device.command(&[command, path]).output().unwrap();
        assert!(
            output.status.success() || command == "include",
            "{output:?}"
        );
        assert_eq!(device.run(&["status"])["version"], before["version"]);
        self.steps.push(format!("{command} {path:?} on {user}"));
    }

    /// Syncs, after moving to the new space if the folder was pruned. Returns the resulting
    /// version.
    fn sync(&mut self, device: &Device) -> String {
        let arguments = ["sync", "--confirm-deletions"];
        for _ in 0..2 {
            let attempt = device.command(&arguments).arg("--json").output().unwrap();
            self.share_held_back_files(device);
            if attempt.status.success() {
                let report: serde_json::Value = serde_json::from_slice(&attempt.stdout).unwrap();
                return text(&report["version"]);
            }

            let error = String::from_utf8_lossy(&attempt.stderr);
            if !(self.has_exclusions && error.contains("`hub unignore")) {
                assert!(error.contains("has pruned this folder"), "{error}");
                self.prune(device);
            }
        }
        text(&device.run(&arguments)["version"])
    }

    /// Accepts the files that the user has put under an excluded name. hub holds them back when
    /// another user's change ends that exclusion.
    fn share_held_back_files(&self, device: &Device) {
        if self.has_exclusions {
            device.run(&["unignore", "--all"]);
        }
    }

    /// Prunes or follows a prune. The log then no longer shows which lines were copied into
    /// siblings.
    fn prune(&mut self, device: &Device) {
        self.copied.extend(sibling_lines(device));
        let before = lines_below(&device.root);
        device.shell("hub record --confirm-deletions; hub prune --yes");
        self.share_held_back_files(device);
        let set_aside = "find .hub -path '.hub/set-aside/*' -type f -exec cat {} +";
        let mut after: BTreeSet<String> = lines_below(&device.root).into_iter().collect();
        after.extend(device.shell(set_aside).lines().map(str::to_owned));
        // A file may have moved into an excluded directory.
        let excludes = device.run(&["status"])["excluded"] != serde_json::json!([]);
        let destroyed: Vec<_> = before
            .iter()
            .filter(|line| !after.contains(*line))
            .collect();
        assert!(
            destroyed.is_empty() || self.is_live || excludes,
            "the prune destroyed {destroyed:?}\n{}",
            self.steps.join("\n")
        );
        let siblings =
            device.shell("find . -name .hub -prune -o -type f -name '*~*' -exec cat {} + || true");
        self.copied.extend(siblings.lines().map(str::to_owned));
        self.steps
            .push(format!("prune {:?}", device.home.file_name().unwrap()));
    }

    fn check(&self, devices: &[Device; 3]) {
        let device = &devices[0];
        let context = || {
            let state = device.shell("hub status; hub log; grep -r . --exclude-dir=.hub || true");
            format!("\n{}\n{state}", self.steps.join("\n"))
        };
        for other in devices {
            assert!(
                other.tree() == device.tree(),
                "{:?} differs{}",
                other.root,
                context()
            );
            let status = other.run(&["status"]);
            for list in ["changes", "unmaterialized", "unsent"] {
                assert_eq!(status[list], serde_json::json!([]), "{list}{}", context());
            }
        }
        let ambiguous = self.ambiguous.iter().map(|line| &self.origins[line]);
        let mixable: BTreeSet<&String> = ambiguous.chain(&self.successors).collect();
        for path in testkit::files_below(&device.root) {
            let lines = lines_below(&path);
            let origins: BTreeSet<&String> = lines.iter().map(|line| &self.origins[line]).collect();
            assert!(
                origins.len() <= 1 || !origins.is_disjoint(&mixable),
                "{path:?} mixes the files {origins:?}{}",
                context()
            );
        }
        let mut counts = BTreeMap::<_, usize>::new();
        lines_below(&device.root)
            .into_iter()
            .for_each(|line| *counts.entry(line).or_default() += 1);
        // A change in the middle of a checkout is kept as a copy, with a warning.
        for path in testkit::files_below(&device.root) {
            if path.to_str().unwrap().contains(".unrecorded-") {
                lines_below(&path)
                    .iter()
                    .for_each(|line| _ = counts.remove(line));
            }
        }
        let copied = sibling_lines(device);
        counts.retain(|line, _| !copied.contains(line) && !self.copied.contains(line));
        counts.retain(|line, count| *count > 1 && !self.ambiguous.contains(line));
        assert!(counts.is_empty(), "duplicated: {counts:?}{}", context());

        // A restored directory can reveal further conflicts.
        let mut found = BTreeSet::new();
        for _ in 0..STEPS {
            found.extend(lines_below(&device.root));
            let conflicts = device.run(&["status"])["conflicts"]
                .as_array()
                .unwrap()
                .clone();
            let steps = conflicts.iter().flat_map(|conflict| {
                ["show", "resolve"].map(|list| conflict[list].as_array().unwrap())
            });
            let commands: Vec<_> = steps.flatten().map(|step| text(&step["command"])).collect();
            let reads: Vec<_> = commands
                .iter()
                .filter(|command| command.starts_with("hub cat --blob"))
                .cloned()
                .collect();
            found.extend(device.shell(&reads.join("\n")).lines().map(str::to_owned));
            match commands
                .iter()
                .find(|command| command.starts_with("hub restore"))
            {
                Some(restore) if !self.wanted.is_subset(&found) => {
                    device.shell(&format!("{restore} && hub sync"))
                }
                _ => break,
            };
        }
        let lost: Vec<_> = self.wanted.difference(&found).collect();
        assert!(lost.is_empty(), "lost: {lost:?}{}", context());
    }
}

fn run(host: &Host, seed: u64, is_live: bool) {
    let has_exclusions = !is_live && seed % 2 == 1;
    let mut session = Session {
        random: StdRng::seed_from_u64(seed),
        is_live,
        has_exclusions,
        wanted: BTreeSet::new(),
        written: 0,
        unsynced: Default::default(),
        replacements: Default::default(),
        ambiguous: BTreeSet::new(),
        copied: BTreeSet::new(),
        origins: BTreeMap::new(),
        successors: BTreeSet::new(),
        steps: vec![format!("seed {seed}")],
    };

    let first = host.init(&format!("{seed}/0"));
    (0..12).for_each(|_| session.act(0, &first));
    (session.unsynced, session.replacements) = Default::default();
    session.ambiguous.clear();
    session.successors.clear();

    let [second, third] = [1, 2].map(|user| host.join(&format!("{seed}/{user}"), &first));
    let devices = [first, second, third];
    let watchers: Vec<_> = devices
        .iter()
        .filter(|_| is_live)
        .map(Device::watch)
        .collect();

    for _ in 0..STEPS {
        let user = session.random.random_range(0..3);
        let device = &devices[user];
        let is_pause = session.random.random_ratio(1, 3);

        if session.random.random_ratio(1, 20) {
            // A user's mistake just before the prune must not destroy the other users' copies.
            if !is_live && session.random.random() {
                session.act_as(0, &devices[0], DELETE);
            }
            session.prune(&devices[0]);
        }
        if has_exclusions && session.random.random_ratio(1, 4) {
            session.change_selection(user, device);
        }

        match watchers.get(user) {
            #[expect(clippy::disallowed_methods, reason = "the users are synchronous")]
            Some(_) if is_pause => {
                std::thread::sleep(Duration::from_millis(session.random.random_range(0..200)))
            }
            // Otherwise an update between the user's read and write would make the user overwrite
            // unseen lines.
            Some(watcher) => watcher.while_stopped(|| session.act(user, device)),
            None if is_pause => {
                session.sync(device);
                (session.unsynced[user], session.replacements[user]) = Default::default();
                session.steps.push(format!("sync {user}"));
            }
            None => session.act(user, device),
        }
    }

    drop(watchers);
    for device in devices.iter().filter(|_| has_exclusions) {
        session.sync(device);
        device.run(&["include", "."]);
    }

    let mut versions = Vec::new();
    while versions.len() < 3
        || versions[versions.len() - 3..]
            .windows(2)
            .any(|pair| pair[0] != pair[1])
    {
        assert!(versions.len() < 15, "seed {seed} does not converge");
        versions.push(session.sync(&devices[versions.len() % 3]));
    }

    session.check(&devices);
    fs::remove_dir_all(host.path(&seed.to_string())).unwrap();
}

fn run_seeds(is_live: bool) {
    let range = std::env::var("HUB_SEEDS").unwrap_or_else(|_| "0..4".to_owned());
    let (start, end) = range.split_once("..").unwrap();
    let host = Host::start(&["--hosting-new-subscriptions-per-day=100000"]);
    (start.parse().unwrap()..end.parse().unwrap()).for_each(|seed| run(&host, seed, is_live));
}

#[test]
#[ignore = "slow"]
fn no_work_is_lost_or_duplicated_with_sync() {
    run_seeds(false);
}

#[test]
#[ignore = "slow"]
fn no_work_is_lost_or_duplicated_under_watch() {
    run_seeds(true);
}

/// ext4 with small inodes stores no birth times, and gives a new file the lowest free inode number.
#[test]
#[ignore = "needs root"]
fn no_work_is_lost_or_misplaced_on_a_disk_that_reuses_inodes_as_root() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"set -e; PATH=$PATH:/usr/sbin:/sbin; mkdir disk; truncate -s 2G image
        mkfs.ext4 -q -I 128 image; mount -o loop,nobarrier image disk
        TMPDIR=$PWD/disk "$0" --ignored --exact host::random::no_work_is_lost_or_duplicated_with_sync"#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "bash", "-c", script]);
    command.arg(std::env::current_exe().unwrap());
    let output = command.current_dir(directory.path()).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(
        report.contains("test result: ok. 1 passed"),
        "{report}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
