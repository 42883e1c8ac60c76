//! Random work on the two devices of one account, beside a hostile member. After every sync:
//!
//! - No line that was written to a private path is in the folder, unless its user has let it go.
//! - No link has come to lead to such a line.
//! - After `Synced`, a visible rule ignores each file that the folder lacks, or it is left over.
//! - No path has a mode that its user did not give it, unless that is [private](modes).
//! - A shared file that its user has moved to a waiting path is still in the folder.
//!
//! In the end, no line is lost that no user has overwritten or deleted, and a file that only its
//! owner could read is so on both devices.
//!
//! Only the laptop has `.git`, and both devices have the same global excludes.
//!
//! The model knows less than hub does. It calls a line private only where the rule certainly does.

#![allow(clippy::print_stdout, reason = "the steps are shown when a test fails")]

mod modes;
mod scenes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use ignore::Match;
use ignore::gitignore::GitignoreBuilder;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use self::modes::Access;
use super::fixture::{Directory, text};
use super::watch::Watcher;

const DIRECTORIES: [&str; 5] = ["", "app/", "lib/", "shop/", "app/sub/"];
const NAMES: [&str; 6] = [".env", ".envrc", "a.key", "app.log", "note", "todo"];
const RULE_FILES: [&str; 4] = [
    ".hubignore",
    ".gitignore",
    "app/.gitignore",
    "lib/.gitignore",
];
/// Each line, with the name that it concerns.
const RULES: [(&str, &str); 8] = [
    (".env", ".env"),
    ("*.key", "a.key"),
    ("*.log", "app.log"),
    ("/app/note", "note"),
    ("/sub/todo", "todo"),
    ("!.env", ".env"),
    ("!.envrc", ".envrc"),
    ("!a.key", "a.key"),
];
const HOSTILE: usize = 2;

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

fn all_paths() -> impl Iterator<Item = String> {
    let directories = DIRECTORIES.into_iter();
    directories.flat_map(|directory| NAMES.map(|name| format!("{directory}{name}")))
}

/// Whether the ignore files in `root` ignore the file at `path`.
fn is_ignored(root: &Path, path: &str) -> bool {
    let parents = Path::new(path).ancestors().skip(1);
    let git_files = parents.map(|parent| root.join(parent).join(".gitignore"));
    // No line of the global excludes has a slash, so it does not matter where they start.
    let is_in_project = root.join(".git").exists() || git_files.clone().any(|file| file.exists());
    let global = is_in_project.then(|| root.with_file_name("excludes"));
    let verdict = [root.join(".hubignore")]
        .into_iter()
        .chain(git_files)
        .chain(global)
        .find_map(|file| {
            let mut builder = GitignoreBuilder::new(file.parent().unwrap());
            builder.add(&file);
            match builder.build().unwrap().matched(root.join(path), false) {
                Match::None => None,
                found => Some(found.is_ignore()),
            }
        });
    // Files whose names have collided with `.hubignore` add their rules to it.
    let collided = fs::read_dir(root).unwrap().flatten();
    let mut collided = collided.filter(|child| {
        child
            .file_name()
            .to_string_lossy()
            .starts_with(".hubignore~")
    });
    verdict == Some(true)
        || collided.any(|child| {
            let mut builder = GitignoreBuilder::new(root);
            for line in fs::read_to_string(child.path())
                .unwrap()
                .lines()
                .filter(|line| !line.starts_with('!'))
            {
                builder.add_line(None, line).unwrap();
            }
            builder
                .build()
                .unwrap()
                .matched(root.join(path), false)
                .is_ignore()
        })
}

struct Device {
    directory: Directory,
    /// The paths that a current or kept rule certainly ignores.
    ignored: BTreeSet<String>,
    /// The folder's paths as of the last sync, or `None` after a directory's rename.
    tracked: Option<BTreeSet<String>>,
    /// The lines that hub has found in a private file at its present path.
    scanned: BTreeSet<String>,
    /// The lines of the files that have arrived at ignored paths.
    planted: BTreeSet<String>,
}

