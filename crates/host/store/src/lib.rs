//! The host's database: spaces, versions, backup state, subscriptions and cluster coordination, on
//! SQLite or Postgres.
//!
//! Callers hold an `Arc<dyn `[`Store`]`>`, or one of the narrower traits that it combines. Each
//! method is a whole operation, normally one statement or one transaction. A method that takes a
//! [`Lease`] is fenced: it fails with [`StoreError::Fenced`] once another worker has taken over the
//! shard.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `model` | the data types of the API |
//! | `traits` | the operations, by subject |
//! | `sql` | their implementation, [`SqlStore`], shared by both databases |
//! | `postgres`, `sqlite` | connections, locks, leases, group commit and bulk reads |
//! | `control`, `quota`, `retention_clock` | services built on the traits |
//!
//! See `docs/design/store.md` for the schema and for how to add a table or an operation.

mod codec;
mod control;
mod error;
mod folder;
mod metrics;
mod middleware;
mod model;
pub mod postgres;
mod quota;
mod retention_clock;
mod sql;
mod sqlite;
mod traits;

pub use control::{Control, ControlError};
pub use error::{BatchError, StoreError, StoreResult};
pub use folder::{create_folder, sync_folder};
pub use metrics::{PoolMetrics, StoreMetrics};
pub use middleware::{Middleware, Next, Operation, OperationKind};
pub use model::*;
pub use postgres::PostgresReader;
pub use quota::{quota_usage, remaining_quota};
pub use retention_clock::{
    ClockProblem, ClockStatus, RetentionClock, are_references_known, check_clock,
};
pub use sql::SqlStore;
pub use sqlite::{
    DATABASE_FILE, LOCK_FILE, OpenError, SqliteReader, is_folder_locked, lock_folder,
};
pub use traits::*;
