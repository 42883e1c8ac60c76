//! Joins spaces with invites and short links (03 §7.3, §7.6, §7.7).

use std::collections::BTreeSet;

use clock::UnixTime;
use futures::future::join_all;
use minca_access::{
    AnyInvite, Invite, OpenLinkError, ShortLink, check_invitation, parse_any_invite,
};
use minca_record::content_id::ContentId;
use minca_record::derive::invite_key;
use minca_record::json::Text;
use minca_record::url::RelayUrl;
use minca_record::version::Version;
use minca_sync::message::Holds;

use super::addresses::AddressBook;
use super::registry::{mirror_registry, record_membership};
use super::shared::Shared;
use super::sync::SpaceSync;
use super::transfers::close_after_error;
use super::{ClientError, DEFAULT_TIMEOUT, Notice, Result, parse_node_url};
use crate::connection::{Connection, Options, mailbox};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::identity::Account;
use crate::identity::randomness::SystemRandomness;
use crate::replica::{Replica, WriteError, access};
use crate::storage::local_store::LocalStore;

/// Validates an invite or a short link, bare or inside a URL, and returns its space. This needs no
/// account and writes nothing.
///
/// `nodes` are hosts to use in addition to the invite's. A link is fetched from the relays that it
/// names, from those of `nodes` and from `relays`, and is then checked with the space's host.
///
/// # Errors
/// [`ClientError::InvalidInvite`], [`ClientError::InvalidNodeUrl`], or an error about the link.
pub async fn resolve_invite(
    text: &str,
    nodes: &[String],
    relays: &[RelayUrl],
) -> Result<SpaceEntry> {
    for node in nodes {
        parse_node_url(node)?;
    }
    let (invite, is_link) = match parse_any_invite(text.trim())? {
        AnyInvite::Long(invite) => (invite, false),
        AnyInvite::Short(link) => {
            let mut places = link.places().to_vec();
            let node_relays = nodes.iter().filter_map(|node| mailbox::relay_of(node));
            for relay in node_relays.chain(relays.iter().cloned()) {
                if !places.contains(&relay) {
                    places.push(relay);
                }
            }
            (fetch_link(&link, places).await?, true)
        }
    };
    let mut entry =
        SpaceEntry::from_invitation(check_invitation(invite, UnixTime::now().seconds())?);
    entry.nodes = nodes.to_vec();
    if is_link {
        Box::pin(check_link(&entry)).await?;
    }
    Ok(entry)
}

async fn fetch_link(link: &ShortLink, places: Vec<RelayUrl>) -> Result<Invite> {
    let topic = link.topic();
    let fetched = join_all(places.iter().map(|relay| mailbox::fetch(relay, &topic))).await;
    let mut blobs = Vec::new();
    let mut failures = Vec::new();
    let mut is_answered = false;
    for (relay, result) in places.into_iter().zip(fetched) {
        // The account's own relays cannot tell whether another host's link has expired.
        is_answered |=
            result.is_ok() && (link.places().is_empty() || link.places().contains(&relay));
        match result {
            Ok(found) => blobs.extend(found),
            Err(error) => failures.push((relay, error)),
        }
    }
    link.open(blobs.iter().map(String::as_str))
        .map_err(|error| match error {
            OpenLinkError::NotFound if is_answered => ClientError::LinkExpired,
            OpenLinkError::NotFound => ClientError::NoMailbox(failures),
            error => ClientError::InvalidLink(error),
        })
}

/// Fails if the space's hosts show that a link no longer works. A mailbox may outlast the link, and
/// only the access history can tell. An unreachable host proves nothing.
async fn check_link(entry: &SpaceEntry) -> Result<()> {
    let device = Account::new(&mut SystemRandomness)?.new_device(&mut SystemRandomness)?;
    let store = LocalStore::in_memory();
    let randomness = Box::new(SystemRandomness);
    let holds = Holds::Only(BTreeSet::new());
    let mut replica = Replica::with_holds(entry.space.clone(), device, store, randomness, holds);
    let mut is_denied = false;
    for node in entry.nodes.iter().chain(&entry.invited_nodes) {
        let fetched = async {
            let url = parse_node_url(node)?;
            let mut connection = Connection::open(&url, &mut replica, Options::default()).await?;
            if let Err(error) = connection
                .sync_until_level(&mut replica, DEFAULT_TIMEOUT)
                .await
            {
                return Err(close_after_error(connection, &mut replica, error).await);
            }
            connection.close(&mut replica).await;
            Ok(())
        };
        match fetched.await {
            Err(error) => is_denied |= error.is_admission_denied(),
            Ok(()) => {
                return match find_invite(entry, &replica) {
                    Some((_, false)) => Err(ClientError::LinkExpired),
                    // A retirement deletes the space's links, but another member may keep the space hosted.
                    _ if replica.has_named_successor() => Err(ClientError::LinkExpired),
                    _ => Ok(()),
                };
            }
        }
    }
    if is_denied {
        Err(ClientError::LinkOutdated)
    } else {
        Ok(())
    }
}

