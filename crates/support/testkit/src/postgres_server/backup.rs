//! Backup, restore and failover of a test server.

use std::process::{Child, Command, Stdio};

use super::{LOGIN, Server, data_dir, run, unprivileged_command};

/// A standby that only stores WAL. It can be synchronous, and stops on drop.
pub struct WalReceiver(Child);

impl WalReceiver {
    pub fn start(server: &Server) -> WalReceiver {
        let folder = server.folder.path().join("wal");
        run(unprivileged_command("mkdir".as_ref()).arg(&folder));
        let mut command = server.client("pg_receivewal");
        command
            .args(["--synchronous", "--no-loop", "-D"])
            .arg(folder);
        WalReceiver(command.spawn().unwrap())
    }
}

impl Drop for WalReceiver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Loads a dump of the database at the URL `from` into the empty one at `to`.
pub fn copy_database(from: &str, to: &str) {
    let script = r#"set -o pipefail; "$0/pg_dump" "$1" | "$0/psql" -qo /dev/null -v ON_ERROR_STOP=1 -1 "$2""#;
    run(Command::new("bash")
        .args(["-c", script])
        .arg(super::find_bin_dir())
        .args([from, to]));
}

impl Server {
    /// Takes a base backup of the running server.
    pub fn base_backup(&self) {
        run(self
            .client("pg_basebackup")
            .args(["--checkpoint=fast", "--no-sync", "--no-manifest", "-D"])
            .arg(self.folder.path().join("backup")));
    }

    /// Crashes the server, starts the base backup as a standby at its address, and promotes it.
    pub fn fail_over(&mut self) {
        self.replace_data();
        let data = data_dir(self.folder.path());
        run(unprivileged_command("touch".as_ref()).arg(data.join("standby.signal")));
        self.start_again();
        run(unprivileged_command(&self.bin_dir.join("pg_ctl"))
            .args(["promote", "--wait", "-D"])
            .arg(data)
            .stdout(Stdio::null()));
    }

    /// Crashes the server and starts the base backup on the same timeline, like a disk snapshot.
    pub fn revert_to_snapshot(&mut self) {
        self.replace_data();
        self.start_again();
    }

    /// Takes a logical backup.
    pub fn dump(&self) {
        run(self
            .client("pg_dump")
            .args(["--format=custom", "--no-sync", "--dbname=postgres", "-f"])
            .arg(self.folder.path().join("dump")));
    }

    /// Writes the database to `file` as SQL.
    pub fn dump_to(&self, file: &std::path::Path) {
        let mut command = self.client("pg_dump");
        command.args(["--no-owner", "--dbname=postgres"]);
        run(command.stdout(std::fs::File::create(file).unwrap()));
    }

    /// Starts `pg_dump`, which writes to a pipe. It keeps its locks until its output has been read.
    pub fn start_dump(&self) -> std::process::Child {
        let mut command = self.client("pg_dump");
        command.arg("--dbname=postgres").stdout(Stdio::piped());
        command.spawn().unwrap()
    }

    /// Loads a file that [`Server::dump_to`] wrote.
    pub fn load_from(&self, file: &std::path::Path) {
        let mut command = self.client("psql");
        command.args([
            "-Xq1",
            "--set=ON_ERROR_STOP=1",
            "--dbname=postgres",
            "--file=-",
        ]);
        run(command
            .stdin(std::fs::File::open(file).unwrap())
            .stdout(Stdio::null()));
    }

    /// Restores the logical backup in place. Open connections survive.
    pub fn restore_dump(&self) {
        let mut command = self.client("pg_restore");
        command
            .args(["--clean", "--single-transaction", "--dbname=postgres"])
            .arg(self.folder.path().join("dump"));
        // Retry, because the restore can be aborted by a deadlock with a running host.
        assert!((0..5).any(|_| command.status().unwrap().success()));
    }

    fn replace_data(&mut self) {
        self.crash();
        let data = data_dir(self.folder.path());
        std::fs::remove_dir_all(&data).unwrap();
        let backup = self.folder.path().join("backup");
        run(Command::new("cp").arg("-a").arg(backup).arg(data));
    }

    fn client(&self, program: &str) -> Command {
        let mut command = unprivileged_command(&self.bin_dir.join(program));
        command.args(["-U", LOGIN, "-h"]).arg(self.folder.path());
        if let Some(port) = self.port {
            command.arg(format!("--port={port}"));
        }
        command
    }
}
