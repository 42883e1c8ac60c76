//! A Minca client library.
//!
#![doc = include_str!("../README.md")]
//!
//! # Where to start
//!
//! | Task | Call |
//! | --- | --- |
//! | Create or open an account | [`Client::open_or_create`] |
//! | Keep several accounts, or choose the folders | [`DataFolder::create`], [`MemberFolder::open`], then [`Client::new`] |
//! | Create, list and open spaces | [`Client::found`], [`Client::spaces`], [`Client::space`] |
//! | Read records as a serde type | [`SpaceHandle::collection`], then [`Collection::get`], [`Collection::query`], [`Collection::changes`] |
//! | Write records | [`Collection::create`], [`Collection::update`], [`Collection::put`], [`Collection::delete`] |
//! | Import many records | [`SpaceHandle::create_all`] |
//! | Derive a key from a name | [`Collection::own_key`], [`Collection::shared_key`] |
//! | Link records | [`Collection::create_with_links`], [`Collection::update_links`], [`Item::link`] |
//! | Resolve conflicts, and show earlier versions | [`Collection::lost_edits`], [`Collection::history`] |
//! | Bring back deleted records from an earlier copy | [`Client::import_lost_edits`] |
//! | Read and write untyped [`json`] | [`SpaceHandle::record`], [`SpaceHandle::create`], [`SpaceHandle::edit`], [`to_body`] |
//! | Use a host | [`HostInfo::fetch`], [`Hosts::subscribe`], [`Hosts::unsubscribe`] |
//! | Sync once | [`SpaceHandle::until_synced`], [`Client::sync`] |
//! | Stay in sync, and see changes as they arrive | [`Client::start_syncing`], [`Client::events`] |
//! | Show the connection's state, and reconnect | [`SpaceHandle::sync_state`], [`Client::reconnect`] |
//! | Attach and download [`files`] | [`Collection::create_with_file`], [`SpaceHandle::add_file`], [`SpaceHandle::load_file`] |
//! | Share a space | [`Members::invite_link`], [`Client::join`], [`Members::close_invite`] |
//! | Show members, their names and open invites | [`Members::list`], [`Members::open_invites`], [`Members::set_profile`], [`Members::profiles`], [`Record::author`] |
//! | End a membership | [`SpaceHandle::leave`], [`Members::remove`], [`Members::step_down`] |
//! | Revoke a lost device's key | [`Members::revoke_key`] |
//! | Manage roles | [`Members::roles`], [`Members::define_role`], [`Members::assign`], [`Members::unassign`] |
//! | Ask whether this account may do something | [`SpaceHandle::may`] |
//! | Found a space with several founders or other roles | [`Client::found_with`] |
//! | Give a collection a schema and rules | [`SpaceHandle::define_collection`] |
//! | Act on an error or a notice | [`ClientError::kind`], [`Notice::kind`] |
//! | Test an app without a host or a disk | [`Client::in_memory`] |
//! | Restore an account on a new device | [`Account::recovery_code`], [`Account::from_recovery_code`], [`Hosts::recover`], [`Client::restore`] |
//!
//! The library logs through `tracing`, and uses the proxy in `HTTPS_PROXY`, `HTTP_PROXY` or
//! `ALL_PROXY`. The module [`advanced`] has its lower layers.

#![warn(
    missing_docs,
    missing_debug_implementations,
    unnameable_types,
    unreachable_pub,
    clippy::missing_errors_doc
)]

// The implementation. Each group depends only on those above it, and `tests/lint/imports` checks
// this list:
//
//   model     Identities, a space's constitution and keys, and typed bodies
//   storage   The database and the file cache
//   replica   One space on this device: records, access changes, keys, mirrors and the protocol's
//             state machine
//   folder    The layout of the data folder and of the state directory
//   network   The WebSocket connection and the hosting API of one host
//   reports   Errors, notices and events
//   account   The account's open spaces, its registry and its hosts' addresses
//   sync      What to exchange with which host, and when
//   api       The public types, and the procedures behind them
//   advanced  Re-exports of the lower layers
mod account;
mod api;
mod folder;
mod model;
mod network;
mod replica;
mod reports;
mod storage;
mod sync;

#[cfg(test)]
mod tests;

pub mod advanced;

