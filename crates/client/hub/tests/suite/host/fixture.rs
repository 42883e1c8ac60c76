//! A host process, and devices that run the `hub` binary. The benchmark also uses this file.
//!
//! The variables `HOLDFAST` and `HUB` select other binaries.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use minca_client::MemberFolder;
use minca_client::advanced::replica::Replica;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use testkit::host_process::{self, Process, RunningHost};
use testkit::poll::TIMEOUT;
use testkit::port::{ReservedPort, reserve_port};

/// A host with default settings, which keeps its address across restarts. Its temporary folder
/// also holds the devices.
pub struct Host {
    process: Option<RunningHost>,
    flags: Vec<String>,
    port: ReservedPort,
    folder: TempDir,
}

impl Host {
    pub fn start(flags: &[&str]) -> Host {
        let port = reserve_port();
        let listen = format!("--listen={}", port.address());
        let flags = flags.iter().map(|flag| flag.to_string());
        let mut host = Host {
            process: None,
            flags: flags.chain([listen]).collect(),
            port,
            folder: tempfile::tempdir().unwrap(),
        };
        host.start_again();
        host
    }

    pub fn start_again(&mut self) {
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        let process = Process::spawn(self.command(&["serve"]), &self.data(), &flags);
        self.process = Some(process.until_serving());
    }

    /// Stops gracefully, which flushes the database to the bucket.
    pub fn stop(&mut self) {
        assert!(self.process.take().unwrap().stop());
    }

    pub fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// A path in the temporary folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().canonicalize().unwrap().join(name)
    }

    /// The folder with the database, the bucket and the log.
    pub fn data(&self) -> PathBuf {
        self.path("host")
    }

    /// An operator's command.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = holdfast();
        command.args(arguments).arg("--data").arg(self.data());
        command
    }

    /// Flushes the database, and returns the number of write requests to the bucket since the
    /// start.
    pub async fn bucket_writes(&self) -> u64 {
        let read = |name| fs::read_to_string(self.data().join(name)).unwrap();
        let admin = read("admin.address").trim().parse().unwrap();
        request(admin, "POST /admin/flush", read("admin.token").trim()).await;
        let address = self.process.as_ref().unwrap().metrics_address;
        let metrics = request(address, "GET /metrics", "none").await;
        let operations = metrics
            .lines()
            .filter_map(|line| line.strip_prefix("minca_host_bucket_operations_total{"));
        let writes = ["\"put\"", "\"multipart\"", "\"copy\""];
        operations
            .filter(|line| writes.iter().any(|name| line.contains(name)))
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    }

    /// Creates an account that subscribes to this host, with an empty working directory.
    pub fn init(&self, name: &str) -> Device {
        self.init_through(name, self.address())
    }

    /// Like [`init`](Self::init), for an account that reaches the host through a proxy, as its
    /// guests then do.
    pub fn init_through(&self, name: &str, address: SocketAddr) -> Device {
        let device = Device::new(self.path(name));
        device.run(&["init", "--host", &format!("http://{address}")]);
        device
    }

    /// Creates an account that clones the working directory of `owner`.
    pub fn join(&self, name: &str, owner: &Device) -> Device {
        let device = Device::new(self.path(name));
        device.run(&["clone", &owner.invite()]);
        device
    }

    /// Creates another device of the account of `owner`, and clones that working directory. Both
    /// steps fail if one of the account's hosts is down, so the caller must check the files.
    pub fn recover(&self, name: &str, owner: &Device) -> Device {
        self.recover_through(name, owner, self.address())
    }

    /// Like [`recover`](Self::recover), for an account that reaches the host through a proxy.
    pub fn recover_through(&self, name: &str, owner: &Device, address: SocketAddr) -> Device {
        let code = self.path("code").display().to_string();
        owner.shell(&format!("hub member recovery-code > {code}"));
        let device = Device::new(self.path(name));
        device.shell(&format!(
            "hub member recover http://{address} --passphrase-file {code} || true; hub clone {} || true",
            owner.space()
        ));
        device
    }
}

async fn request(address: SocketAddr, line: &str, token: &str) -> String {
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
         Content-Length: 0\r\nConnection: close\r\n\r\n"
    );
    let response = testkit::raw_client::http(address, request.as_bytes(), TIMEOUT).await;
    let response = response.unwrap();
    assert!(response.status < 300, "{line}: {}", response.status);
    String::from_utf8(response.body).unwrap()
}

