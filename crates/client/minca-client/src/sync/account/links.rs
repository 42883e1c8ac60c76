//! Ends the account's short links when they expire, and keeps the others in their mailboxes
//! (03 §13.2).

use std::sync::Arc;
use std::time::Duration;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_SAFE_INTEGER, Text};
use minca_record::url::RelayUrl;

use crate::account::{AddressBook, Spaces, nodes_to_dial};
use crate::folder::entry::SpaceEntry;
use crate::network::connection::mailbox;
use crate::network::hosting::links::{self, LinkRecord};
use crate::replica::reduction::Reduction;
use crate::replica::{Replica, WriteError};
use crate::reports::{ClientError, Notice, Result};
use crate::sync::sessions::{PassAge, Transfers};
use crate::sync::space::{ReduceOptions, Reducer};

/// For this long after a link's expiry, its closing waits until every host and mirror can be read.
const CLOSING_PATIENCE_MS: u64 = 7 * 24 * 3600 * 1000;

/// The links that the account's registry lists.
#[derive(Clone)]
pub(crate) struct Links {
    transfers: Arc<Transfers>,
    addresses: AddressBook,
    spaces: Arc<Spaces>,
}

impl Links {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        addresses: AddressBook,
        transfers: Arc<Transfers>,
    ) -> Links {
        Links {
            transfers,
            addresses,
            spaces,
        }
    }

    pub(crate) fn list(&self, space: ContentId) -> Result<Vec<LinkRecord>> {
        self.spaces
            .read_registry(|registry| links::list(registry, space))
    }

    pub(crate) fn delete(&self, link: &LinkRecord) -> Result<()> {
        self.spaces
            .open_registry()?
            .write(|registry| link.delete(registry, UnixTime::now()))
    }

    /// Ends the space's links that have expired or have a replaced key, and renews the others.
    /// Returns the number of the space's new versions.
    pub(super) async fn update(&self, entry: &SpaceEntry) -> Result<usize> {
        let mut due = self.list(entry.space.id())?;
        if due.is_empty() {
            return Ok(0);
        }
        let replica = self.spaces.open(entry)?;
        // A link that expires during the download can still admit a join that the download misses.
        let now = UnixTime::now();
        replica.read(|replica| due.retain(|link| link.has_ended(replica, now)))?;
        let written = if due.is_empty() {
            0
        } else {
            Box::pin(self.end(entry, due, now)).await?
        };
        // A host of the account serves the links itself.
        if self.addresses.active_hosts()?.is_empty() {
            let relays = replica.read(|replica| relays(entry, replica))?;
            for link in self.list(entry.space.id())? {
                Box::pin(renew(&link, &relays)).await;
            }
        }
        Ok(written)
    }

    /// Closes the invites of `due`, unless that could undo a join, and deletes those links'
    /// records.
    async fn end(
        &self,
        entry: &SpaceEntry,
        mut due: Vec<LinkRecord>,
        now: UnixTime,
    ) -> Result<usize> {
        let replica = self.spaces.claim(entry).await?;
        let options = ReduceOptions::default();
        let read = Reducer::read(
            &self.spaces,
            &self.transfers,
            &replica,
            options,
            PassAge::Established,
        );
        let mut reducer = Box::pin(read).await?;

        let unread = std::mem::take(reducer.obstacles());
        let is_overdue = |link: &LinkRecord| {
            link.until.is_some_and(|until| {
                until.saturating_add(CLOSING_PATIENCE_MS) <= now.milliseconds()
            })
        };
        if !unread.is_empty() {
            let count = due.len();
            let has_read_a_place = reducer.has_read_a_place()?;
            due.retain(|link| link.invite.is_none() || (has_read_a_place && is_overdue(link)));
            if due.len() < count {
                self.spaces.notify(Notice::LinkStillOpen(unread));
            }
        }

        for link in due {
            match link
                .invite
                .as_ref()
                .map(|key| close_invite(&mut reducer, key))
            {
                None | Some(Ok(_)) => {}
                // The invite has not reached this device yet.
                Some(Err(ClientError::UnknownInvite)) => continue,
                Some(Err(ClientError::Obstructed(obstacles))) => {
                    self.spaces.notify(Notice::LinkStillOpen(obstacles));
                    continue;
                }
                // The account has lost the permission, which a join also needs (03 §4.5).
                Some(Err(ClientError::Write(
                    WriteError::ChangeNotGranted { .. } | WriteError::ChangeRefused(_),
                ))) => {}
                Some(Err(error)) => return Err(error),
            }

            self.delete(&link)?;
            self.spaces.notify(Notice::LinkEnded);
        }

        let reduced = Box::pin(reducer.upload()).await?;
        let failures = reduced.unconfirmed_by.into_iter();
        self.spaces
            .notify_all(failures.map(|(_, cause)| Notice::Failed(cause)));
        Ok(reduced.written.len())
    }
}

/// Stores a link again where a mailbox has lost it. After a failure, the next sync tries again.
async fn renew(link: &LinkRecord, relays: &[RelayUrl]) {
    let until = link.until.unwrap_or(MAX_SAFE_INTEGER);
    let ttl = Duration::from_millis(until.saturating_sub(UnixTime::now().milliseconds()));
    let topic = link.topic();
    let blob = &link.sealed.blob;
    for relay in relays {
        let stored = mailbox::fetch(relay, &topic).await;
        if !ttl.is_zero() && stored.is_ok_and(|blobs| !blobs.contains(blob)) {
            let _ = mailbox::store(relay, &topic, blob, ttl).await;
        }
    }
}

/// Closes an invite. Returns `false` if it is already closed, in which case `reducer` uploads the
/// earlier closing.
pub(crate) fn close_invite(reducer: &mut Reducer<'_>, key: &str) -> Result<bool> {
    let state = reducer
        .replica()
        .read(|replica| replica.gatekeeper().history().current())?;
    let Some(invite) = state.invites.get(&Text::from(key)) else {
        // A place that was not read may have the invite.
        reducer.check()?;
        return Err(ClientError::UnknownInvite);
    };
    reducer.write(&Reduction::CloseInvite {
        key: key.to_owned(),
        role: invite.role.as_str().unwrap_or_default().to_owned(),
    })?;
    Ok(invite.open)
}

/// Returns the relays of the space's hosts, then those that the space lists.
pub(crate) fn relays(entry: &SpaceEntry, replica: &Replica) -> Vec<RelayUrl> {
    let nodes = nodes_to_dial(entry, replica);
    let mut relays: Vec<RelayUrl> = nodes
        .iter()
        .filter_map(|node| mailbox::relay_of(node))
        .collect();
    for listed in replica.gatekeeper().history().current().relays {
        let listed = listed.as_str().and_then(|url| url.parse().ok());
        relays.extend(listed.filter(|relay| !relays.contains(relay)));
    }
    relays
}
