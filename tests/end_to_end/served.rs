//! The binary as a host in a process of its own, which may be killed.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use minca_record::url::NodeUrl;

use crate::kit::is_loud;

/// What a host's log is called, in its data folder.
pub const LOG: &str = "log";

/// A host that was started and may not serve yet. It is killed with this.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts one over a folder, with these flags besides.
    pub fn start(folder: &Path, flags: &[&str]) -> Process {
        Process::spawn(holdfast(folder, "serve"), folder, flags)
    }

    /// Runs a prepared `serve` command, with its log in `folder`.
    pub fn spawn(mut serve: Command, folder: &Path, flags: &[&str]) -> Process {
        std::fs::create_dir_all(folder).unwrap();
        let log = folder.join(LOG);
        let said = File::options().create(true).append(true).open(&log);
        let child = serve
            .args(["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"])
            .args(crate::kit::link_override().map(|link| format!("--local-link={link}")))
            .args(flags)
            .stdout(Stdio::piped())
            .stderr(said.unwrap())
            .spawn();
        Process {
            child: child.unwrap(),
            log,
        }
    }

    /// What it logged.
    pub fn logged(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Asks it to stop, and waits until it did. Whether it did well.
    pub fn stop(mut self) -> bool {
        signal(&self.child, "-TERM");
        self.child.wait().unwrap().success()
    }

    /// Waits until it serves.
    pub fn serves(mut self) -> Served {
        let said = BufReader::new(self.child.stdout.take().unwrap());
        let mut lines = said.lines().map(Result::unwrap);
        let mut after = |what| {
            let line = lines.find_map(|line| line.strip_prefix(what).map(str::to_owned));
            line.expect("the host ended before it served")
        };
        let (node, metrics) = (after("Serving on "), after("Metrics on "));
        let address = |url: &str| url.split('/').nth(2).unwrap().parse().unwrap();
        Served {
            process: self,
            url: NodeUrl::parse(&node).unwrap(),
            listening: address(&node),
            metrics_listening: address(&metrics),
        }
    }
}

#[allow(clippy::print_stderr, reason = "says why a test may have failed")]
impl Drop for Process {
    fn drop(&mut self) {
        // One that ended by itself needs no more.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            for line in self.logged().lines().filter(|line| is_loud(line)) {
                eprintln!("{line}");
            }
        }
    }
}

/// A host that serves. It is killed with this.
pub struct Served {
    process: Process,
    /// What devices dial, pinned.
    pub url: NodeUrl,
    pub listening: SocketAddr,
    pub metrics_listening: SocketAddr,
}

impl Served {
    /// Starts one as [`Process::start`] does, and waits until it serves.
    pub fn start(folder: &Path, flags: &[&str]) -> Served {
        Process::start(folder, flags).serves()
    }

    /// Sends SIGTERM and returns whether the process exits successfully.
    pub fn stop(self) -> bool {
        self.process.stop()
    }

    /// SIGKILL, as from a power cut that spares the machine.
    pub fn kill(self) {
        drop(self);
    }

    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Whether it ended by itself.
    pub fn has_ended(&mut self) -> bool {
        self.process.child.try_wait().unwrap().is_some()
    }

    /// Whether its memory holds these bytes.
    pub fn memory_holds(&self, text: &str) -> bool {
        let process = format!("/proc/{}", self.process.child.id());
        let memory = File::open(format!("{process}/mem")).unwrap();
        let maps = std::fs::read_to_string(format!("{process}/maps")).unwrap();
        maps.lines().any(|line| {
            let (range, rest) = line.split_once(' ').unwrap();
            let (from, to) = range.split_once('-').unwrap();
            let [from, to] = [from, to].map(|at| u64::from_str_radix(at, 16).unwrap());
            if !rest.starts_with("rw") {
                return false;
            }
            let mut bytes = vec![0; usize::try_from(to - from).unwrap()];
            // What can't be read is the system's.
            let is_read = memory.read_exact_at(&mut bytes, from).is_ok();
            is_read && bytes.windows(text.len()).any(|it| it == text.as_bytes())
        })
    }

    /// Has it stand still, with all it holds, until [`Served::go_on`].
    pub fn stand_still(&self) {
        signal(&self.process.child, "-STOP");
    }

    pub fn go_on(&self) {
        signal(&self.process.child, "-CONT");
    }
}

fn signal(process: &Child, signal: &str) {
    let id = process.id().to_string();
    let sent = Command::new("kill").args([signal, &id]).status();
    assert!(sent.unwrap().success());
}

/// A command of the binary over a folder.
pub fn holdfast(folder: &Path, command: &str) -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program.args(command.split(' ')).arg("--data").arg(folder);
    program.stderr(Stdio::null());
    program
}

/// Runs a command, asserts whether it succeeds, and returns its stdout and stderr.
#[track_caller]
pub fn output_of(command: &mut Command, succeeds: bool) -> String {
    let output = command.stderr(Stdio::piped()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), succeeds, "{text}");
    text
}
