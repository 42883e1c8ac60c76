//! The public types, and the procedures that need several of a client's [components].

mod client;
mod collection;
mod components;
mod exclusive_files;
mod founding;
mod handle;
mod import;
mod manual;
mod members;
pub(crate) mod membership;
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
