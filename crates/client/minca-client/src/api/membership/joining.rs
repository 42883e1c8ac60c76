//! Joins spaces with invites and short links (03 §7.3, §7.6, §7.7).

use std::sync::Arc;

use clock::UnixTime;
use futures::future::join_all;
use minca_access::{
    AnyInvite, Invite, OpenLinkError, ShortLink, check_invitation, parse_any_invite,
};
use minca_record::content_id::ContentId;
use minca_record::url::RelayUrl;

use crate::account::{AddressBook, Spaces, mirror_registry, record_membership};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::model::identity::Account;
use crate::model::identity::randomness::SystemRandomness;
use crate::network::connection::mailbox;
use crate::reports::{ClientError, Notice, Result, parse_node_url};
use crate::sync::driver::Syncer;
use crate::sync::sessions::{
    DEFAULT_TIMEOUT, RestoreWait, fetch_access_history, is_relay_restoring, restore_state,
};
use crate::sync::space::find_invite;

/// Validates an invite or a short link, bare or inside a URL, and returns its space. This needs no
/// account and writes nothing.
///
/// `nodes` are hosts to use in addition to the invite's. A link is fetched from the relays that it
/// names, from those of `nodes` and from `relays`, and is then checked with the space's host. The
/// call waits for up to 60 s if a host that lacks the link is restoring.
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
            let wait = RestoreWait::start(DEFAULT_TIMEOUT);
            (wait.run(|| fetch_link(&link, &places)).await?, true)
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

async fn fetch_link(link: &ShortLink, places: &[RelayUrl]) -> Result<Invite> {
    let topic = link.topic();
    let fetched = join_all(places.iter().map(|relay| mailbox::fetch(relay, &topic))).await;
    let mut blobs = Vec::new();
    let mut failures = Vec::new();
    let mut answered = Vec::new();
    for (relay, result) in places.iter().zip(fetched) {
        // The account's own relays cannot tell whether another host's link has expired.
        if result.is_ok() && (link.places().is_empty() || link.places().contains(relay)) {
            answered.push(relay);
        }
        match result {
            Ok(found) => blobs.extend(found),
            Err(error) => failures.push((relay.clone(), error)),
        }
    }

    match link.open(blobs.iter().map(String::as_str)) {
        Ok(invite) => Ok(invite),
        Err(OpenLinkError::NotFound) if answered.is_empty() => {
            Err(ClientError::NoMailbox(failures))
        }
        Err(OpenLinkError::NotFound) => {
            let are_restoring = join_all(answered.into_iter().map(is_relay_restoring)).await;
            if are_restoring.contains(&true) {
                Err(ClientError::LinkAwaitsRestore)
            } else {
                Err(ClientError::LinkExpired)
            }
        }
        Err(error) => Err(ClientError::InvalidLink(error)),
    }
}

/// Fails if the space's hosts show that a link no longer works. A mailbox may outlast the link, and
/// only the access history can tell. An unreachable host proves nothing.
async fn check_link(entry: &SpaceEntry) -> Result<()> {
    let account = Account::new(&mut SystemRandomness)?;
    let mut is_denied = false;
    for node in entry.nodes.iter().chain(&entry.invited_nodes) {
        match fetch_access_history(entry.space.clone(), &account, node, None).await {
            Err(error) if error.is_admission_denied() => {
                is_denied |= !restore_state(node, entry.space.id())
                    .await
                    .is_space_restoring;
            }
            Err(_) => {}
            Ok(replica) => {
                return match find_invite(entry, &replica) {
                    Some((_, false)) => Err(ClientError::LinkExpired),
                    // A retirement deletes the space's links, but another member may keep the space
                    // hosted.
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

/// Adds spaces to the account.
pub(crate) struct Joining {
    syncer: Syncer,
    addresses: AddressBook,
    spaces: Arc<Spaces>,
}

impl Joining {
    pub(crate) fn new(spaces: Arc<Spaces>, addresses: AddressBook, syncer: Syncer) -> Joining {
        Joining {
            syncer,
            addresses,
            spaces,
        }
    }

    /// See [`Client::join`](crate::Client::join).
    pub(crate) async fn join(&self, invite: &str) -> Result<ContentId> {
        let entry = resolve_invite(invite, &[], &self.addresses.own_relays()?).await?;
        let space = entry.space.id();
        let has_role = entry.invite_secret.is_some();
        self.add_space(entry)?;
        let replica = self.spaces.open(&self.spaces.user_space(space)?)?;
        self.syncer.sync_with_any_host(space).await?;
        let account = self.spaces.folder().account().did();
        if !has_role || replica.read(|replica| replica.keys().readers().contains(&account))? {
            Ok(space)
        } else {
            Err(ClientError::NotJoined)
        }
    }

    /// See [`Manual::add_space`](crate::advanced::Manual::add_space).
    pub(crate) fn add_space(&self, mut entry: SpaceEntry) -> Result<bool> {
        let id = entry.space.id();
        if entry.purpose != Purpose::Records {
            return Err(ClientError::AccountSpace);
        }
        let known: Vec<SpaceEntry> = self.spaces.entry(id)?.into_iter().collect();
        // An invite's address stays in the entry, where a known address for its key takes
        // precedence.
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
        let nodes = [&entry.nodes[..], &entry.invited_nodes].concat();
        self.spaces.allow_addresses(id, &nodes)?;
        let is_new = self.spaces.add_or_merge(entry)?;
        // This supersedes the membership's deletion, if the account left the space earlier.
        self.spaces.update_registry(|registry| {
            record_membership(registry, &self.spaces.folder().space(id)?, None)
        })?;
        mirror_registry(&self.spaces);
        Ok(is_new)
    }

    /// Like [`check_address`](AddressBook::check_address), but a refusal is a notice.
    fn accepts_address(&self, node: &str, spaces: &[SpaceEntry]) -> Result<bool> {
        match self.addresses.check_address(node, spaces) {
            Err(error @ ClientError::KnownHost { .. }) => {
                self.spaces.notify(Notice::Failed(error));
                Ok(false)
            }
            checked => checked.map(|()| true),
        }
    }
}