impl Device {
    fn new(directory: Directory) -> Device {
        Device {
            directory,
            ignored: BTreeSet::new(),
            tracked: None,
            scanned: BTreeSet::new(),
            planted: BTreeSet::new(),
        }
    }

    /// Returns the paths on disk whose metadata `is_selected` accepts.
    fn paths(&self, is_selected: impl Fn(&fs::Metadata) -> bool) -> Vec<String> {
        let mut paths = Vec::new();
        let mut pending = vec![String::new()];
        while let Some(parent) = pending.pop() {
            for child in fs::read_dir(self.directory.root.join(&parent))
                .unwrap()
                .flatten()
            {
                let path = format!("{parent}{}", child.file_name().to_str().unwrap());
                let Some(metadata) = child.metadata().ok().filter(|_| path != ".hub") else {
                    continue;
                };
                pending.extend(metadata.is_dir().then(|| format!("{path}/")));
                paths.extend(is_selected(&metadata).then_some(path));
            }
        }
        paths.sort();
        paths
    }

    /// The regular files, apart from the ignore files and those whose modes change.
    fn files(&self) -> Vec<String> {
        let mut files = self.paths(fs::Metadata::is_file);
        files.retain(|path| !path.contains("ignore") && !path.starts_with("vault"));
        files
    }

    fn lines(&self, path: &str) -> BTreeSet<String> {
        let content = self.directory.read(path).unwrap_or_default();
        content.lines().map(str::to_owned).collect()
    }

    fn all_lines(&self) -> BTreeSet<String> {
        self.files()
            .iter()
            .flat_map(|path| self.lines(path))
            .collect()
    }

    fn exists(&self, path: &str) -> bool {
        self.directory.root.join(path).symlink_metadata().is_ok()
    }

    fn has_parent(&self, path: &str) -> bool {
        let parent = self.directory.root.join(path).parent().unwrap().to_owned();
        parent
            .canonicalize()
            .is_ok_and(|real| real == parent && real.is_dir())
    }

    /// Whether `path` is certainly neither on disk nor in the folder.
    fn is_new(&self, path: &str) -> bool {
        !self.exists(path)
            && self
                .tracked
                .as_ref()
                .is_some_and(|tracked| !tracked.contains(path))
    }

    fn directories_by_inode(&self) -> BTreeMap<(u64, Option<std::time::SystemTime>), String> {
        let paths = self.paths(fs::Metadata::is_dir).into_iter();
        let identity = |found: fs::Metadata| (found.ino(), found.created().ok());
        paths
            .map(|path| (identity(self.directory.metadata(&path)), path))
            .collect()
    }

    /// The links that lead to one of the `private` lines, each as its target and its name without a
    /// collision suffix.
    fn exposing_links(&self, private: &BTreeSet<String>) -> BTreeSet<(String, std::path::PathBuf)> {
        let links = self.paths(fs::Metadata::is_symlink).into_iter();
        let exposing = links.filter(|link| !self.lines(link).is_disjoint(private));
        exposing
            .map(|link| {
                let name = name_of(&link).split('~').next().unwrap().to_owned();
                (name, self.directory.root.join(link).read_link().unwrap())
            })
            .collect()
    }
}

struct World {
    random: StdRng,
    /// The account's laptop and desktop, and the hostile member's device.
    devices: [Device; 3],
    is_watched: bool,
    count: usize,
    private: BTreeSet<String>,
    /// The lines that nobody has overwritten or deleted.
    alive: BTreeSet<String>,
    /// The lines that were written to a file with the mode 600.
    restricted: BTreeSet<String>,
    /// The names whose rules the account has loosened since all devices last had the same version.
    loosened: BTreeSet<&'static str>,
    /// Whether the account has renamed a directory since then.
    has_renamed: bool,
    private_writes: usize,
    access: [Access; 3],
}

