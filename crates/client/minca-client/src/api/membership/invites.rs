//! Creates and closes invites and short links (03 §7).

use std::fmt;
use std::sync::Arc;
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

use crate::account::{AddressBook, Spaces};
use crate::folder::entry::SpaceEntry;
use crate::model::identity::randomness::{SystemRandomness, random_bytes};
use crate::model::space::SpaceError;
use crate::network::connection::mailbox;
use crate::network::connection::mailbox::MailboxError;
use crate::network::hosting::links::LinkRecord;
use crate::replica::{Replica, WriteError, access};
use crate::reports::{ClientError, Notice, Result};
use crate::sync::account::{Links, close_invite, relays};
use crate::sync::driver::Syncer;
use crate::sync::space::Reducer;

/// The usual lifetime of a short link.
pub const DEFAULT_LINK_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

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

/// The result of [`Members::close_invite`](crate::Members::close_invite).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Closing {
    /// The invite with this key was closed.
    Closed(String),
    /// The invite was closed earlier.
    AlreadyClosed,
    /// The account stopped serving a view-only link.
    LinkWithdrawn,
}

/// Creates and ends the invites of the account's spaces.
pub(crate) struct Invites {
    syncer: Syncer,
    links: Links,
    addresses: AddressBook,
    spaces: Arc<Spaces>,
}

impl Invites {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        addresses: AddressBook,
        links: Links,
        syncer: Syncer,
    ) -> Invites {
        Invites {
            syncer,
            links,
            addresses,
            spaces,
        }
    }

    /// See [`Members::invite`](crate::Members::invite).
    pub(crate) fn invite(&self, space: ContentId, role: Option<&str>) -> Result<CreatedInvite> {
        let entry = self.spaces.user_space(space)?;
        let secret = role
            .map(|_| random_bytes(&mut SystemRandomness))
            .transpose()?;
        let key = secret.as_ref().map(|secret| invite_key(secret).did());
        self.spaces
            .open(&entry)?
            .write(|replica| -> Result<CreatedInvite> {
                self.spaces.check_deliverable(replica)?;
                let invitation = self.sign_invitation(&entry, replica, role)?;
                if let Some((role, key)) = role.zip(key) {
                    replica.write(
                        access::invite(&key.to_string(), role, true),
                        UnixTime::now(),
                    )?;
                }
                let text = encode_invite(&invitation, secret.as_ref());
                Ok(CreatedInvite { text, key })
            })
    }

    /// See [`Members::invite_link`](crate::Members::invite_link).
    pub(crate) async fn invite_link(
        &self,
        space: ContentId,
        role: Option<&str>,
        lifetime: Duration,
    ) -> Result<CreatedInvite> {
        self.spaces.user_space(space)?;
        // The link must have the current key.
        self.syncer.sync_with_any_host(space).await?;

        let entry = self.spaces.user_space(space)?;
        let replica = self.spaces.open(&entry)?;

        let now = UnixTime::now();
        let secret: [u8; 16] = random_bytes(&mut SystemRandomness)?;
        let key = role.map(|_| invite_key(&invite_link_secret(&secret)).did());
        let opening = role.zip(key);
        let opening = opening.map(|(role, key)| access::invite(&key.to_string(), role, true));
        if let Some(opening) = &opening {
            replica.write(|replica| replica.drafter().prepare(opening.clone(), now))?;
        }

        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let until = Some(
            now.milliseconds()
                .saturating_add(lifetime_ms)
                .min(MAX_SAFE_INTEGER),
        );

        let (invitation, key_id, relays) = replica.write(|replica| -> Result<_> {
            let invitation = self.sign_invitation(&entry, replica, role)?;
            let key_id = replica.space().current_key().map(SpaceKey::key_id);
            Ok((invitation, key_id, relays(&entry, replica)))
        })?;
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
        self.spaces
            .open_registry()?
            .write(|registry| link.save(registry, now))?;
        if let Some(opening) = opening {
            replica.write(|replica| replica.write(opening, now))?;
        }

        let earlier_failures = self.spaces.subscribers().failure_count();
        self.syncer.sync_with_any_host(space).await?;
        if places.len() == refusals.len()
            && self.spaces.subscribers().failure_count() > earlier_failures
        {
            return Err(ClientError::NoMailbox(refusals));
        }

        let text = ShortLink::new(secret, link.sealed.pin, &places).to_string();
        Ok(CreatedInvite { text, key })
    }

    /// Closes the invite with this key, or withdraws the link with this topic. Then changes the key
    /// that it contains, and deletes the link's record.
    pub(crate) fn close_invite(
        &self,
        reducer: &mut Reducer<'_>,
        space: ContentId,
        (key, topic): (String, Option<String>),
    ) -> Result<Closing> {
        let mut links = self.links.list(space)?.into_iter();
        let link =
            links.find(|link| link.invite.as_ref() == Some(&key) || Some(link.topic()) == topic);
        let closing = match &link {
            Some(link) if link.invite.is_none() => Closing::LinkWithdrawn,
            _ if close_invite(reducer, &key)? => Closing::Closed(key.clone()),
            _ => Closing::AlreadyClosed,
        };

        reducer.change_invited_key(|replica| match &link {
            Some(link) if link.invite.is_none() => {
                let state = replica.gatekeeper().state();
                let current = state.keys.last().and_then(|key| key.key_id.as_str());
                current == link.key_id.as_deref()
            }
            _ => replica.roster().has_current_key(&key),
        })?;
        if let Some(link) = link {
            self.links.delete(&link)?;
        }
        Ok(closing)
    }

    /// Signs an invitation with the space's current key, relays and nodes.
    fn sign_invitation(
        &self,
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
            self.spaces.notify(Notice::InviteWithoutHost);
        }
        let key = space.current_key();
        let now = UnixTime::now();
        Ok(replica.sign_invitation(space.constitution(), key, role, &relays, &nodes, now)?)
    }

    /// Stores a link's sealed invite, and returns the relays that serve it. Also returns the
    /// refusals of those that will serve it only once they have the carry space's copy.
    async fn store_link(
        &self,
        link: &LinkRecord,
        relays: Vec<RelayUrl>,
        ttl: Duration,
    ) -> Result<(Vec<RelayUrl>, Vec<(RelayUrl, MailboxError)>)> {
        let own_relays = self.addresses.own_relays()?;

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

/// Returns the key of an invite that is given as its text, its short link or its key, and a link's
/// topic.
pub(crate) fn identify_invite(space: ContentId, invite: &str) -> Result<(String, Option<String>)> {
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

fn key_of(secret: &[u8; 32]) -> String {
    invite_key(secret).did().to_string()
}
