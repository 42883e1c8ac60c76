//! A real PgBouncer in front of a test's server.

use std::net::TcpStream;
use std::path::Path;
use std::process::Child;

use super::{LOGIN, Server, free_port, unprivileged_command};

/// A running PgBouncer, killed when dropped.
pub struct PgBouncer {
    process: Child,
    port: u16,
}

impl PgBouncer {
    /// Starts PgBouncer with its defaults plus `settings`, which are lines such as
    /// `pool_mode = transaction`.
    pub fn start(server: &Server, settings: &str) -> PgBouncer {
        crate::services::require("pgbouncer");
        let port = free_port();
        let users = server.write_secret("users.txt", &format!("\"{LOGIN}\" \"s3cret\"\n"));
        let config = format!(
            "[databases]\npostgres = host={} port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_file = {}\n{settings}\n",
            server.directory().display(),
            server.port(),
            users.display(),
        );
        let config = server.write_secret("pgbouncer.ini", &config);
        // Debian installs it outside an ordinary user's PATH.
        let debian = Some(Path::new("/usr/sbin/pgbouncer")).filter(|path| path.exists());
        let process = unprivileged_command(debian.unwrap_or(Path::new("pgbouncer")))
            .arg(config)
            .spawn()
            .unwrap();
        let mut pooler = PgBouncer { process, port };
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            let exited = pooler.process.try_wait().unwrap();
            assert_eq!(exited, None, "pgbouncer did not start; is it installed?");
            crate::poll::sleep_briefly();
        }
        pooler
    }

    /// Changes the pool mode without a restart. The settings must name an administrator.
    pub fn set_mode(&self, server: &Server, mode: &str) {
        let console = format!("{}?dbname=pgbouncer", self.url());
        super::run(&mut server.psql(&console, &format!("SET pool_mode = '{mode}'")));
    }

    /// The URL of the server's database through the pooler, with the password `s3cret`.
    pub fn url(&self) -> String {
        format!("postgres://{LOGIN}:s3cret@127.0.0.1:{}/postgres", self.port)
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
