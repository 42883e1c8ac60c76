//! Lists a program's file system changes with strace, and kills the program just before one of
//! them.
//!
//! This simulates a crash of the process, not a power failure.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use minca_record::hex;

/// Names that the platform lacks are ignored because of the `?`.
const SYSTEM_CALLS: &str = "openat,write,ftruncate,?mkdir,mkdirat,?rename,?renameat,renameat2,\
                            ?unlink,unlinkat,?rmdir,?chmod,fchmodat,linkat,pwrite64,fdatasync";
/// SQLite writes each page with its own calls, so only one `pwrite64` of this many is a kill point.
const PAGE_WRITES_PER_POINT: usize = 23;
const SIGKILL: i32 = 9;

/// The threads to trace. strace counts the calls of each thread separately, so with `All` the first
/// thread that reaches a kill point ends the process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    Main,
    All,
}

/// The system calls of one run.
pub struct Trace {
    /// One log per thread.
    logs: Vec<String>,
    root: PathBuf,
    is_killed: bool,
}

impl Trace {
    /// Runs `program`, and kills it at one of an earlier run's [`kill_points`](Trace::kill_points).
    /// Only writes to files below `root`, a canonical path, count as changes.
    ///
    /// # Panics
    /// If the program fails without being killed.
    pub fn run(program: &Command, root: &Path, threads: Threads, kill_at: Option<&str>) -> Trace {
        Trace::run_with_exit_code(program, root, threads, kill_at, 0)
    }

    /// Like [`run`](Self::run), for a program that exits with `code` unless it is killed.
    pub fn run_with_exit_code(
        program: &Command,
        root: &Path,
        threads: Threads,
        kill_at: Option<&str>,
        code: i32,
    ) -> Trace {
        crate::services::require("strace");
        let folder = tempfile::tempdir().unwrap();
        let mut strace = Command::new("strace");
        strace.arg("-o").arg(folder.path().join("trace"));
        strace.args(["-y", "-xx", "-s", "1000000"]);
        strace.args((threads == Threads::All).then_some("-ff"));
        strace.arg(format!("--trace={SYSTEM_CALLS}"));
        strace.args(kill_at.map(|call| format!("--inject={call}:signal=KILL")));
        strace.arg(program.get_program()).args(program.get_args());
        for (name, value) in program.get_envs() {
            match value {
                Some(value) => strace.env(name, value),
                None => strace.env_remove(name),
            };
        }
        strace.current_dir(program.get_current_dir().unwrap_or(root));
        let output = strace.output().expect("strace must be installed");
        let is_killed = output.status.signal() == Some(SIGKILL);
        assert!(
            is_killed || output.status.code() == Some(code),
            "{output:?}"
        );
        let logs = crate::files_below(folder.path()).into_iter();
        Trace {
            logs: logs.map(|log| fs::read_to_string(log).unwrap()).collect(),
            root: root.to_owned(),
            is_killed,
        }
    }

    /// Returns the changes and the first output, as `name:when=N`.
    pub fn kill_points(&self) -> Vec<String> {
        let mut points = Vec::new();
        let mut has_output = false;
        for log in &self.logs {
            let mut counts = HashMap::new();
            for line in log.lines() {
                let Some((name, _)) = line.split_once('(') else {
                    continue;
                };
                let count = counts.entry(name).or_insert(0);
                *count += 1;
                let is_point = if is_output(line) {
                    !std::mem::replace(&mut has_output, true)
                } else {
                    self.is_change(line)
                        && (name != "pwrite64" || *count % PAGE_WRITES_PER_POINT == 0)
                };
                points.extend(is_point.then(|| format!("{name}:when={count}")));
            }
        }
        let mut seen = HashSet::new();
        points.retain(|point| seen.insert(point.clone()));
        points
    }

    /// Whether the program was killed at a change or at its output. A program that uses threads or
    /// the network can make different calls in each run, and so miss its kill point.
    pub fn is_killed_at_change(&self) -> bool {
        let mut calls = self.interrupted_calls();
        self.is_killed && calls.any(|line| is_output(line) || self.is_change(line))
    }

    /// Whether the program began to write to standard output.
    pub fn has_output(&self) -> bool {
        self.logs.iter().any(|log| log.lines().any(is_output))
    }

    /// The file and the bytes of the `write` that the kill prevented.
    pub fn interrupted_write(&self) -> Option<(PathBuf, Vec<u8>)> {
        self.interrupted_calls()
            .find_map(|line| self.parse_write(line))
    }

    fn interrupted_calls(&self) -> impl Iterator<Item = &str> {
        let logs = self.logs.iter();
        logs.filter_map(|log| log.lines().rfind(|line| line.ends_with("= ?")))
    }

    fn is_change(&self, line: &str) -> bool {
        match line.split_once('(') {
            Some(("write", _)) => self.parse_write(line).is_some(),
            Some(("pwrite64", _)) => true,
            Some(("fdatasync", _)) => false,
            Some(("openat", _)) => line.contains("O_CREAT"),
            _ => line.ends_with("= 0") || line.ends_with("= ?"),
        }
    }

    fn parse_write(&self, line: &str) -> Option<(PathBuf, Vec<u8>)> {
        let decode = |text: &str| hex::decode(&text.replace("\\x", ""));
        let (_, rest) = line.strip_prefix("write(")?.split_once('<')?;
        let (path, rest) = rest.split_once(">, \"")?;
        let path = PathBuf::from(String::from_utf8(decode(path)?).ok()?);
        let bytes = decode(rest.split_once('"')?.0)?;
        path.starts_with(&self.root).then_some((path, bytes))
    }
}

fn is_output(line: &str) -> bool {
    line.starts_with("write(1<")
}
