//! Creates and closes invites and short links (03 §7), and ends links that expired (03 §13.2).

use std::fmt;
use std::time::Duration;

use clock::UnixTime;
use minca_access::{
    AnyInvite, MAX_LINK_PLACES, ShortLink, encode_invite, parse_any_invite, seal_invite,
};
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, invite_key, invite_link_secret};
use minca_record::did::Did;
use minca_record::json::{MAX_SAFE_INTEGER, Object, Text};
use minca_record::url::{MAX_URLS, NodeUrl, RelayUrl};

use super::addresses::AddressBook;
use super::open_spaces::Claim;
use super::reduction::Reducer;
use super::shared::Shared;
use super::sync::SpaceSync;
use super::transfers::PassAge;
use super::{ClientError, Notice, ReduceOptions, Result, nodes_to_dial};
use crate::connection::mailbox;
use crate::connection::mailbox::MailboxError;
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::hosts::links;
use crate::hosts::links::LinkRecord;
use crate::identity::randomness::{SystemRandomness, random_bytes};
use crate::replica::reduction::Reduction;
use crate::replica::{Replica, WriteError, access};
use crate::space::SpaceError;

/// The usual lifetime of a short link.
pub const DEFAULT_LINK_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// For this long after a link's expiry, its closing waits until every host and mirror can be read.
const CLOSING_PATIENCE_MS: u64 = 7 * 24 * 3600 * 1000;

/// A new invite or short link.
#[derive(Clone)]
pub struct CreatedInvite {
    /// The text to share. Anyone who has it can join or read the space.
    pub text: String,
    /// The public key that identifies a role invite in the space's history.
    pub key: Option<Did>,
}

/// Omits the text so that it cannot reach a log.
impl fmt::Debug for CreatedInvite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CreatedInvite(..)")
    }
}

/// The result of [`Members::close_invite`](super::Members::close_invite).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Closing {
    /// The invite with this key was closed.
    Closed(String),
    /// The invite was closed earlier.
    AlreadyClosed,
    /// The account stopped serving a view-only link. Copies of it work until the key changes.
    LinkWithdrawn,
}

/// Creates and ends the invites of the account's spaces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Invites<'a> {
    shared: &'a Shared,
}