/// Returns the role of the entry's pending invite and whether it is open, once it has synced.
fn find_invite(entry: &SpaceEntry, replica: &Replica) -> Option<(String, bool)> {
    let key = Text::from(invite_key(entry.invite_secret.as_ref()?).did().to_string());
    let state = replica.gatekeeper().history().current();
    let invite = state.invites.get(&key)?;
    Some((invite.role.as_str()?.to_owned(), invite.open))
}

/// Adds spaces to the account.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joining<'a> {
    shared: &'a Shared,
}

impl<'a> Joining<'a> {
    pub(super) fn new(shared: &'a Shared) -> Joining<'a> {
        Joining { shared }
    }

    /// See [`Client::join`](super::Client::join).
    pub(super) async fn join(self, invite: &str) -> Result<ContentId> {
        let entry =
            resolve_invite(invite, &[], &AddressBook::new(self.shared).own_relays()?).await?;
        let space = entry.space.id();
        let has_role = entry.invite_secret.is_some();
        self.add_space(entry)?;
        let replica = self.shared.open(&self.shared.user_space(space)?)?;
        SpaceSync::new(self.shared)
            .sync_with_any_host(space)
            .await?;
        if !has_role
            || replica
                .lock()
                .keys()
                .readers()
                .contains(&self.shared.folder().account().did())
        {
            Ok(space)
        } else {
            Err(ClientError::NotJoined)
        }
    }

    /// See [`Manual::add_space`](super::Manual::add_space).
    pub(super) fn add_space(self, mut entry: SpaceEntry) -> Result<bool> {
        let id = entry.space.id();
        if entry.purpose != Purpose::Records {
            return Err(ClientError::AccountSpace);
        }
        let known: Vec<SpaceEntry> = self.shared.entry(id)?.into_iter().collect();
        // An invite's address stays in the entry, where a known address for its key takes precedence.
        for node in &entry.invited_nodes {
            if !entry.is_synced_with(node) {
                self.accepts_address(node, &known)?;
            }
        }
        for node in std::mem::take(&mut entry.nodes) {
            if self.accepts_address(&node, &known)? {
                entry.nodes.push(node);
            }
        }
        let is_new = self.shared.add_or_merge(entry)?;
        // This supersedes the membership's deletion, if the account left the space earlier.
        if let Some(registry) = self.shared.registry()? {
            let mut registry = registry.lock();
            record_membership(&mut registry, &self.shared.folder().space(id)?, None)?;
        }
        mirror_registry(self.shared);
        Ok(is_new)
    }

    /// Like [`check_address`](AddressBook::check_address), but a refusal is a notice.
    fn accepts_address(self, node: &str, spaces: &[SpaceEntry]) -> Result<bool> {
        match AddressBook::new(self.shared).check_address(node, spaces) {
            Err(error @ ClientError::KnownHost { .. }) => {
                self.shared.notify(Notice::Failed(error));
                Ok(false)
            }
            checked => checked.map(|()| true),
        }
    }

    /// Joins with the saved invite secret once the invite has synced. Discards the secret
    /// afterwards, or if the invite is closed (03 §7.3).
    pub(super) fn complete_join(
        self,
        entry: &mut SpaceEntry,
        replica: &mut Replica,
    ) -> Result<Option<Version>> {
        let Some(secret) = entry.invite_secret else {
            return Ok(None);
        };
        let Some((role, is_open)) = find_invite(entry, replica) else {
            self.shared.notify(Notice::InviteNotSynced);
            return Ok(None);
        };
        let account = self.shared.folder().account().did();
        let state = replica.gatekeeper().history().current();
        let roles = state.assigned.get(&Text::from(account.to_string()));
        let mut written = None;
        if !roles.is_some_and(|roles| roles.contains_key(&Text::from(&*role))) {
            let write = access::join(entry.space.id(), &account, &role, &secret);
            match replica.write(write, UnixTime::now()) {
                Ok(version) => {
                    written = Some(version);
                    self.shared.notify(Notice::Joined(role));
                }
                Err(WriteError::Database(error)) => return Err(error.into()),
                Err(error) => {
                    self.shared.notify(Notice::JoinFailed(error));
                    if is_open {
                        return Ok(None);
                    }
                }
            }
        }
        self.shared.update_entry(entry, |entry| {
            entry.invite_secret.take_if(|saved| *saved == secret);
        })?;
        Ok(written)
    }
}