pub fn holdfast() -> Command {
    Command::new(std::env::var_os("HOLDFAST").map_or_else(host_process::binary, PathBuf::from))
}

pub fn hub_binary() -> PathBuf {
    std::env::var_os("HUB").map_or(env!("CARGO_BIN_EXE_hub").into(), PathBuf::from)
}

/// A home directory with an account and one working directory.
pub struct Device {
    pub home: PathBuf,
    pub root: PathBuf,
}

impl Device {
    pub fn new(home: PathBuf) -> Device {
        let root = home.join("work");
        fs::create_dir_all(&root).unwrap();
        Device { home, root }
    }

    /// Overrides every variable that could lead `command` to the real home directory.
    pub fn isolate(&self, mut command: Command) -> Command {
        command.env("HOME", &self.home);
        command.env_remove("HOLDFAST_MEMBER");
        command.env_remove("XDG_CONFIG_HOME");
        command.env("XDG_DATA_HOME", &self.home);
        command.env("HOLDFAST_MEMBER_STATE", self.home.join("state"));
        command.env("HOLDFAST_PASSPHRASE", "");
        command
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.isolate(Command::new(hub_binary()));
        command.arg("-C").arg(&self.root).args(arguments);
        command
    }

    /// Runs a command that must succeed, and returns its JSON output.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> Value {
        serde_json::from_slice(&output(self.command(arguments).arg("--json"))).unwrap()
    }

    /// Runs a shell script that must succeed in the working directory, and returns its output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        let mut command = self.isolate(Command::new("bash"));
        let binary = hub_binary();
        command.env(
            "PATH",
            format!("{}:/usr/bin:/bin", binary.parent().unwrap().display()),
        );
        String::from_utf8(output(
            command.current_dir(&self.root).args(["-ec", script]),
        ))
        .unwrap()
    }

    /// Runs `hub member` on this device's account.
    #[track_caller]
    pub fn member(&self, arguments: &[&str]) -> Vec<u8> {
        output(&mut self.member_command(arguments))
    }

    pub fn member_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.isolate(Command::new(hub_binary()));
        command.arg("member").args(arguments);
        command
    }

    pub fn data_folder(&self) -> PathBuf {
        self.home.join("holdfast/member")
    }

    pub fn account(&self) -> String {
        let config: Value = serde_json::from_str(&self.read(".hub/config").unwrap()).unwrap();
        text(&config["account"])
    }

    pub fn space(&self) -> String {
        text(&self.run(&["status"])["space"])
    }

    /// Opens the space as `hub member` would. The replica is valid while the folder is open.
    pub fn open_replica(&self) -> (MemberFolder, Replica) {
        let space = ContentId::parse(&self.space()).unwrap();
        let folder = MemberFolder::open(&self.data_folder(), &self.home.join("state"), None);
        let folder = folder.unwrap();
        let replica = folder.replica(&folder.space(space).unwrap()).unwrap();
        (folder, replica)
    }

    /// Removes the account of `other` from the space, without syncing.
    pub fn remove(&self, other: &Device) {
        self.member(&[
            "remove",
            &other.account(),
            "--no-sync",
            "--space",
            &self.space(),
        ]);
    }

    /// Syncs, and returns the resulting version.
    #[track_caller]
    pub fn sync(&self) -> String {
        text(&self.run(&["sync"])["version"])
    }

    pub fn invite(&self) -> String {
        text(&self.run(&["invite"])["invite"])
    }

    /// The number of recorded versions.
    pub fn log_length(&self) -> usize {
        self.run(&["log"])["entries"].as_array().unwrap().len()
    }

    /// Writes a file, and creates its directories.
    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// The text of a file, or `None` if it is missing.
    pub fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.root.join(path)).ok()
    }

    /// Deletes the complete packs in `.hub` and in the data folder.
    pub fn lose_packs(&self) {
        for pack in packs(&self.home) {
            fs::remove_file(pack).unwrap();
        }
    }

    pub fn tree(&self) -> Tree {
        Tree::read(&self.root)
    }

    /// Asserts that the files equal `expected`, byte for byte.
    #[track_caller]
    pub fn assert_tree(&self, expected: &Tree) {
        let actual = self.tree();
        let paths = actual.differences(expected);
        assert!(paths.is_empty(), "{:?} differs at {paths:?}", self.root);
    }

    /// Asserts that nothing is unrecorded, unsynced, missing or in conflict.
    #[track_caller]
    pub fn assert_settled(&self) {
        let status = self.run(&["status"]);
        let is_empty = |name: &str| status[name].as_array().unwrap().is_empty();
        let lists = ["changes", "conflicts", "unmaterialized", "unsent"];
        let is_settled = lists.into_iter().all(is_empty)
            && status["version"] == status["head"]
            && status["unsynced"] == 0
            && status["waiting"] == 0;
        assert!(is_settled, "{status:#}");
    }

    /// Starts `hub watch`, and waits until it is connected.
    pub fn watch(&self) -> Watcher {
        let watcher = self.spawn_watch();
        watcher.wait_for("connected");
        watcher
    }

    pub fn spawn_watch(&self) -> Watcher {
        let mut command = self.command(&["watch", "--json"]);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (sender, events) = sync_channel(10_000);
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|l| sender.send(l)));
        Watcher { process, events }
    }
}