#[doc(inline)]
pub use {
    api::membership::{Closing, CreatedInvite, DEFAULT_LINK_LIFETIME},
    api::{Change, Changes, Collection, Cursor, Item, Link, LostEdit, Page, Query},
    api::{Client, ConstitutionDraft, HostInfo, Hosts, Members, SpaceHandle},
    clock::UnixTime,
    folder::{AccountSummary, DataFolder, MemberFolder},
    minca_record::{content_id::ContentId, did::Did, json, version::Version},
    model::identity::Account,
    model::identity::randomness::{Randomness, SystemRandomness},
    model::space::{OpenedBody, Space, Visibility},
    model::typed::{from_body, to_body},
    replica::{Action, Grant, Member, OpenInvite, Role},
    replica::{
        Edit, LossCause, MaintenanceEvent, Order, Profile, Record, RestoreRisk, Write, access,
    },
    reports::{ChangedKeys, Event, Events, Notice, NoticeKind},
    reports::{ClientError, ErrorKind, Obstacle, SyncOutcome, SyncStats, Unfit, UnfitReason},
    sync::driver::SyncState,
    sync::space::{KeptKey, ReduceOptions, Reduced},
};

/// The causes of a [`ClientError`], and the errors of the other types.
pub mod error {
    #[doc(inline)]
    pub use minca_record::definition::DefinitionError;

    #[doc(inline)]
    pub use crate::{
        folder::FolderError,
        model::identity::RecoveryCodeError,
        model::identity::randomness::RandomnessError,
        model::space::SpaceError,
        model::typed::EncodeError,
        network::connection::mailbox::MailboxError,
        network::connection::{ConnectError, ConnectionError, DialError},
        network::hosting::api::CallError,
        replica::protocol::{SyncStatus, TransferError},
        replica::{BodyError, SchemaViolation, WriteError},
        storage::StorageError,
        storage::local_store::DatabaseError,
    };
}

/// Files that are attached to records. See [`Collection::create_with_file`] and
/// [`SpaceHandle::read_file`].
///
/// A sync uploads files, but downloads only records unless the device has a mirror.
/// [`SpaceHandle::absent_files`] lists the files that this device
/// lacks, and [`SpaceHandle::download_file`] downloads one.
///
/// ```no_run
/// use std::error::Error;
/// use std::fs::File;
///
/// use minca_client::files::content_length;
/// use minca_client::{Record, SpaceHandle};
///
/// fn attach(album: &SpaceHandle) -> Result<(), Box<dyn Error>> {
///     album.write_file("app.photo", "cat.jpg", &mut File::open("cat.jpg")?)?;
///     Ok(())
/// }
///
/// async fn save(album: &SpaceHandle, photo: &Record) -> Result<(), Box<dyn Error>> {
///     for file in album.attached_files(photo)? {
///         album.download_file(file.reference).await?;
///         let mut out = File::create(format!("{}.jpg", file.reference.id))?;
///         album.read_file(&file, &(0..content_length(file.reference.size)), &mut out)?;
///     }
///     Ok(())
/// }
/// ```
pub mod files {
    #[doc(inline)]
    pub use {
        crate::storage::files::{FileError, OpenError, SealedFile, content_length},
        minca_record::files::FileRef,
    };
}

/// The state of an account's mirrors, and the versions that no copy has. See
/// [`MemberFolder::add_mirror`].
pub mod copies {
    #[doc(inline)]
    pub use {
        crate::folder::ListedMirror, crate::replica::mirrors::MirrorFailure,
        crate::reports::IncompleteMirror, crate::storage::local_store::Gap,
    };
}

/// Restoring an account or earlier records from a directory. See [`Client::restore`] and
/// [`Client::import_lost_edits`].
pub mod restore {
    #[doc(inline)]
    pub use crate::{
        api::{Backup, RestoreReport, RestoredSpace, SkipReason},
        replica::mirrors::{ImportReport, RestoreProblem},
    };
}

/// Checks of what hosts and mirrors store. See [`Client::plan_verification`].
pub mod verification {
    #[doc(inline)]
    pub use crate::api::verification::{Coverage, Loss, Place, Report, Verification};
}

/// An account's subscriptions to hosts. See [`Hosts`].
pub mod subscription {
    #[doc(inline)]
    pub use {
        crate::api::{Addresses, Unsubscribe, Unsubscribed},
        crate::network::hosting::registry::RegisteredHost,
        crate::reports::{HostNotice, Subscriber, Warning},
        minca_hosting::status::Status,
    };
}
