//! Runs MinIO, an S3 server with versioning, lifecycle rules and access policies.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use crate::port::{ReservedPort, reserve_port};
use crate::services;

/// The key id and the secret with full access.
pub const OWNER: (&str, &str) = ("owner", "owner-secret");

/// Kills the server once stdin closes, which also happens if the test process is killed.
const SUPERVISOR_SCRIPT: &str = r#"
minio server --address "$1" "$0/data" <&- >"$0/log" 2>&1 &
while read -r line; do :; done
kill -KILL $! && wait
"#;

/// A running server without buckets.
pub struct Minio {
    supervisor: Child,
    port: ReservedPort,
    folder: tempfile::TempDir,
}

impl Minio {
    /// Starts a server, and waits until it answers.
    ///
    /// # Panics
    /// If MinIO or its client `mc` is not installed, or the server does not start within a minute.
    pub fn start() -> Minio {
        services::require("minio");
        services::require("mc");
        let folder = tempfile::tempdir().unwrap();
        let port = reserve_port();
        let supervisor = Command::new("sh")
            .args(["-c", SUPERVISOR_SCRIPT])
            .arg(folder.path())
            .arg(port.address().to_string())
            .env("MINIO_ROOT_USER", OWNER.0)
            .env("MINIO_ROOT_PASSWORD", OWNER.1)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let server = Minio {
            supervisor,
            port,
            folder,
        };
        let ready = server.client("timeout 60 mc ready server");
        let log = std::fs::read_to_string(server.folder.path().join("log"));
        assert!(ready.status.success(), "MinIO did not start: {log:?}");
        server
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.port.address())
    }

    /// Adds a key that has only the access policy `policy`, which is JSON.
    pub fn add_key(&self, (id, secret): (&str, &str), policy: &str) {
        std::fs::write(self.folder.path().join("policy.json"), policy).unwrap();
        let output = self.client(&format!(
            "mc admin user add server {id} {secret} && mc admin policy create server {id} policy.json && \
             mc admin policy attach server {id} --user {id}"
        ));
        assert!(output.status.success(), "{output:?}");
    }

    pub fn address(&self) -> std::net::SocketAddr {
        self.port.address()
    }

    /// Flips a bit on the disk in the content of a small object, given as `BUCKET/KEY`.
    pub fn damage(&self, object: &str) {
        let file = self.folder.path().join("data").join(object).join("xl.meta");
        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(file, bytes).unwrap();
    }

    /// Runs a shell script, in which `mc` knows this server as `server`.
    pub fn client(&self, script: &str) -> Output {
        let folder: &Path = self.folder.path();
        let address = self.port.address();
        let url = format!("http://{}:{}@{address}", OWNER.0, OWNER.1);
        Command::new("sh")
            .args(["-c", script])
            .current_dir(folder)
            .env("HOME", folder)
            .env("MC_HOST_server", url)
            .output()
            .unwrap()
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        let _ = self.supervisor.wait();
    }
}
