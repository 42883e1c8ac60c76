//! The ages that show whether Postgres's vacuum can do its work.

use std::time::Duration;

/// The ages of the oldest snapshot and of the oldest transaction id on a Postgres server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionAges {
    /// `None` if no other session or standby holds a snapshot.
    pub oldest_snapshot: Option<OldestSnapshot>,
    /// The transactions since the oldest id that vacuum has not frozen, in any of the server's
    /// databases. Postgres refuses writes at about 2.1 billion.
    pub oldest_id: u64,
}

/// The snapshot that keeps vacuum from removing old row versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldestSnapshot {
    /// A description of the session, standby, replication slot or prepared transaction that holds
    /// the snapshot.
    pub holder: String,
    /// The transactions that have begun to write since the snapshot was taken.
    pub transactions: u64,
    /// The longest time for which a transaction that holds a snapshot has been open. `None` for a
    /// standby or a slot, and for the sessions of other roles without `pg_read_all_stats`.
    pub duration: Option<Duration>,
}
