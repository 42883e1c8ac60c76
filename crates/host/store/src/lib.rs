//! The host's database: spaces, versions, backup state, subscriptions and cluster coordination, on
//! SQLite or Postgres.
//!
//! Each method of [`Store`] is a whole operation, normally one statement or one transaction. Unless
//! noted, it fails only if the database does. A method that takes a [`Lease`] is fenced: it fails
//! with [`StoreError::Fenced`] once another worker has taken over the shard.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `model` | the data types of the API |
//! | `sql` | [`Store`] and its operations by subject, shared by both databases |
//! | `postgres`, `sqlite` | connections, locks, leases, group commit and bulk reads |
//! | `control`, `permit`, `quota`, `retention_clock` | services built on the operations |
//!
//! See `docs/design/store.md` for the schema and for how to add a table or an operation.

mod codec;
mod control;
mod error;
mod metrics;
mod middleware;
mod model;
mod packing;
mod permit;
pub mod postgres;
mod quota;
mod retention_clock;
mod sql;
mod sqlite;
mod version_codec;

pub use control::{Control, ControlError};
pub use error::{BatchError, StoreError, StoreFuture, StoreResult};
pub use metrics::{PoolMetrics, StoreMetrics};
pub use middleware::{ConcurrencyLimit, Middleware, Next, Operation, OperationKind};
pub use model::*;
pub use permit::{Deletion, DeletionPermit, Doubt, Permit, Purpose, are_references_known};
pub use quota::{limits_report, quota_usage, remaining_quota};
pub use retention_clock::{ClockProblem, ClockStatus, RetentionClock, check_clock};
pub use sql::Store;
pub use sql::operations::hosting::recipients::RecipientClaim;
pub use sql::operations::spaces::export::{ExportError, SpaceExport};
pub use sqlite::{
    DATABASE_FILE, LOCK_FILE, LongTransaction, OpenError, find_long_transaction,
    has_sqlite_database, is_folder_locked, is_sqlite_intact, lock_folder,
};