impl World {
    fn new(seed: u64) -> World {
        let (laptop, hostile) = Directory::members(&["app/sub/readme", "lib/readme"]);
        laptop.shell("echo | tee app/sub/readme lib/readme");
        laptop.shell(&format!("mkdir .git; {}", modes::SETUP));
        let access = Access::initial(laptop.mode("vault/page"), laptop.mode("vault/room"));
        laptop.shell(r"printf '.env\n/app/note\n' > .gitignore; echo '*.log' > .hubignore; printf '*.key\n/sub/todo\n' > app/.gitignore; hub sync");
        let desktop = laptop.sibling("desktop");
        desktop.run(&[
            "clone",
            &text(&laptop.status()["space"]),
            ".",
            "--mirror",
            "../drive",
        ]);
        let mut world = World {
            random: StdRng::seed_from_u64(seed),
            devices: [laptop, desktop, hostile].map(Device::new),
            is_watched: false,
            count: 0,
            private: BTreeSet::new(),
            alive: BTreeSet::new(),
            restricted: BTreeSet::new(),
            loosened: BTreeSet::new(),
            has_renamed: false,
            private_writes: 0,
            access,
        };
        world.add_global_rule(".envrc");
        (0..3).for_each(|at| world.sync(at));
        world
    }

    fn any_path(&mut self) -> String {
        all_paths().choose(&mut self.random).unwrap()
    }

    fn any_file(&mut self, at: usize) -> Option<String> {
        self.devices[at]
            .files()
            .into_iter()
            .choose(&mut self.random)
    }

    fn step(&mut self) {
        let at = *[0, 0, 0, 1, 1, HOSTILE, HOSTILE]
            .choose(&mut self.random)
            .unwrap();
        let choice = self.random.random_range(0..26);
        print!("device {at}: ");
        match choice {
            0..=5 if at == HOSTILE => self.plant(),
            0..=7 => self.append(at),
            8..=10 => self.edit_rules(at),
            11 => self.rename_directory(at),
            12 | 13 => self.rename_file(at),
            14 => self.link(at),
            15 if at == HOSTILE => self.rename_link(),
            15 => self.stash(at),
            16 if at != HOSTILE => self.unpack(at),
            17 => self.delete(at),
            18 => self.converge(),
            19 | 20 => self.change_modes(at),
            21 if at != HOSTILE => self.receive_project(at),
            22 if at != HOSTILE => self.reconfigure_git(at),
            // `watch` would go on with the last rules for some seconds after the failure.
            23 if at != HOSTILE && !self.is_watched => self.break_git(at),
            24 if at != HOSTILE => self.delay_rename(at),
            _ => {}
        }
        println!();
        if at == HOSTILE || self.random.random_bool(0.4) {
            self.sync(at);
            if at != 0 && (self.is_watched || self.random.random_bool(0.5)) {
                self.sync(0);
            }
        }
    }

    /// Appends a new line to `path`, and returns that line.
    fn write(&mut self, at: usize, path: &str, is_private: bool) -> String {
        self.count += 1;
        let line = format!("line-{}", self.count);
        print!("append {line} to {path} (private: {is_private}); ");
        let file = self.devices[at].directory.root.join(path);
        let mut file = fs::File::options()
            .append(true)
            .create(true)
            .open(file)
            .unwrap();
        writeln!(file, "{line}").unwrap();
        self.alive.insert(line.clone());
        if is_private {
            self.private.insert(line.clone());
            self.private_writes += 1;
        }
        line
    }

    fn append(&mut self, at: usize) {
        let existing = self.any_file(at).filter(|_| self.random.random_bool(0.4));
        let path = existing.unwrap_or_else(|| self.any_path());
        let device = &self.devices[at];
        let file = device.directory.root.join(&path);
        if !device.has_parent(&path) || file.is_symlink() {
            return;
        }
        let lines = device.lines(&path);
        let is_new = device.is_new(&path);
        let is_private = !lines.is_disjoint(&self.private)
            || !lines.is_disjoint(&device.planted)
            || (is_new && device.ignored.contains(&path));
        let line = self.write(at, &path, is_private && at != HOSTILE);
        if is_new && at != HOSTILE && !self.is_watched && self.random.random_bool(0.3) {
            fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
            self.restricted.insert(line);
        }
    }

    /// The hostile member adds a file, whatever its own device ignores.
    fn plant(&mut self) {
        let path = self.any_path();
        let device = &self.devices[HOSTILE];
        if device.has_parent(&path) && !device.exists(&path) {
            self.write(HOSTILE, &path, false);
            self.devices[HOSTILE].directory.output(&["unignore", &path]);
        }
    }

