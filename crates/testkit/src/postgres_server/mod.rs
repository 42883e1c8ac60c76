//! A Postgres server for one test: in a folder of its own, reached by a socket in it,
//! gone when the test is, however it ends.

mod backup;
mod pgbouncer;
pub mod proxy;
mod small_disk;
mod tls;

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use small_disk::SmallDisk;
use tempfile::TempDir;

pub use pgbouncer::PgBouncer;
pub use tls::free_port;

/// Names the folder of other programs than those found.
const PROGRAMS: &str = "HOLDFAST_TEST_POSTGRES";
/// Where Debian puts them, a folder for each version.
const DEBIANS: &str = "/usr/lib/postgresql";
/// Postgres refuses to be root. This is who it is instead.
const USER: &str = "postgres";
/// The superuser within the server.
const LOGIN: &str = "holdfast";
/// What the names of the servers' folders begin with.
const FOLDERS: &str = "holdfast-postgres-";
const LOCK: &str = "lock";
const STARTS_WITHIN: Duration = Duration::from_secs(60);

/// Where a server with a small disk has it, in its folder.
const SMALL_DISK: &str = "small";
/// A running server, durable as in use: `fsync` and `synchronous_commit` are on.
pub struct Server {
    programs: PathBuf,
    folder: TempDir,
    /// Locked for as long as the folder is in use.
    _lock: File,
    settings: Vec<String>,
    /// By which it is reached over TCP, where it is.
    port: Option<u16>,
    small_disk: Option<SmallDisk>,
    running: Option<Child>,
}

impl Server {
    /// Starts one with an empty database.
    pub fn start() -> Server {
        Server::with(&[])
    }

    /// As [`Server::start`], with a log written ahead as large, and in files as large, as
    /// Postgres has it where nobody asks for less, and reached over TCP: for measuring.
    pub fn as_installed() -> Server {
        let port = free_port();
        let mut server = Server::prepare(&[
            "max_wal_size=1GB",
            "min_wal_size=80MB",
            "listen_addresses=127.0.0.1",
            &format!("port={port}"),
        ]);
        server.port = Some(port);
        let data = data_in(server.folder.path());
        run(as_user(&server.programs.join("pg_resetwal"))
            .args(["--wal-segsize", "16", "-D"])
            .arg(data)
            .stdout(Stdio::null()));
        server.start_again();
        server
    }

    /// As [`Server::start`], with settings such as `max_connections=10`.
    pub fn with(settings: &[&str]) -> Server {
        let mut server = Server::prepare(settings);
        server.start_again();
        server
    }

    /// As [`Server::start`], with a disk of 4 MiB beside its own, and its folder there. `None`
    /// where this process may not mount any.
    pub fn with_small_disk() -> Option<(Server, PathBuf)> {
        let mut server = Server::prepare(&[]);
        let disk = SmallDisk::mount(server.folder.path().join(SMALL_DISK), 4)?;
        hand_over(&disk.outside_path());
        let folder = disk.folder().to_owned();
        server.small_disk = Some(disk);
        server.start_again();
        Some((server, folder))
    }

    /// As [`Server::start`], with its log of writes on a disk of 16 MiB. `None` where this
    /// process may not mount any.
    pub fn with_log_on_small_disk() -> Option<Server> {
        let mut server = Server::prepare(&["max_wal_size=4MB", "min_wal_size=2MB"]);
        let disk = SmallDisk::mount(server.folder.path().join(SMALL_DISK), 16)?;
        hand_over(&disk.outside_path());
        let log = data_in(server.folder.path()).join("pg_wal");
        run(Command::new("cp")
            .arg("-a")
            .arg(&log)
            .arg(disk.outside_path()));
        std::fs::remove_dir_all(&log).unwrap();
        std::os::unix::fs::symlink(disk.folder().join("pg_wal"), &log).unwrap();
        server.small_disk = Some(disk);
        server.start_again();
        Some(server)
    }

    /// Leaves no room on its small disk.
    pub fn fill_small_disk(&self) {
        self.small_disk.as_ref().unwrap().fill();
    }

    /// Ends what [`Server::fill_small_disk`] did.
    pub fn make_room(&self) {
        self.small_disk.as_ref().unwrap().make_room();
    }

    /// One that isn't running yet.
    fn prepare(settings: &[&str]) -> Server {
        let programs = programs();
        let template = template(&programs);
        sweep();
        let folder = TempDir::with_prefix(FOLDERS).unwrap();
        let lock = File::create(folder.path().join(LOCK)).unwrap();
        lock.lock().unwrap();
        hand_over(folder.path());
        run(Command::new("cp")
            .arg("-a")
            .arg(template)
            .arg(data_in(folder.path())));
        Server {
            programs,
            folder,
            _lock: lock,
            settings: settings.iter().map(|one| (*one).to_owned()).collect(),
            port: None,
            small_disk: None,
            running: None,
        }
    }