/// A `hub watch` process. Dropping it kills the process.
pub struct Watcher {
    process: Child,
    events: Receiver<String>,
}

impl Watcher {
    /// Runs `action` while the process is stopped at an arbitrary point.
    pub fn while_stopped(&self, action: impl FnOnce()) {
        testkit::signal::send(self.process.id(), "-STOP");
        action();
        testkit::signal::send(self.process.id(), "-CONT");
    }

    /// Consumes events up to the next one of this kind, and returns it.
    #[track_caller]
    pub fn wait_for(&self, kind: &str) -> String {
        self.wait_patiently_for(kind, 2 * TIMEOUT)
    }

    /// Like [`wait_for`](Self::wait_for), but allows `silence` between events.
    #[track_caller]
    pub fn wait_patiently_for(&self, kind: &str, silence: std::time::Duration) -> String {
        let mut skipped = Vec::new();
        while let Ok(line) = self.events.recv_timeout(silence) {
            if serde_json::from_str::<Value>(&line).unwrap()["event"] == kind {
                return line;
            }
            skipped.push(line);
            assert!(skipped.len() < 1_000, "no {kind} event in {skipped:#?}");
        }
        panic!("no {kind} event in {skipped:#?}");
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The paths below a directory, except its `.hub`, with the SHA-256 of each file.
#[derive(Clone, Default, PartialEq)]
pub struct Tree(pub BTreeMap<String, Option<[u8; 32]>>);

impl Tree {
    pub fn read(root: &Path) -> Tree {
        let mut tree = Tree::default();
        let mut pending = vec![root.to_owned()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(root).unwrap().to_str().unwrap();
                if path.is_file() {
                    let hash = Sha256::digest(fs::read(&path).unwrap());
                    tree.0.insert(name.to_owned(), Some(hash.into()));
                } else if name != ".hub" {
                    tree.0.insert(name.to_owned(), None);
                    pending.push(path);
                }
            }
        }
        tree
    }

    /// The paths that differ or that only one tree has, parents first.
    pub fn differences<'a>(&'a self, other: &'a Tree) -> BTreeSet<&'a String> {
        let paths = self.0.keys().chain(other.0.keys());
        paths
            .filter(|path| self.0.get(*path) != other.0.get(*path))
            .collect()
    }
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    output.stdout
}

/// Runs a command that must exit with 1, and returns its standard error.
#[track_caller]
pub fn failure(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{command:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// The copies of packs below `directory`.
pub fn packs(directory: &Path) -> Vec<PathBuf> {
    let mut files = testkit::files_below(directory);
    files.retain(|file| FileId::parse(file.file_name().unwrap().to_str().unwrap()).is_some());
    files
}

pub fn copy_directory(from: &Path, to: &Path) {
    output(Command::new("cp").arg("-a").arg(from).arg(to));
}

/// Makes a copied device keep its key, like a snapshot. The key is set aside while hub detects the
/// copy.
pub fn conceal_copy(device: &Device) {
    device.shell(
        "key=$(echo .hub/state/*/device.key) && mv $key $key.old && hub reid --dry-run && mv $key.old $key",
    );
}

#[track_caller]
pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Incompressible bytes that depend only on `seed`.
pub fn noise(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < length {
        bytes.extend_from_slice(&Sha256::digest(format!("{seed} {}", bytes.len())));
    }
    bytes.truncate(length);
    bytes
}

/// The path of one of many small files: 100 in each directory, two levels deep.
pub fn numbered_path(number: usize) -> String {
    format!("d{}/d{}/f{number}.txt", number / 10_000, number / 100 % 100)
}
