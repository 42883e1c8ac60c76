//! The role of a process, and the table `[link]`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use link::Credentials;
use serde::Serialize;

use super::{Config, DEFAULT_DATA};

use crate::certificate::CertificateSource;

/// The default admin port without a data folder. It is fixed, because a stateless process has
/// nowhere to record a random port.
const STATELESS_ADMIN_PORT: u16 = 4442;

/// The components that a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// A front-end and a worker.
    All,
    /// Accepts connections from devices and routes them to workers.
    Front,
    /// Owns shards and stores their spaces.
    Worker,
}

impl Role {
    pub fn has_front(self) -> bool {
        self != Role::Worker
    }

    pub fn has_worker(self) -> bool {
        self != Role::Front
    }
}

table! {
    /// The connection between front-ends and workers. Unused with SQLite.
    #[derive(Eq)]
    LinkConfig in "link." {
        /// IP address and port on which a worker accepts front-ends. Across machines use, for
        /// example, 0.0.0.0:4443. Without a data folder, the default is a free port on all
        /// interfaces
        #[arg(value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = super::socket_address)]
        pub listen: SocketAddr,

        /// Host name or IP address, with an optional port, at which front-ends reach this worker
        /// [default: `link.listen`, or this machine's address on its default route if that is a
        /// wildcard]
        #[arg(value_name = "HOST[:PORT]")]
        advertise: Option<String>,

        /// PEM file with this process's link certificate, valid as client and server for the name
        /// link.holdfast.internal [default: derived from the host key]
        #[arg(value_name = "FILE")]
        pub(super) certificate_file: Option<String>,

        /// PEM file with the private key of `link.certificate-file` [default: none]
        #[arg(value_name = "FILE")]
        pub(super) key_file: Option<String>,

        /// PEM file with the authorities that issue link certificates [default: none]
        #[arg(value_name = "FILE")]
        pub(super) ca_file: Option<String>,
    }
}

/// Why the role or link settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterConfigError {
    /// SQLite serves one process only.
    #[error(
        "the roles `front` and `worker` and the `link` settings need Postgres: set `store.url` or `store.url-file`, or remove them to run a single process on SQLite"
    )]
    NeedsPostgres,
    /// The advertised address is malformed or a wildcard.
    #[error(
        "front-ends cannot connect to `link.advertise` = `{0}`: expected this worker's own host name or IP address with an optional port, not a wildcard or a URL"
    )]
    Advertise(String),
    /// There is no default for the advertised address.
    #[error(
        "`link.listen` is a wildcard and this machine's address is unknown ({0}): set `link.advertise`"
    )]
    NoRoute(std::io::Error),
    /// Only some of the certificate files are set.
    #[error("set all of `link.certificate-file`, `link.key-file` and `link.ca-file`, or none")]
    IncompleteCertificates,
    /// A certificate file is unreadable.
    #[error("cannot read {0}: {1}; check the `link` settings")]
    File(String, std::io::Error),
    /// The certificates are invalid.
    #[error(transparent)]
    Credentials(#[from] link::CredentialsError),
}

impl LinkConfig {
    /// The `host:port` to register for a worker that listens on `bound`.
    pub(crate) fn advertised(&self, bound: SocketAddr) -> Result<String, ClusterConfigError> {
        if let Some(advertise) = &self.advertise {
            return with_port(advertise, bound.port())
                .ok_or_else(|| ClusterConfigError::Advertise(advertise.clone()));
        }
        let ip = match bound.ip() {
            ip if ip.is_unspecified() => {
                default_route_ip(ip).map_err(ClusterConfigError::NoRoute)?
            }
            ip => ip,
        };
        Ok(SocketAddr::new(ip, bound.port()).to_string())
    }

    /// The files of the operator's own link certificate, if they are set.
    pub fn certificate_source(&self) -> Option<CertificateSource> {
        Some(CertificateSource::Files {
            chain: self.certificate_file.as_ref()?.into(),
            key: self.key_file.as_ref()?.into(),
        })
    }

