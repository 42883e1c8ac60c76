//! Working directories in a temporary home directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::rc::Rc;

use serde_json::Value;
use tempfile::TempDir;

pub const HUB: &str = env!("CARGO_BIN_EXE_hub");

pub struct Directory {
    pub home: Rc<TempDir>,
    pub root: PathBuf,
}

impl Directory {
    /// An empty directory in a new home directory.
    pub fn new() -> Directory {
        // hub prints resolved paths, and the temporary directory of macOS is below a symlink.
        let parent = std::env::temp_dir().canonicalize().unwrap();
        Directory::create(Rc::new(tempfile::tempdir_in(parent).unwrap()), "first")
    }

    /// An empty directory in the same home directory.
    pub fn sibling(&self, name: &str) -> Directory {
        Directory::create(self.home.clone(), name)
    }

    fn create(home: Rc<TempDir>, name: &str) -> Directory {
        let root = home.path().join(name);
        fs::create_dir(&root).unwrap();
        Directory { home, root }
    }

    /// A working directory in which `files` are recorded. Each contains its own path.
    pub fn with_files(files: &[&str]) -> Directory {
        let directory = Directory::new();
        directory.json(&["init"]);
        files.iter().for_each(|path| directory.write(path, path));
        directory.json(&["record"]);
        directory
    }

    /// Like [`with_files`](Self::with_files), and a clone.
    pub fn pair(files: &[&str]) -> (Directory, Directory) {
        let first = Directory::with_files(files);
        let second = first.sibling("second");
        second.json(&["clone", &text(&first.status()["space"])]);
        (first, second)
    }

    /// Like [`pair`](Self::pair), but the clone belongs to another account. The two exchange changes
    /// through a mirror, so only a sync passes them on.
    pub fn members(files: &[&str]) -> (Directory, Directory) {
        let first = Directory::with_files(files);
        first.run(&["sync", "--mirror", "../drive"]);
        let invite = first.run(&["invite"]);
        let second = first.sibling("second");
        let options = ["--mirror", "../drive", "--folder", "../member"];
        second.run(&[&["clone", invite.trim(), "."], &options[..]].concat());
        first.sync();
        (first, second)
    }

    /// A command that cannot find the real home directory.
    pub fn program(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        let binaries = Path::new(HUB).parent().unwrap().display();
        command.env_clear().current_dir(&self.root);
        command.env("HOME", self.home.path());
        if cfg!(target_os = "macos") {
            // The tests name the state directory by its default path on Linux.
            command.env("XDG_STATE_HOME", self.home.path().join(".local/state"));
        }
        command.env("PATH", format!("{binaries}:/usr/bin:/bin"));
        command
    }

    pub fn output(&self, arguments: &[&str]) -> Output {
        self.program(HUB).args(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        stdout(self.output(arguments))
    }

    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.run(&[&["--json"], arguments].concat())).unwrap()
    }

    /// Runs a command that must exit with 1, and returns its error.
    #[track_caller]
    pub fn error(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Runs a command line that hub has printed.
    #[track_caller]
    pub fn shell(&self, line: &str) -> String {
        stdout(self.program("bash").args(["-c", line]).output().unwrap())
    }

    #[track_caller]
    pub fn status(&self) -> Value {
        self.json(&["status"])
    }

    /// Records, and returns the version.
    #[track_caller]
    pub fn record(&self) -> String {
        text(&self.json(&["record"])["version"])
    }

    /// Syncs, and returns the version.
    #[track_caller]
    pub fn sync(&self) -> String {
        text(&self.json(&["sync"])["version"])
    }

    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    pub fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.root.join(path)).ok()
    }

    /// Replaces the first line that equals `old`. Like an editor, it saves by renaming a new file.
    #[track_caller]
    pub fn replace_line(&self, path: &str, old: &str, new: &str) {
        let content = self.read(path).unwrap();
        let mut lines: Vec<_> = content.split('\n').collect();
        let position = lines.iter().position(|line| *line == old).unwrap();
        lines[position] = new;
        let saved = self.home.path().join("saved");
        fs::write(&saved, lines.join("\n")).unwrap();
        fs::set_permissions(&saved, self.metadata(path).permissions()).unwrap();
        fs::rename(saved, self.root.join(path)).unwrap();
    }

    #[track_caller]
    pub fn metadata(&self, path: &str) -> fs::Metadata {
        self.root.join(path).metadata().unwrap()
    }

    /// The permission bits of a file or directory.
    #[track_caller]
    pub fn mode(&self, path: &str) -> u32 {
        self.metadata(path).mode() & 0o7777
    }

    /// The files on disk as sorted lines of `path=content`.
    pub fn files(&self) -> Vec<String> {
        let paths = self.shell("find . -name .hub -prune -o -type f -print0");
        let paths = paths.split_terminator('\0').map(|path| &path[2..]);
        let lines = paths.map(|path| format!("{path}={}", self.read(path).unwrap()));
        let mut lines: Vec<_> = lines.collect();
        lines.sort();
        lines
    }
}

#[track_caller]
fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// One field of each object in an array.
#[track_caller]
pub fn column(rows: &Value, field: &str) -> Vec<String> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| text(&row[field])).collect()
}

/// Returns the first command in backticks that starts with `prefix`.
#[track_caller]
pub fn quoted_command<'a>(message: &'a str, prefix: &str) -> &'a str {
    let found = message.split('`').find(|part| part.starts_with(prefix));
    found.unwrap_or_else(|| panic!("no {prefix} in {message}"))
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}