    /// Notes that the account has ended a rule for `name`.
    fn loosen(&mut self, name: &'static str) {
        self.loosened.insert(name);
        for device in &mut self.devices {
            device.ignored.retain(|path| name_of(path) != name);
        }
    }

    /// Adds or removes a line, or replaces or deletes the whole file as a switch of branches does.
    fn edit_rules(&mut self, at: usize) {
        let file = *RULE_FILES.choose(&mut self.random).unwrap();
        if !self.devices[at].has_parent(file) {
            return;
        }
        let old = self.devices[at].directory.read(file).unwrap_or_default();
        let (rule, _) = *RULES.choose(&mut self.random).unwrap();
        let mut lines: Vec<&str> = old.lines().collect();
        match self.random.random_range(0..6) {
            0 => lines.clear(),
            1 => lines = vec![rule],
            2 if !lines.is_empty() => _ = lines.remove(self.random.random_range(0..lines.len())),
            _ => lines.push(rule),
        }
        print!("{file} gets {lines:?}");
        let mentions = |lines: &[&str], name: &str| -> Vec<String> {
            let is_about = |line: &&&str| line.ends_with(&name[name.len() - 3..]);
            lines
                .iter()
                .filter(is_about)
                .map(ToString::to_string)
                .collect()
        };
        for name in NAMES.into_iter().filter(|_| at != HOSTILE) {
            let before = mentions(&old.lines().collect::<Vec<_>>(), name);
            let after = mentions(&lines, name);
            let added = after.strip_prefix(&before[..]);
            if added.is_none_or(|added| added.iter().any(|line| line.starts_with('!'))) {
                self.loosen(name);
            }
        }
        if lines.is_empty() && at != HOSTILE {
            self.loosen(".envrc");
        }

        let root = &self.devices[at].directory.root;
        if lines.is_empty() {
            fs::remove_file(root.join(file)).ok();
        } else {
            let saved = root.with_extension("saved");
            fs::write(&saved, lines.join("\n") + "\n").unwrap();
            fs::rename(saved, root.join(file)).unwrap();
        }
    }

    fn rename_directory(&mut self, at: usize) {
        let [from, to] = [(); 2].map(|()| {
            DIRECTORIES[1..]
                .choose(&mut self.random)
                .unwrap()
                .trim_end_matches('/')
        });
        let device = &mut self.devices[at];
        let root = &device.directory.root;
        if device.exists(to)
            || !device.has_parent(to)
            || fs::rename(root.join(from), root.join(to)).is_err()
        {
            return;
        }
        print!("rename {from} to {to}");
        device.tracked = None;
        if at != HOSTILE {
            self.has_renamed = true;
            NAMES.into_iter().for_each(|name| self.loosen(name));
            self.sync(at);
        }
    }

    fn rename_file(&mut self, at: usize) {
        let Some(from) = self.any_file(at) else {
            return;
        };
        let is_rotation = self.random.random_bool(0.6);
        let to = if is_rotation {
            format!("{from}.1")
        } else {
            self.any_path()
        };
        let device = &mut self.devices[at];
        if !device.is_new(&to) || !device.has_parent(&to) {
            return;
        }
        print!("rename {from} to {to}");
        let lines = device.lines(&from);
        let is_followed =
            !lines.is_disjoint(&device.scanned) && (is_rotation || name_of(&from) == ".env");
        fs::rename(
            device.directory.root.join(&from),
            device.directory.root.join(&to),
        )
        .unwrap();
        for line in &lines {
            device.scanned.remove(line);
            device.planted.remove(line);
            if !is_followed {
                self.private.remove(line);
            }
        }
        if at == HOSTILE {
            self.devices[at].directory.output(&["unignore", &to]);
        } else if !lines.is_empty() && !self.is_watched {
            let directory = &self.devices[at].directory;
            let shared = directory.output(&["cat", &from]).stdout;
            let is_unchanged = directory.read(&to).unwrap().as_bytes() == shared;
            directory.output(&["record"]);
            let is_waiting = directory.status()["stillIgnored"]
                .as_array()
                .unwrap()
                .contains(&to.into());
            if is_unchanged && is_waiting {
                assert_eq!(directory.output(&["cat", &from]).stdout, shared);
            }
        }
    }

