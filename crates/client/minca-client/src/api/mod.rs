//! The public types. Each passes its calls to the [components](crate::components) below it.

mod client;
mod collection;
mod exclusive_files;
mod founding;
mod handle;
mod manual;
mod members;
mod restore;
mod subscription;
mod succession;
mod unsubscribe;
pub(crate) mod verification;

pub use client::Client;
pub use collection::{Change, Changes, Collection, Cursor, Item, Link, LostEdit, Page, Query};
pub use exclusive_files::{ExclusiveFiles, is_guest_at};
pub use founding::ConstitutionDraft;
pub use handle::SpaceHandle;
pub use manual::Manual;
pub use members::Members;
pub use restore::{Backup, RestoreReport, RestoredSpace, SkipReason};
pub use subscription::{HostInfo, Hosts};
pub use succession::{Admission, Succession, Successor};
pub use unsubscribe::{Addresses, Unsubscribe, Unsubscribed};
