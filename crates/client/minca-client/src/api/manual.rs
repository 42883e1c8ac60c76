//! [`Manual`], the single steps of a client, for a program that owns a replica and drives its
//! connection.

use std::collections::HashSet;
use std::future::poll_fn;

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use minca_record::version::Version;

use super::client::Client;
use super::succession::Succession;
use crate::api::components::Components;
use crate::folder::entry::SpaceEntry;
use crate::network::connection::{Connection, ConnectionError};
use crate::replica::Replica;
use crate::reports::{Result, SyncOutcome};
use crate::sync::sessions::{DuringRestore, Session, SessionEvent};
use crate::sync::space::maintain;

/// The single steps of a client, from [`Client::manual`](crate::Client::manual).
#[derive(Clone, Copy, Debug)]
pub struct Manual<'a> {
    parts: &'a Components,
}

impl Client {
    /// Returns the calls for [advanced use](crate::advanced).
    pub fn manual(&self) -> Manual<'_> {
        Manual {
            parts: self.parts(),
        }
    }
}

impl Session {
    /// Connects or handles a message, whichever is due. The session makes progress only during this
    /// call, which is cancel-safe. Without hosts, it never returns.
    ///
    /// # Errors
    /// [`ClientError`](crate::ClientError) for a local failure, after which the replica must be
    /// opened again.
    pub async fn next(&mut self, client: &Client, replica: &mut Replica) -> Result<SessionEvent> {
        poll_fn(|context| {
            client
                .parts()
                .transfers
                .poll_session(context, self, replica)
        })
        .await
    }
}

impl<'a> Manual<'a> {
    /// Opens a space for the caller alone. Until the replica is dropped, the client's calls on that
    /// space fail.
    ///
    /// # Errors
    /// [`FolderError::SpaceInUse`](crate::error::FolderError::SpaceInUse) if the space has a
    /// handle, a replica or a background connection, or another error if it is unknown or cannot be
    /// read.
    pub fn replica(self, space: ContentId) -> Result<Replica> {
        self.parts.spaces.open_exclusively(space)
    }

    /// Adds a space, such as the result of [`resolve_invite`](crate::advanced::resolve_invite),
    /// without using the network. If the device has the space, its keys, hosts and invite secret
    /// are merged. A new address for a known host is left out, with a notice. Returns whether the
    /// space is new.
    ///
    /// # Errors
    /// [`ClientError::AccountSpace`](crate::ClientError::AccountSpace), or a local failure.
    pub fn add_space(self, entry: SpaceEntry) -> Result<bool> {
        self.parts.joining.add_space(entry)
    }

    /// Like [`SpaceHandle::sync`](crate::SpaceHandle::sync), and also with `new_nodes`. Those are
    /// remembered once they have been reached, and must not have the key of a host that the space
    /// reaches at another address.
    ///
    /// # Errors
    /// An invalid URL, or the errors of [`SpaceHandle::sync`](crate::SpaceHandle::sync).
    pub async fn sync(self, space: ContentId, new_nodes: &[String]) -> Result<Vec<SyncOutcome>> {
        Box::pin(self.parts.syncer.sync(space, new_nodes)).await
    }

    /// Like [`sync`](Manual::sync), but a host that is restoring the space has the outcome
    /// [`HostRestoring`](crate::ClientError::HostRestoring) as soon as it has this device's writes.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::sync`](crate::SpaceHandle::sync).
    pub async fn sync_without_awaiting_restore(self, space: ContentId) -> Result<Vec<SyncOutcome>> {
        Box::pin(
            self.parts
                .syncer
                .sync_one(space, &[], DuringRestore::Proceed),
        )
        .await
    }

    /// Like [`Client::sync`], but leaves out a space that the caller syncs in another way.
    ///
    /// # Errors
    /// The errors of [`Client::sync`].
    pub async fn sync_except(self, space: ContentId) -> Result<Vec<SyncOutcome>> {
        Box::pin(self.parts.syncer.sync_except(space)).await
    }

    /// Declares that the caller knows which files it needs. A sync then does not look for files
    /// that this device lacks, and does not wait for the host to store the `unawaited` ones. It
    /// still serves them.
    pub fn manage_files(self, unawaited: HashSet<FileId>) {
        self.parts.single.manage_files(unawaited);
    }

    /// Connects to a node. If the space's entry lists it without a pin, its DID is pinned (trust on
    /// first use).
    ///
    /// # Errors
    /// An invalid URL, a failed or refused connection, or a local failure.
    pub async fn connect(self, node: &str, replica: &mut Replica) -> Result<Connection> {
        let mut session = Session::new(vec![node.to_owned()]);
        loop {
            let event = poll_fn(|context| {
                self.parts
                    .transfers
                    .poll_session(context, &mut session, replica)
            });
            if let SessionEvent::Disconnected(lost) = event.await? {
                return Err(lost.error);
            }
            if let Some(connection) = session.take_connection() {
                return Ok(connection);
            }
        }
    }

    /// Makes the writes that a replica's new versions call for, and returns them. Call this
    /// whenever the replica has become level with a host.
    ///
    /// # Errors
    /// A local failure. Refused writes become notices.
    pub fn maintain(self, replica: &mut Replica) -> Result<Vec<Version>> {
        maintain(&self.parts.spaces, replica)
    }

    /// Serves `files` until the host has them.
    ///
    /// # Errors
    /// [`ConnectionError::TimedOut`] if the host has no room or requests nothing for the timeout,
    /// or another error of the connection.
    pub async fn upload_files(
        self,
        connection: &mut Connection,
        replica: &mut Replica,
        files: &[FileRef],
    ) -> Result<(), ConnectionError> {
        self.parts
            .transfers
            .upload_files(connection, replica, files)
            .await
    }

    /// Switches to a new device key if a copy of this device, such as a restored backup, may have
    /// signed with the current one. The switch ends the replica's connection.
    ///
    /// # Errors
    /// A local failure.
    pub fn replace_reused_key(self, replica: &mut Replica) -> Result<()> {
        self.parts.spaces.replace_reused_key(replica)
    }

    /// Switches to a new device key, for example because the current one was revoked. The switch
    /// ends the replica's connection.
    ///
    /// # Errors
    /// A local failure.
    pub fn replace_device_key(self, replica: &mut Replica) -> Result<()> {
        self.parts.spaces.replace_device_key(replica)
    }

    /// Returns the calls that replace a space by its successor.
    pub fn succession(self) -> Succession<'a> {
        Succession::new(self.parts)
    }
}