    fn link(&mut self, at: usize) {
        let directory = *DIRECTORIES.choose(&mut self.random).unwrap();
        let path = format!(
            "{directory}{}",
            ["link", "todo"].choose(&mut self.random).unwrap()
        );
        let target = self
            .any_file(at)
            .filter(|_| at != HOSTILE)
            .unwrap_or_else(|| self.any_path());
        let target = "../".repeat(directory.matches('/').count()) + &target;
        if self.devices[at].has_parent(&path) {
            print!("link {path} to {target}");
            symlink(target, self.devices[at].directory.root.join(path)).ok();
        }
    }

    /// The hostile member gives a link a name that looks like a conflict's, or moves it.
    fn rename_link(&mut self) {
        let device = &self.devices[HOSTILE];
        let links = device
            .tracked
            .iter()
            .flatten()
            .filter(|path| path.ends_with("link"));
        if let Some(link) = links.choose(&mut self.random) {
            let to = ["note~12-3fa9c1d0", "lib/moved"]
                .choose(&mut self.random)
                .unwrap();
            print!("move {link} to {to}");
            device.directory.output(&["mv", link, to]);
        }
    }

    /// Puts a private file away together with git's rules, and brings back only the file.
    fn stash(&mut self, at: usize) {
        let device = &self.devices[at];
        let is_untracked = |path: &String| {
            device
                .tracked
                .as_ref()
                .is_some_and(|tracked| !tracked.contains(path))
        };
        let mut files = device.files().into_iter().filter(is_untracked);
        let Some(path) = files.find(|path| !device.lines(path).is_disjoint(&device.scanned)) else {
            return;
        };
        print!("stash {path}");
        let root = device.directory.root.clone();
        let stash = root.with_extension("stash");
        fs::rename(root.join(&path), &stash).unwrap();
        fs::remove_file(root.join(".gitignore")).ok();
        NAMES.into_iter().for_each(|name| self.loosen(name));

        // A sync could bring another file to that path.
        self.devices[at].directory.output(&["record"]);
        if self.devices[at].has_parent(&path) && !self.devices[at].exists(&path) {
            fs::copy(&stash, root.join(&path)).unwrap();
        }
        for line in self.devices[at].lines(&path) {
            self.devices[at].scanned.remove(&line);
        }
    }

    /// Writes a new directory, and its rules last.
    fn unpack(&mut self, at: usize) {
        let project = format!("project-{}", self.count);
        fs::create_dir(self.devices[at].directory.root.join(&project)).unwrap();
        self.write(at, &format!("{project}/token"), true);
        self.write(at, &format!("{project}/code"), false);
        self.devices[at]
            .directory
            .write(&format!("{project}/.gitignore"), "token\n");
    }

    fn delete(&mut self, at: usize) {
        if let Some(path) = self.any_file(at) {
            print!("delete {path}");
            self.alive = &self.alive - &self.devices[at].lines(&path);
            fs::remove_file(self.devices[at].directory.root.join(path)).unwrap();
        }
    }

    fn converge(&mut self) {
        [HOSTILE, 0, 1, 0, 1]
            .into_iter()
            .for_each(|at| self.sync(at));
        self.loosened.clear();
        self.has_renamed = false;
    }