impl<'a> Invites<'a> {
    pub(super) fn new(shared: &'a Shared) -> Invites<'a> {
        Invites { shared }
    }

    /// See [`Members::invite`](super::Members::invite).
    pub(super) fn invite(self, space: ContentId, role: Option<&str>) -> Result<CreatedInvite> {
        let entry = self.shared.user_space(space)?;
        let replica = self.shared.open(&entry)?;
        let mut replica = replica.lock();
        let invitation = self.sign_invitation(&entry, &mut replica, role)?;
        let secret = role
            .map(|_| random_bytes(&mut SystemRandomness))
            .transpose()?;
        let key = secret.as_ref().map(|secret| invite_key(secret).did());
        if let Some((role, key)) = role.zip(key) {
            replica.write(
                access::invite(&key.to_string(), role, true),
                UnixTime::now(),
            )?;
        }
        let text = encode_invite(&invitation, secret.as_ref());
        Ok(CreatedInvite { text, key })
    }

    /// See [`Members::invite_link`](super::Members::invite_link).
    pub(super) async fn invite_link(
        self,
        space: ContentId,
        role: Option<&str>,
        lifetime: Duration,
    ) -> Result<CreatedInvite> {
        self.shared.user_space(space)?;
        // The link must have the current key.
        SpaceSync::new(self.shared)
            .sync_with_any_host(space)
            .await?;
        let entry = self.shared.user_space(space)?;
        let replica = self.shared.open(&entry)?;
        let now = UnixTime::now();
        let secret: [u8; 16] = random_bytes(&mut SystemRandomness)?;
        let key = role.map(|_| invite_key(&invite_link_secret(&secret)).did());
        let opening = role.zip(key);
        let opening = opening.map(|(role, key)| access::invite(&key.to_string(), role, true));
        if let Some(opening) = &opening {
            replica.lock().drafter().prepare(opening.clone(), now)?;
        }
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let until = Some(
            now.milliseconds()
                .saturating_add(lifetime_ms)
                .min(MAX_SAFE_INTEGER),
        );
        let (invitation, key_id, relays) = {
            let mut replica = replica.lock();
            let invitation = self.sign_invitation(&entry, &mut replica, role)?;
            let key_id = replica.space().current_key().map(SpaceKey::key_id);
            (invitation, key_id, relays(&entry, &replica))
        };
        let link = LinkRecord {
            space,
            sealed: seal_invite(
                &secret,
                &invitation,
                until,
                random_bytes(&mut SystemRandomness)?,
            )?,
            invite: key.map(|key| key.to_string()),
            key_id,
            until,
        };
        let (places, refusals) = self.store_link(&link, relays, lifetime).await?;
        // The record goes first, so that no invite is opened without an expiry.
        link.save(&mut self.shared.open_registry()?.lock(), now)?;
        if let Some(opening) = opening {
            replica.lock().write(opening, now)?;
        }
        let earlier_failures = self.shared.subscribers().failure_count();
        SpaceSync::new(self.shared)
            .sync_with_any_host(space)
            .await?;
        if places.len() == refusals.len()
            && self.shared.subscribers().failure_count() > earlier_failures
        {
            return Err(ClientError::NoMailbox(refusals));
        }
        let text = ShortLink::new(secret, link.sealed.pin, &places).to_string();
        Ok(CreatedInvite { text, key })
    }

    /// Closes the invite with this key, or withdraws the link with this topic, and deletes the link's record.
    pub(super) fn close_invite(
        self,
        reducer: &mut Reducer<'_>,
        space: ContentId,
        (key, topic): (String, Option<String>),
    ) -> Result<Closing> {
        let mut links = self.links(space)?.into_iter();
        let link =
            links.find(|link| link.invite.as_ref() == Some(&key) || Some(link.topic()) == topic);
        let closing = match &link {
            Some(link) if link.invite.is_none() => Closing::LinkWithdrawn,
            _ if close(reducer, &key)? => Closing::Closed(key),
            _ => Closing::AlreadyClosed,
        };
        if let Some(link) = link {
            link.delete(&mut self.shared.open_registry()?.lock(), UnixTime::now())?;
        }
        Ok(closing)
    }

    fn links(self, space: ContentId) -> Result<Vec<LinkRecord>> {
        let registry = self.shared.registry()?;
        Ok(registry.map_or_else(Vec::new, |registry| links::list(&registry.lock(), space)))
    }

    /// Returns the space's links that had expired at `now`, or whose key is replaced.
    fn due_links(self, entry: &SpaceEntry, now: UnixTime) -> Result<Vec<LinkRecord>> {
        let mut links = self.links(entry.space.id())?;
        if !links.is_empty() {
            let replica = self.shared.open(entry)?;
            let replica = replica.lock();
            links.retain(|link| link.has_ended(&replica, now));
        }
        Ok(links)
    }

    /// Returns whether one of the space's links has expired or has a replaced key.
    pub(super) fn has_due_links(self, entry: &SpaceEntry) -> Result<bool> {
        Ok(!self.due_links(entry, UnixTime::now())?.is_empty())
    }

    /// Closes the invites of the links that are due, unless that could undo a join, and deletes those links' records.
    /// Returns the number of the space's new versions.
    pub(super) async fn end_due_links(
        self,
        entry: &mut SpaceEntry,
        replica: &mut Claim,
    ) -> Result<usize> {
        // A link that expires during the download can still admit a join that the download misses.
        let now = UnixTime::now();
        let mut due = self.due_links(entry, now)?;
        if due.is_empty() {
            return Ok(0);
        }
        let options = ReduceOptions::default();
        let read = Reducer::read(self.shared, entry, replica, options, PassAge::Established);
        let mut reducer = Box::pin(read).await?;
        let unread = std::mem::take(reducer.obstacles());
        let is_overdue = |link: &LinkRecord| {
            link.until.is_some_and(|until| {
                until.saturating_add(CLOSING_PATIENCE_MS) <= now.milliseconds()
            })
        };
        if !unread.is_empty() {
            let count = due.len();
            let has_read_a_place = reducer.has_read_a_place();
            due.retain(|link| link.invite.is_none() || (has_read_a_place && is_overdue(link)));
            if due.len() < count {
                self.shared.notify(Notice::LinkStillOpen(unread));
            }
        }
        for link in due {
            match link.invite.as_ref().map(|key| close(&mut reducer, key)) {
                None | Some(Ok(_)) => {}
                // The invite has not reached this device yet.
                Some(Err(ClientError::UnknownInvite)) => continue,
                Some(Err(ClientError::Obstructed(obstacles))) => {
                    self.shared.notify(Notice::LinkStillOpen(obstacles));
                    continue;
                }
                // The account has lost the permission, which a join also needs (03 §4.5).
                Some(Err(ClientError::Write(
                    WriteError::ChangeNotGranted { .. } | WriteError::ChangeRefused(_),
                ))) => {}
                Some(Err(error)) => return Err(error),
            }
            link.delete(&mut self.shared.open_registry()?.lock(), now)?;
            self.shared.notify(Notice::LinkEnded);
        }
        let reduced = Box::pin(reducer.upload()).await;
        let failures = reduced.unconfirmed_by.into_iter();
        self.shared
            .notify_all(failures.map(|(_, cause)| Notice::Failed(cause)));
        Ok(reduced.written.len())
    }

    /// Stores the space's links again where a mailbox has lost them. This is unnecessary if a host
    /// of the account serves them.
    pub(super) async fn renew_links(self, entry: &SpaceEntry, replica: &Claim) -> Result<()> {
        if entry.purpose != Purpose::Records
            || !AddressBook::new(self.shared).active_hosts()?.is_empty()
        {
            return Ok(());
        }
        let links = self
            .shared
            .registry()?
            .map(|registry| links::list(&registry.lock(), entry.space.id()));
        for link in links.unwrap_or_default() {
            let until = link.until.unwrap_or(MAX_SAFE_INTEGER);
            let ttl = Duration::from_millis(until.saturating_sub(UnixTime::now().milliseconds()));
            let topic = link.topic();
            let blob = &link.sealed.blob;
            let relays = relays(entry, &replica.lock());
            for relay in relays {
                let stored = mailbox::fetch(&relay, &topic).await;
                if !ttl.is_zero() && stored.is_ok_and(|blobs| !blobs.contains(blob)) {
                    // The next sync retries.
                    let _ = mailbox::store(&relay, &topic, blob, ttl).await;
                }
            }
        }
        Ok(())
    }

    /// Signs an invitation with the space's current key, relays and nodes.
    fn sign_invitation(
        self,
        entry: &SpaceEntry,
        replica: &mut Replica,
        role: Option<&str>,
    ) -> Result<Object> {
        let space = replica.space().clone();
        if space.is_private() && space.current_key().is_none() {
            return Err(WriteError::Space(SpaceError::CurrentKeyMissing).into());
        }
        let relays = replica.gatekeeper().history().current().relays;
        let relays: Vec<&str> = relays.iter().filter_map(Text::as_str).collect();
        // Invitations list only pinned nodes. An unpinned node has never been contacted.
        let mut nodes = entry.nodes.clone();
        nodes.retain(|node| NodeUrl::parse(node).is_ok());
        nodes.truncate(MAX_URLS);
        if nodes.is_empty() && !entry.invited_nodes.is_empty() {
            self.shared.notify(Notice::InviteWithoutHost);
        }
        let key = space.current_key();
        let now = UnixTime::now();
        Ok(replica.sign_invitation(space.constitution(), key, role, &relays, &nodes, now)?)
    }

    /// Stores a link's sealed invite, and returns the relays that serve it. Also returns the
    /// refusals of those that will serve it only once they have the carry space's copy.
    async fn store_link(
        self,
        link: &LinkRecord,
        relays: Vec<RelayUrl>,
        ttl: Duration,
    ) -> Result<(Vec<RelayUrl>, Vec<(RelayUrl, MailboxError)>)> {
        let own_relays = AddressBook::new(self.shared).own_relays()?;
        let mut places = Vec::new();
        let mut refusals = Vec::new();
        let mut failures = Vec::new();
        for relay in relays {
            match mailbox::store(&relay, &link.topic(), &link.sealed.blob, ttl).await {
                Ok(()) => places.push(relay),
                // The account's hosts serve its links even if their mailboxes are full.
                Err(error @ MailboxError::Refused(_)) if own_relays.contains(&relay) => {
                    places.push(relay.clone());
                    refusals.push((relay, error));
                }
                Err(error) => failures.push((relay, error)),
            }
            if places.len() == MAX_LINK_PLACES {
                break;
            }
        }
        if places.is_empty() {
            Err(ClientError::NoMailbox(failures))
        } else {
            Ok((places, refusals))
        }
    }
}

/// Returns the key of an invite that is given as its text, its short link or its key, and a link's topic.
pub(super) fn identify_invite(space: ContentId, invite: &str) -> Result<(String, Option<String>)> {
    let invite = invite.trim();
    Ok(match parse_any_invite(invite) {
        _ if invite.starts_with("did:key:") => (invite.to_owned(), None),
        Ok(AnyInvite::Short(link)) => (key_of(&link.invite_secret()), Some(link.topic())),
        Ok(AnyInvite::Long(invite)) if invite.space_id() != space.to_string() => {
            return Err(ClientError::OtherSpace);
        }
        Ok(AnyInvite::Long(invite)) => (
            key_of(invite.secret().ok_or(ClientError::ViewOnlyInvite)?),
            None,
        ),
        Err(error) => return Err(error.into()),
    })
}

/// Closes an invite. Returns `false` if it is already closed.
fn close(reducer: &mut Reducer<'_>, key: &str) -> Result<bool> {
    let state = reducer.inspect(|replica| replica.gatekeeper().history().current());
    let Some(invite) = state.invites.get(&Text::from(key)) else {
        // A place that was not read may have the invite.
        reducer.check()?;
        return Err(ClientError::UnknownInvite);
    };
    if invite.open {
        reducer.write(&Reduction::CloseInvite {
            key: key.to_owned(),
            role: invite.role.as_str().unwrap_or_default().to_owned(),
        })?;
    }
    Ok(invite.open)
}

fn key_of(secret: &[u8; 32]) -> String {
    invite_key(secret).did().to_string()
}

/// Returns the relays of the space's hosts, then those that the space lists.
fn relays(entry: &SpaceEntry, replica: &Replica) -> Vec<RelayUrl> {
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
