//! HAProxy in front of a cluster's front-ends.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::NamedTempFile;
use tokio::net::TcpStream;

use crate::port::{ReservedPort, reserve_port};

/// A running proxy. Dropping it stops it.
pub struct LoadBalancer {
    port: ReservedPort,
    process: Child,
    _config: NamedTempFile,
}

impl LoadBalancer {
    /// Starts a proxy that sends each connection to the healthy front-end with the fewest.
    pub async fn start(fronts: &[SocketAddr]) -> LoadBalancer {
        crate::services::require("haproxy");
        let port = reserve_port();
        let mut text = format!(
            "global\n maxconn 500\n nbthread 1\nlisten fronts\n mode http\n bind {}\n \
             balance leastconn\n option forwardfor\n option redispatch\n timeout connect 2s\n \
             timeout client 2m\n timeout server 2m\n option httpchk GET /health\n \
             default-server inter 500ms fall 1 rise 1\n",
            port.address()
        );
        for (index, front) in fronts.iter().enumerate() {
            text += &format!(" server front-{index} {front} check\n");
        }
        let config = NamedTempFile::new().unwrap();
        std::fs::write(&config, text).unwrap();

        // Debian installs HAProxy outside an ordinary user's PATH.
        let debian = Some("/usr/sbin/haproxy").filter(|path| Path::new(path).exists());
        let process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--", debian.unwrap_or("haproxy")])
            .args(["-db", "-q", "-f"])
            .arg(config.path())
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let proxy = LoadBalancer {
            port,
            process,
            _config: config,
        };
        crate::eventually!(TcpStream::connect(proxy.address()).await.is_ok());
        proxy
    }

    /// The address that devices dial.
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }
}

impl Drop for LoadBalancer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