    /// Starts it after it was stopped.
    pub fn start_again(&mut self) {
        assert!(self.running.is_none(), "it runs already");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join("log"))
            .unwrap();
        let mut command = as_user(&self.programs.join("postgres"));
        if let Some(disk) = &self.small_disk {
            command = disk.seen_by(&command);
        }
        command.arg("-D").arg(data_in(self.folder.path()));
        command.arg("-k").arg(self.folder.path());
        for setting in ["listen_addresses=", "fsync=on", "synchronous_commit=on"] {
            command.args(["-c", setting]);
        }
        for setting in &self.settings {
            command.args(["-c", setting]);
        }
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.running = Some(command.spawn().unwrap());
        let begun = Instant::now();
        while !self.is_ready() {
            let ended = self.running.as_mut().unwrap().try_wait().unwrap();
            assert!(
                ended.is_none() && begun.elapsed() < STARTS_WITHIN,
                "Postgres did not start: {}",
                self.log()
            );
            pause();
        }
    }

    /// Whether it takes connections: the 8th line of its own note says so.
    fn is_ready(&self) -> bool {
        let note = data_in(self.folder.path()).join("postmaster.pid");
        let note = std::fs::read_to_string(note).unwrap_or_default();
        note.lines()
            .nth(7)
            .is_some_and(|line| line.trim() == "ready")
    }

    /// Whether it ended by itself.
    pub fn has_ended(&mut self) -> bool {
        let running = self.running.as_mut().unwrap();
        running.try_wait().unwrap().is_some()
    }

    /// The id of its first process.
    pub fn id(&self) -> u32 {
        self.running.as_ref().unwrap().id()
    }

    /// Ends it as a crash would: nothing is written that wasn't.
    pub fn crash(&mut self) {
        self.end("-QUIT");
    }

    /// Ends it in order, though not waiting for anyone to leave.
    pub fn stop(&mut self) {
        self.end("-INT");
    }

    fn end(&mut self, signal: &str) {
        if let Some(mut child) = self.running.take()
            && child.try_wait().unwrap().is_none()
        {
            let id = child.id().to_string();
            run(Command::new("kill").args([signal, &id]));
            child.wait().unwrap();
        }
    }

    /// The address of its one database.
    pub fn url(&self) -> String {
        if let Some(port) = self.port {
            return format!("postgres://{LOGIN}@127.0.0.1:{port}/postgres");
        }
        let socket = self.folder.path().to_str().unwrap();
        format!("postgres://{LOGIN}@localhost/postgres?host={socket}")
    }

    /// What it wrote to its log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Removes the folders of tests that were killed: nobody has them locked.
fn sweep() {
    for entry in std::fs::read_dir(std::env::temp_dir()).unwrap().flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(FOLDERS);
        let Ok(lock) = File::open(entry.path().join(LOCK)) else {
            continue;
        };
        if is_ours && lock.try_lock().is_ok() {
            // Whoever made it just now may be about to lock it.
            let made = lock.metadata().and_then(|it| it.modified()).ok();
            let age = made.and_then(|made| made.elapsed().ok());
            if age.is_none_or(|age| age < STARTS_WITHIN) {
                continue;
            }
            // Another sweeper may be at it.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

fn data_in(folder: &Path) -> PathBuf {
    folder.join("data")
}

/// The folder of Postgres' programs.
fn programs() -> PathBuf {
    crate::services::assert_declared("postgres");
    let named = std::env::var_os(PROGRAMS).map(PathBuf::from);
    let folder = named.or_else(newest_of_debian).unwrap_or_default();
    for program in ["initdb", "postgres"] {
        assert!(
            folder.join(program).is_file(),
            "these tests need Postgres' programs, and there is no {program} in `{}`: install \
             Debian's package postgresql, or name the folder they are in with {PROGRAMS}",
            folder.display()
        );
    }
    folder
}

fn newest_of_debian() -> Option<PathBuf> {
    let versions = std::fs::read_dir(DEBIANS).ok()?.flatten();
    let numbered = versions.filter_map(|entry| {
        let version: u32 = entry.file_name().to_str()?.parse().ok()?;
        Some((version, entry.path().join("bin")))
    });
    numbered.max().map(|(_, folder)| folder)
}

/// A folder of data as `initdb` makes it, which takes longer than all else here: made once
/// and copied.
fn template(programs: &Path) -> PathBuf {
    let version = Command::new(programs.join("postgres"))
        .arg("--version")
        .output()
        .unwrap();
    let version: String = String::from_utf8(version.stdout)
        .unwrap()
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || *c == '.')
        .collect();
    // Cached beside the test binaries, so `cargo clean` removes it.
    let binary = std::env::current_exe().unwrap();
    let root = binary.parent().unwrap();
    let template = root.join(version);
    let lock = File::create(root.join("postgres.lock")).unwrap();
    lock.lock().unwrap();
    if template.exists() {
        return template;
    }
    // Postgres' user may not see the folder for it to be in.
    let folder = TempDir::with_prefix(FOLDERS).unwrap();
    hand_over(folder.path());
    run(as_user(&programs.join("initdb"))
        .arg("-D")
        .arg(data_in(folder.path()))
        .args(["-U", LOGIN, "-A", "trust", "-E", "UTF8", "--locale", "C"])
        .args(["--wal-segsize", "1", "--no-sync"])
        .stdout(Stdio::null()));
    let unfinished = root.join("postgres.unfinished");
    let _ = std::fs::remove_dir_all(&unfinished);
    run(Command::new("cp")
        .arg("-a")
        .arg(data_in(folder.path()))
        .arg(&unfinished));
    std::fs::rename(&unfinished, &template).unwrap();
    template
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").unwrap().uid() == 0
}

fn hand_over(folder: &Path) {
    if is_root() {
        run(Command::new("chown").arg(USER).arg(folder));
    }
}

/// A program to be run as somebody who isn't root, and told to end when this thread does:
/// a killed test leaves no server.
fn as_user(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    if is_root() {
        command.args(["--reuid", USER, "--regid", USER, "--clear-groups"]);
    }
    command.args(["--pdeathsig", "INT", "--"]).arg(program);
    command.current_dir("/");
    command
}

fn run(command: &mut Command) {
    let status = command.status().unwrap();
    let program: &OsStr = command.get_program();
    assert!(status.success(), "{} failed", program.display());
}

#[allow(
    clippy::disallowed_methods,
    reason = "the test waits, and nothing else runs"
)]
fn pause() {
    std::thread::sleep(Duration::from_millis(10));
}
