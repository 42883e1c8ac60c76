//! [`Client`] and [`SpaceHandle`], and the components behind them.
//!
//! A client's clones and handles share one `Shared`, which has one replica for each open space. Each
//! component borrows it for one subject, such as invites.
//!
//! Locks are taken in this order. Only the first two are held while a task waits.
//!
//! 1. The account's lock, for calls that change subscriptions or sync the registry.
//! 2. A space's `Claim`, because a host accepts one connection per device and space.
//! 3. The background task's driver.
//! 4. The replica of a user's space, then the registry, then a carry space.

#[cfg(test)]
mod access_model;
mod account_sync;
mod addresses;
mod background;
mod client;
mod collection;
mod download;
mod error;
mod events;
mod exclusive_files;
mod founding;
mod gaps;
mod handle;
mod host_notices;
mod invites;
mod joining;
mod leaving;
mod manual;
mod members;
mod mirror_check;
mod notice;
mod open_spaces;
mod reduction;
mod registry;
mod restore;
mod session;
mod shared;
mod subscribers;
mod subscription;
mod succession;
mod sync;
mod transfers;
mod unsubscribe;
pub(crate) mod verification;
mod watchers;

pub use crate::storage::local_store::Gap;
pub use background::SyncState;
pub use client::Client;
pub use collection::{
    Change, Changes, Collection, Cursor, Item, Link, LostEdit, Page, Query, Unfit, UnfitReason,
};
pub use error::{ClientError, Subscriber};
pub use events::{ChangedKeys, Event};
pub use exclusive_files::{ExclusiveFiles, is_guest_at};
pub use founding::ConstitutionDraft;
pub use handle::SpaceHandle;
pub use host_notices::{HostNotice, Warning};
pub use invites::{Closing, CreatedInvite, DEFAULT_LINK_LIFETIME};
pub use joining::resolve_invite;
pub use manual::Manual;
pub use members::Members;
pub use mirror_check::IncompleteMirror;
pub use notice::Notice;
pub use reduction::{Obstacle, ReduceOptions, Reduced};
pub use restore::{Backup, RestoreReport, RestoredSpace};
pub use session::{Disconnection, Session, SessionEvent};
pub use subscribers::Events;
pub use subscription::{HostInfo, Hosts};
pub use succession::{Admission, Succession, Successor};
pub use sync::{SyncOutcome, SyncStats};
pub use transfers::nodes_to_dial;
pub use unsubscribe::{Addresses, Unsubscribe, Unsubscribed};

use std::time::Duration;

use minca_record::url::NodeUrl;

type Result<T, E = ClientError> = std::result::Result<T, E>;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Parses a node URL entered by the user.
///
/// # Errors
/// [`ClientError::InvalidNodeUrl`].
pub fn parse_node_url(text: &str) -> Result<NodeUrl> {
    NodeUrl::parse_user_input(text).map_err(|source| ClientError::InvalidNodeUrl {
        url: text.to_owned(),
        source,
    })
}