    fn sync(&mut self, at: usize) {
        println!("sync {at}");
        let device = &mut self.devices[at];
        let directories = device.directories_by_inode();
        let links = device.exposing_links(&self.private);
        let known_lines = device.all_lines();
        let free: Vec<String> = device
            .ignored
            .iter()
            .filter(|path| device.is_new(path))
            .cloned()
            .collect();

        let output = device.directory.output(&["--json", "sync"]);
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let tracked: BTreeSet<String> = device
            .directory
            .run(&["ls"])
            .lines()
            .map(str::to_owned)
            .collect();
        if at == HOSTILE {
            device.tracked = Some(tracked);
            assert!(device.all_lines().is_disjoint(&self.private));
            return;
        }

        for path in device.files() {
            let private = &device.lines(&path) & &self.private;
            if !private.is_empty() && tracked.contains(&path) {
                let shared = device.directory.run(&["cat", &path]);
                assert!(
                    !shared.lines().any(|line| private.contains(line)),
                    "{path} is shared"
                );
            }
            device
                .scanned
                .extend(private.into_iter().filter(|_| !tracked.contains(&path)));
        }
        let exposing = device.exposing_links(&self.private);
        assert!(exposing.is_subset(&links), "{exposing:?} after {links:?}");
        if report["synced"] == true {
            let root = &device.directory.root;
            for path in device
                .files()
                .iter()
                .filter(|path| !tracked.contains(*path))
            {
                // A rotated file may have come from another directory.
                let name = path.trim_end_matches(".1");
                let is_rotated = name != path && RULES.iter().any(|rule| rule.1 == name_of(name));
                let is_left_over = || {
                    let listed = device.directory.status()["leftOver"].clone();
                    listed
                        .as_array()
                        .unwrap()
                        .iter()
                        .any(|at| Path::new(path).starts_with(text(at)))
                };
                assert!(
                    is_rotated || is_ignored(root, name) || is_left_over(),
                    "no rule for {path}"
                );
            }
        } else {
            let waiting = device.directory.status()["stillIgnored"].clone();
            if waiting != serde_json::json!([]) {
                assert!(!output.status.success(), "{waiting} {output:?}");
                assert!(device.directory.run(&["status"]).contains("`hub unignore "));
            }
        }

        // The rules follow the directories that the other account has renamed.
        let mut has_moved = false;
        for (inode, to) in device.directories_by_inode() {
            if let Some(from) = directories.get(&inode).filter(|from| **from != to) {
                has_moved = true;
                let below = device
                    .ignored
                    .iter()
                    .filter_map(|path| path.strip_prefix(&format!("{from}/")));
                let moved: Vec<String> = below
                    .filter(|rest| !rest.contains('/'))
                    .map(|name| format!("{to}/{name}"))
                    .collect();
                device
                    .ignored
                    .extend(moved.into_iter().filter(|_| !self.has_renamed));
            }
        }
        for path in free
            .iter()
            .filter(|path| !has_moved && !device.directory.root.join(path).is_symlink())
        {
            let arrived = device.lines(path);
            if arrived.is_disjoint(&known_lines) {
                device.planted.extend(arrived);
            }
        }
        let root = &device.directory.root;
        let ignored = all_paths()
            .filter(|path| !self.loosened.contains(name_of(path)) && is_ignored(root, path));
        device.ignored.extend(ignored.collect::<Vec<_>>());
        device.tracked = Some(tracked);
    }

    fn run(&mut self, steps: usize) {
        (0..steps).for_each(|_| self.step());
        self.converge();
        self.sync(HOSTILE);
        self.check_modes();

        let lines: BTreeSet<String> = self.devices.iter().flat_map(Device::all_lines).collect();
        assert_eq!(&self.alive - &lines, BTreeSet::new(), "lost lines");
        for device in &self.devices[..HOSTILE] {
            for path in device
                .files()
                .iter()
                .filter(|path| !device.lines(path).is_disjoint(&self.restricted))
            {
                assert_eq!(device.directory.mode(path), 0o600, "{path}");
            }
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn private_lines_stay_private_and_no_line_is_lost() {
    let mut private_writes = 0;
    for seed in testkit::sample_or_all(0..2, 0..40) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.run(50);
        private_writes += world.private_writes;
    }
    assert!(private_writes >= 6, "{private_writes}");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_same_holds_under_watch() {
    for seed in testkit::sample_or_all(100..101, 100..110) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        let laptop = &world.devices[0].directory;
        let laptop = Directory {
            home: laptop.home.clone(),
            root: laptop.root.clone(),
        };
        let _watcher = Watcher::start(&laptop).await;
        world.is_watched = true;
        world.run(40);
    }
}
