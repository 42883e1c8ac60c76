//! A Minca client library.
//!
#![doc = include_str!("../README.md")]
//!
//! # Where to start
//!
//! | Task | Call |
//! | --- | --- |
//! | Create or open an account | [`Member::open_or_create`] |
//! | Keep several accounts, or choose the folders | [`DataFolder::create`], [`MemberFolder::open`], then [`Member::new`] |
//! | Create and list spaces | [`Member::found`], [`Member::spaces`] |
//! | Read records | [`Member::replica`], then [`Replica::records`] |
//! | Write records | [`Replica::create`], [`Replica::edit`], [`Replica::delete`], with a body from [`json`] |
//! | Use a host | [`HostInfo::fetch`], [`Member::subscribe`], [`Member::unsubscribe`] |
//! | Sync once | [`Member::sync`], [`Member::sync_all`] |
//! | Stay in sync, and see changes as they arrive | [`Member::watch`] |
//! | Attach and download [`files`] | [`Watch::write_file`], [`Watch::download_file`], or [`Replica::write_file`], [`Member::download_file`] |
//! | Share a space | [`Member::invite_link`], [`Member::join`], [`Member::close_invite`] |
//! | Show members and their names | [`Replica::readers`], [`Replica::set_profile`], [`Replica::profiles`], [`Record::author`] |
//! | End a membership | [`Member::leave`], [`Replica::remove_member`] |
//! | Define roles and collections | [`Replica::write`], with a change from [`access`] |
//! | Restore an account on a new device | [`Account::recovery_code`], [`Account::from_recovery_code`], [`Member::recover`] |
//!
//! While a [`Watch`] runs, [`Watch::read`] and [`Watch::write`] lend a [`Replica`], and [`Watch::pause`] lends the [`Member`].
//!
//! The library's API is what this documentation shows. The source has further public items for
//! Holdfast's own programs. They are hidden, and may change in any release.

#![warn(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc
)]

// The implementation. Each module depends only on those above it:
//
//   identity  Accounts, devices and random bytes
//   space     A space's constitution and keys, body encryption and version signing
//   storage   Versions, files and the sealed registry on disk
//   sync      The sync state machine and its gatekeeper
//   replica   Reading and writing records, access changes and key management
//   folder    The data folder with an account and its spaces, and the device's state
//   client    The WebSocket connection between a replica and a host
//   hosts     Subscriptions to hosts
//   api       `Member`: subscribing, syncing, inviting, joining, leaving and recovery
//
// The documentation lints skip hidden modules, so the modules stay visible to clippy.
#[cfg_attr(not(clippy), doc(hidden))]
pub mod api;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod client;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod folder;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod hosts;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod identity;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod replica;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod space;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod storage;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod sync;

#[doc(inline)]
pub use {
    api::{
        Client, ClientError, Closing, CreatedInvite, DEFAULT_LINK_LIFETIME, Event, Events,
        HostInfo, Hosts, Members, Notice, Removal, Removed, SpaceHandle, SyncOutcome, SyncState,
        SyncStats,
    },
    clock::UnixTime,
    folder::{AccountSummary, DataFolder, MemberFolder},
    identity::Account,
    identity::randomness::{Randomness, SystemRandomness},
    minca_record::{content_id::ContentId, did::Did, json, version::Version},
    replica::{MaintenanceEvent, Profile, Record, Replica, Write, access, cutoff},
    space::{OpenedBody, Space, Visibility},
};

/// The causes of a [`ClientError`], and the errors of the other types.
pub mod error {
    #[doc(inline)]
    pub use crate::{
        client::mailbox::MailboxError,
        client::{ConnectError, ConnectionError, DialError},
        folder::FolderError,
        hosts::api::CallError,
        identity::RecoveryCodeError,
        identity::randomness::RandomnessError,
        replica::WriteError,
        space::SpaceError,
        storage::StorageError,
        storage::local_store::JournalError,
        sync::{SyncStatus, TransferError},
    };
}

/// Files that are attached to records. See [`Replica::write_file`] and [`Replica::read_file`].
///
/// A sync uploads files, but downloads only records. [`Replica::absent_files`] lists the files that this device
/// lacks, and [`Member::download_file`] or [`Watch::download_file`] downloads one.
///
/// ```no_run
/// use std::error::Error;
/// use std::fs::File;
///
/// use minca_client::files::content_length;
/// use minca_client::{ContentId, Member, Record, Watch};
///
/// fn attach(watch: &mut Watch, space: ContentId) -> Result<(), Box<dyn Error>> {
///     watch.write_file(space, "app.photo", "cat.jpg", &mut File::open("cat.jpg")?)?;
///     Ok(())
/// }
///
/// async fn download_all(member: &mut Member, space: ContentId) -> Result<(), Box<dyn Error>> {
///     let absent = member.replica(space)?.absent_files();
///     for file in absent {
///         member.download_file(space, file).await?;
///     }
///     Ok(())
/// }
///
/// async fn save(watch: &mut Watch, space: ContentId, photo: &Record) -> Result<(), Box<dyn Error>> {
///     for file in watch.read(space, |replica| replica.attached_files(&photo.id))? {
///         watch.download_file(space, file.reference).await?;
///         let mut out = File::create(format!("{}.jpg", file.reference.id))?;
///         watch.read_file(space, &file, &(0..content_length(file.reference.size)), &mut out)?;
///     }
///     Ok(())
/// }
/// ```
pub mod files {
    #[doc(inline)]
    pub use {
        crate::replica::WriteFileError,
        crate::storage::files::{FileError, OpenError, SealedFile, content_length},
        minca_record::files::FileRef,
    };
}

/// An account's subscriptions to hosts. See [`Member::hosts`] and [`Member::unsubscribe`].
pub mod subscription {
    #[doc(inline)]
    pub use {
        crate::api::{Addresses, HostNotice, Subscriber, Unsubscribe, Unsubscribed, Warning},
        crate::hosts::registry::RegisteredHost,
        minca_hosting::status::Status,
    };
}
