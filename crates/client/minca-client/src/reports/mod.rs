//! What the library tells an app: errors, notices and events, and the queues that deliver them.

mod error;
mod events;
mod host_notice;
mod incomplete_mirror;
mod kinds;
mod notice;
mod subscribers;
mod sync_outcome;
mod unfit;
mod watchers;

pub(crate) use error::Result;
pub use error::{ClientError, Obstacle, Subscriber, parse_node_url};
pub use events::{ChangedKeys, Event};
pub use host_notice::{HostNotice, Warning};
pub use incomplete_mirror::IncompleteMirror;
pub use kinds::{ErrorKind, NoticeKind};
pub use notice::Notice;
pub use subscribers::Events;
pub(crate) use subscribers::Subscribers;
pub(crate) use sync_outcome::require_synced;
pub use sync_outcome::{SyncOutcome, SyncStats};
pub use unfit::{Unfit, UnfitReason};
pub(crate) use watchers::{Unread, Watcher};
