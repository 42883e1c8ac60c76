//! A cluster with two front-ends and the default lease, whose spaces are inserted with SQL.

use std::io::Write;
use std::net::SocketAddr;

use minca_record::hex;
use testkit::cluster::{Cluster, NodeId, Role};

use crate::Run;
use crate::host::{self, Backend};
use crate::tenant::Tenant;

/// Replaces the short lease of the tests' clusters.
pub(crate) const DEFAULT_LEASE: &str = "--lease-ttl=15s";

/// Hosts the spaces that a file lists, as if they had been added and backed up. The admin API would
/// take longer than the measurement. The number of shards is a power of two.
const HOST_SPACES: &str = "INSERT INTO spaces (id, shard, read_key, is_hosted, revision)
        SELECT decode(id, 'hex'), get_byte(decode(id, 'hex'), 7) % shards, read_key, true, 1 FROM listed, deployment;
    INSERT INTO constitutions
        SELECT space, decode(l.constitution, 'hex') FROM listed l JOIN spaces s ON s.id = decode(l.id, 'hex');
    UPDATE spaces SET backup_revision = revision";

pub(crate) struct Deployment {
    pub(crate) cluster: Cluster,
    pub(crate) fronts: [NodeId; 2],
    pub(crate) workers: Vec<NodeId>,
}

impl Deployment {
    /// Creates a cluster that hosts the spaces of `tenants`, without starting its nodes.
    pub(crate) fn new(run: Run, workers: usize, tenants: &[Tenant]) -> Deployment {
        let mut cluster = new_cluster(run);
        host_spaces(&mut cluster, &tenants.iter().map(row).collect::<String>());
        Deployment {
            fronts: [Role::Front; 2].map(|role| cluster.define(role)),
            workers: (0..workers).map(|_| cluster.define(Role::Worker)).collect(),
            cluster,
        }
    }

    /// Starts all nodes, and waits until the workers own even shares of the shards.
    pub(crate) async fn start(&mut self) {
        self.cluster.start_all(&self.workers).await;
        self.cluster.start_all(&self.fronts).await;
        self.cluster.until_balanced().await;
    }

    /// The addresses that devices dial.
    pub(crate) fn addresses(&self) -> [SocketAddr; 2] {
        self.fronts.map(|front| self.cluster[front].address())
    }
}

/// A cluster without nodes, which has the default lease instead of the tests' short one.
pub(crate) fn new_cluster(run: Run) -> Cluster {
    assert!(run.backend == Backend::Postgres, "a cluster needs Postgres");
    Cluster::direct(host::binary(), &[DEFAULT_LEASE])
}

/// A tenant's line in the argument of [`host_spaces`].
pub(crate) fn row(tenant: &Tenant) -> String {
    let space = &tenant.space;
    let mut constitution = space.constitution_json().into_object().unwrap();
    constitution.remove("id");
    let id = hex::encode(space.id().digest());
    let read_key = match space.read_key() {
        Some(key) => key.did().to_string(),
        // NULL in the text format of `COPY`.
        None => r"\N".to_owned(),
    };
    format!(
        "{id}\t{read_key}\t{}\n",
        hex::encode(&constitution.canonical())
    )
}

/// Hosts one empty space per [`row`].
pub(crate) fn host_spaces(cluster: &mut Cluster, rows: &str) {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(rows.as_bytes()).unwrap();
    for sql in [
        "CREATE UNLOGGED TABLE listed (id text, read_key text, constitution text)",
        &format!("\\copy listed FROM '{}'", file.path().display()),
        HOST_SPACES,
        "DROP TABLE listed",
        "VACUUM ANALYZE",
    ] {
        host::query(cluster.postgres(), sql);
    }
}
