//! Shard leases for commands and recovery, which write to the database without being a worker.

use anyhow::{Result, bail};
use store::{AcquireOutcome, Holder, Lease, Shard};

use super::database::Database;
use crate::config::Config;
use crate::random::random;

/// Refuses a command that needs the shards' leases while workers run.
pub async fn ensure_no_workers(database: &Database) -> Result<()> {
    if database.has_workers().await? {
        bail!(
            "workers are running on this database, so nothing was changed: stop them and retry. \
             A killed worker counts as running until `lease-ttl` has passed"
        );
    }
    Ok(())
}

/// Acquires a shard's lease. Fails if a running process keeps renewing it.
pub async fn acquire_lease(config: &Config, database: &Database, shard: Shard) -> Result<Lease> {
    let holder = Holder(random()?);
    let ttl = config.lease_ttl;
    // A killed process's lease expires before the second attempt. A running process renews it.
    for _ in 0..2 {
        let outcome = database.store().acquire_lease(shard, holder, ttl).await?;
        match outcome {
            AcquireOutcome::Acquired(lease) => return Ok(lease),
            AcquireOutcome::HeldByOther { expires_in } => tokio::time::sleep(expires_in).await,
        }
    }
    bail!("another process holds the lease of the shard; stop it and retry")
}