    /// The credentials in the certificate files, if those are set.
    pub(crate) fn credentials(&self) -> Result<Option<Credentials>, ClusterConfigError> {
        let files = match (&self.ca_file, &self.certificate_file, &self.key_file) {
            (Some(ca), Some(certificate), Some(key)) => [ca, certificate, key],
            (None, None, None) => return Ok(None),
            _ => return Err(ClusterConfigError::IncompleteCertificates),
        };
        let [ca, certificate, key] = files.map(|file| {
            std::fs::read(file).map_err(|error| ClusterConfigError::File(file.clone(), error))
        });
        Ok(Some(Credentials::from_pem(&ca?, &certificate?, &key?)?))
    }
}

/// Normalizes `HOST[:PORT]`. `None` if it is malformed or a wildcard.
fn with_port(text: &str, default_port: u16) -> Option<String> {
    let parse_ip = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let (host, port) = match text.rsplit_once(':').filter(|_| parse_ip(text).is_none()) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)?),
        None => (text, default_port),
    };
    if let Some(ip) = parse_ip(host) {
        return (!ip.is_unspecified()).then(|| SocketAddr::new(ip, port).to_string());
    }
    let is_name = host
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || "-._".contains(character));
    (is_name && !host.is_empty()).then(|| format!("{host}:{port}"))
}

/// Connecting a UDP socket selects a source address without sending a packet.
fn default_route_ip(wildcard: IpAddr) -> std::io::Result<IpAddr> {
    let documentation_address: IpAddr = match wildcard {
        IpAddr::V4(_) => Ipv4Addr::new(198, 51, 100, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    let socket = UdpSocket::bind((wildcard, 0))?;
    socket.connect((documentation_address, 9))?;
    Ok(socket.local_addr()?.ip())
}

impl Config {
    /// Whether all state is elsewhere, so that the data folder is neither read nor created.
    pub fn is_stateless(&self) -> bool {
        self.uses_postgres()
            && self.bucket.url.is_some()
            && self.host_key.is_some()
            && self.data == Path::new(DEFAULT_DATA)
    }

    /// Whether this process accepts front-ends of other processes.
    pub fn has_link_port(&self) -> bool {
        self.uses_postgres() && self.role.has_worker()
    }

    /// The worker's limits for all front-ends together. The memory budgets account for them.
    pub(crate) fn link_limits(&self) -> link::Limits {
        let memory = usize::try_from(self.limits.message_memory).unwrap_or(usize::MAX);
        link::Limits {
            connections: self.limits.sockets as usize,
            connections_per_address: self.limits.sockets_per_address as usize,
            inbound_bytes: memory,
            outbound_bytes: memory.saturating_mul(2),
        }
    }

    /// Checks the role and link settings before anything is opened.
    pub fn check_cluster(&self) -> Result<(), ClusterConfigError> {
        if !self.uses_postgres() && (self.role != Role::All || self.link != Config::default().link)
        {
            return Err(ClusterConfigError::NeedsPostgres);
        }
        if self.has_link_port() {
            self.link.advertised(self.link.listen)?;
        }
        self.link.credentials().map(drop)
    }

    pub(crate) fn apply_cluster_defaults(&mut self, is_unset: impl Fn(&str) -> bool) {
        if self.is_stateless() && is_unset("admin-listen") {
            self.admin_listen.set_port(STATELESS_ADMIN_PORT);
        }
        // Stateless processes usually run in separate containers, where loopback reaches no peer.
        if self.is_stateless() && is_unset("link.listen") {
            let wildcards = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
            if let Some(ip) = wildcards
                .into_iter()
                .find(|ip| default_route_ip(*ip).is_ok())
            {
                self.link.listen.set_ip(ip);
            }
        }
        if self.role == Role::Front && is_unset("store.connections") {
            self.store.connections = super::store::FRONT_CONNECTIONS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_address_gets_the_bound_port_and_is_never_a_wildcard() {
        for (text, expected) in [
            ("worker-0.holdfast", "worker-0.holdfast:7"),
            ("worker:80", "worker:80"),
            ("10.0.0.1", "10.0.0.1:7"),
            ("fd00::1:80", "[fd00::1:80]:7"),
            ("[fd00::1]", "[fd00::1]:7"),
            ("[fd00::1]:80", "[fd00::1]:80"),
        ] {
            assert_eq!(with_port(text, 7).as_deref(), Some(expected));
        }
        for text in [
            "0.0.0.0",
            "::",
            "[::]:80",
            ":80",
            "a:0",
            "https://a:80",
            "$(POD_IP)",
        ] {
            assert_eq!(with_port(text, 7), None, "{text}");
        }
    }
}
