//! Runs a Postgres server for one test, in a temporary directory and by default on a Unix socket.
//! The server stops when the test ends, even if the test is killed.

mod backup;
pub mod patroni;
mod pgbouncer;
pub mod proxy;
mod shared;
mod tls;

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::small_disk::SmallDisk;
use tempfile::TempDir;

pub use backup::{WalReceiver, copy_database};
pub use pgbouncer::PgBouncer;
pub use shared::new_database;
pub use tls::free_port;

/// The environment variable that overrides the directory of the Postgres binaries.
const BIN_DIR_VAR: &str = "HOLDFAST_TEST_POSTGRES";
/// Debian's installation directory, which has a subdirectory per version.
const DEBIAN_ROOT: &str = "/usr/lib/postgresql";
/// The system user to run as under root, because Postgres refuses to run as root.
const OS_USER: &str = "postgres";
/// The database superuser.
const LOGIN: &str = "holdfast";
/// The name prefix of the servers' temporary directories.
const DIR_PREFIX: &str = "holdfast-postgres-";
const LOCK_FILE: &str = "lock";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The mount point of the small disk, relative to the server's directory.
const SMALL_DISK: &str = "small";
/// A Postgres server with production durability: `fsync` and `synchronous_commit` are on.
pub struct Server {
    bin_dir: PathBuf,
    folder: TempDir,
    /// Locked while the directory is in use, so that other tests do not remove it.
    _lock: File,
    settings: Vec<String>,
    /// The TCP port, if the server listens on TCP.
    port: Option<u16>,
    small_disk: Option<SmallDisk>,
    process: Option<Child>,
}

impl Server {
    /// Starts a server with an empty database.
    pub fn start() -> Server {
        Server::with_settings(&[])
    }

    /// Like [`Server::start`], but on TCP and with Postgres's default WAL and segment sizes. For
    /// benchmarks.
    pub fn with_default_wal() -> Server {
        let port = free_port();
        let mut server = Server::prepare(&["listen_addresses=127.0.0.1", &format!("port={port}")]);
        server.port = Some(port);
        let data = data_dir(server.folder.path());
        // In the file, so that `ALTER SYSTEM` can override them.
        let path = data.join("postgresql.conf");
        let settings = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, settings + "max_wal_size = 1GB\nmin_wal_size = 80MB\n").unwrap();
        run(unprivileged_command(&server.bin_dir.join("pg_resetwal"))
            .args(["--wal-segsize", "16", "-D"])
            .arg(data)
            .stdout(Stdio::null()));
        server.start_again();
        server
    }

    /// Like [`Server::start`], with settings such as `max_connections=10`.
    pub fn with_settings(settings: &[&str]) -> Server {
        let mut server = Server::prepare(settings);
        server.start_again();
        server
    }

    /// Like [`Server::start`], with an additional 4 MiB disk. Also returns the disk's mount point
    /// as the server sees it. Needs root.
    pub fn with_small_disk() -> (Server, PathBuf) {
        let mut server = Server::prepare(&[]);
        let disk = SmallDisk::mount(server.folder.path().join(SMALL_DISK), 4);
        chown_to_postgres(&disk.outside_path());
        let folder = disk.folder().to_owned();
        server.small_disk = Some(disk);
        server.start_again();
        (server, folder)
    }

    /// Like [`Server::start`], with the WAL on a 16 MiB disk. Needs root.
    pub fn with_wal_on_small_disk() -> Server {
        let mut server = Server::prepare(&["max_wal_size=4MB", "min_wal_size=2MB"]);
        let disk = SmallDisk::mount(server.folder.path().join(SMALL_DISK), 16);
        chown_to_postgres(&disk.outside_path());
        let wal = data_dir(server.folder.path()).join("pg_wal");
        run(Command::new("cp")
            .arg("-a")
            .arg(&wal)
            .arg(disk.outside_path()));
        std::fs::remove_dir_all(&wal).unwrap();
        std::os::unix::fs::symlink(disk.folder().join("pg_wal"), &wal).unwrap();
        server.small_disk = Some(disk);
        server.start_again();
        server
    }

    /// Fills the small disk completely.
    pub fn fill_small_disk(&self) {
        self.small_disk.as_ref().unwrap().fill();
    }

    /// Undoes [`Server::fill_small_disk`].
    pub fn free_small_disk(&self) {
        self.small_disk.as_ref().unwrap().free();
    }

    /// Creates the data directory without starting the server.
    fn prepare(settings: &[&str]) -> Server {
        let bin_dir = find_bin_dir();
        let template = template(&bin_dir);
        remove_stale_dirs();
        let folder = TempDir::with_prefix(DIR_PREFIX).unwrap();
        let lock = File::create(folder.path().join(LOCK_FILE)).unwrap();
        lock.lock().unwrap();
        chown_to_postgres(folder.path());
        run(Command::new("cp")
            .arg("-a")
            .arg(template)
            .arg(data_dir(folder.path())));
        Server {
            bin_dir,
            folder,
            _lock: lock,
            settings: settings
                .iter()
                .map(|setting| (*setting).to_owned())
                .collect(),
            port: None,
            small_disk: None,
            process: None,
        }
    }

    /// Starts a stopped server and waits until it is ready.
    pub fn start_again(&mut self) {
        assert!(self.process.is_none(), "the server is already running");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join("log"))
            .unwrap();
        let mut command = unprivileged_command(&self.bin_dir.join("postgres"));
        if let Some(disk) = &self.small_disk {
            command = disk.in_namespace(&command);
        }
        command.arg("-D").arg(data_dir(self.folder.path()));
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
        self.process = Some(command.spawn().unwrap());
        let started = Instant::now();
        while !self.is_ready() {
            let exit_status = self.process.as_mut().unwrap().try_wait().unwrap();
            assert!(
                exit_status.is_none() && started.elapsed() < START_TIMEOUT,
                "Postgres did not start: {}",
                self.log()
            );
            crate::poll::sleep_briefly();
        }
    }

    /// Whether the server accepts connections, according to line 8 of `postmaster.pid`.
    fn is_ready(&self) -> bool {
        let pid_file = data_dir(self.folder.path()).join("postmaster.pid");
        let pid_file = std::fs::read_to_string(pid_file).unwrap_or_default();
        pid_file
            .lines()
            .nth(7)
            .is_some_and(|line| line.trim() == "ready")
    }

    /// Whether the server has exited on its own.
    pub fn has_exited(&mut self) -> bool {
        let process = self.process.as_mut().unwrap();
        process.try_wait().unwrap().is_some()
    }

    /// The process id of the postmaster.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    /// Simulates a crash with an immediate shutdown, which skips the checkpoint.
    pub fn crash(&mut self) {
        self.shut_down("-QUIT");
    }

    /// Stops the server cleanly with a fast shutdown, which disconnects all clients.
    pub fn stop(&mut self) {
        self.shut_down("-INT");
    }

    fn shut_down(&mut self, signal: &str) {
        if let Some(mut child) = self.process.take()
            && child.try_wait().unwrap().is_none()
        {
            let id = child.id().to_string();
            run(Command::new("kill").args([signal, &id]));
            child.wait().unwrap();
        }
    }

    /// The connection URL of the server's database.
    pub fn url(&self) -> String {
        if let Some(port) = self.port {
            return format!("postgres://{LOGIN}@127.0.0.1:{port}/postgres");
        }
        let socket = self.folder.path().to_str().unwrap();
        format!("postgres://{LOGIN}@localhost/postgres?host={socket}")
    }

    /// The server's log output.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Removes the directories of killed tests, which are no longer locked.
fn remove_stale_dirs() {
    for entry in std::fs::read_dir(std::env::temp_dir()).unwrap().flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(DIR_PREFIX);
        let Ok(lock) = File::open(entry.path().join(LOCK_FILE)) else {
            continue;
        };
        if is_ours && lock.try_lock().is_ok() {
            // A new directory may not have been locked by its creator yet.
            let modified = lock
                .metadata()
                .and_then(|metadata| metadata.modified())
                .ok();
            let age = modified.and_then(|modified| modified.elapsed().ok());
            if age.is_none_or(|age| age < START_TIMEOUT) {
                continue;
            }
            // Another test may be removing it concurrently.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

fn data_dir(folder: &Path) -> PathBuf {
    folder.join("data")
}

/// Locates the directory of the Postgres binaries.
fn find_bin_dir() -> PathBuf {
    crate::services::require("postgres");
    let configured = std::env::var_os(BIN_DIR_VAR).map(PathBuf::from);
    let folder = configured
        .or_else(newest_debian_bin_dir)
        .unwrap_or_default();
    for program in ["initdb", "postgres"] {
        assert!(
            folder.join(program).is_file(),
            "these tests need Postgres, but there is no {program} in `{}`: install \
             Debian's postgresql package, or set {BIN_DIR_VAR} to the directory of its binaries",
            folder.display()
        );
    }
    folder
}

fn newest_debian_bin_dir() -> Option<PathBuf> {
    let versions = std::fs::read_dir(DEBIAN_ROOT).ok()?.flatten();
    let numbered = versions.filter_map(|entry| {
        let version: u32 = entry.file_name().to_str()?.parse().ok()?;
        Some((version, entry.path().join("bin")))
    });
    numbered.max().map(|(_, folder)| folder)
}

/// Returns a freshly initialized data directory for servers to copy. It is cached because `initdb`
/// is the slowest part of startup.
fn template(bin_dir: &Path) -> PathBuf {
    let version = Command::new(bin_dir.join("postgres"))
        .arg("--version")
        .output()
        .unwrap();
    let version: String = String::from_utf8(version.stdout)
        .unwrap()
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || *c == '.')
        .collect();
    // Cached next to the test binaries, so that `cargo clean` removes it.
    let binary = std::env::current_exe().unwrap();
    let root = binary.parent().unwrap();
    let template = root.join(version);
    let lock = File::create(root.join("postgres.lock")).unwrap();
    lock.lock().unwrap();
    if template.exists() {
        return template;
    }
    // The Postgres user may not have access to the target directory, so initialize elsewhere.
    let folder = TempDir::with_prefix(DIR_PREFIX).unwrap();
    chown_to_postgres(folder.path());
    run(unprivileged_command(&bin_dir.join("initdb"))
        .arg("-D")
        .arg(data_dir(folder.path()))
        .args(["-U", LOGIN, "-A", "trust", "-E", "UTF8", "--locale", "C"])
        .args(["--wal-segsize", "1", "--no-sync"])
        .stdout(Stdio::null()));
    let unfinished = root.join("postgres.unfinished");
    let _ = std::fs::remove_dir_all(&unfinished);
    run(Command::new("cp")
        .arg("-a")
        .arg(data_dir(folder.path()))
        .arg(&unfinished));
    std::fs::rename(&unfinished, &template).unwrap();
    template
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").unwrap().uid() == 0
}

fn chown_to_postgres(path: &Path) {
    if is_root() {
        run(Command::new("chown").arg(OS_USER).arg(path));
    }
}

/// Builds a command that runs as a non-root user and is interrupted when this thread exits, so that
/// a killed test leaves no server behind.
fn unprivileged_command(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    if is_root() {
        command.args(["--reuid", OS_USER, "--regid", OS_USER, "--clear-groups"]);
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
