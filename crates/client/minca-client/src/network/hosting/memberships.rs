//! The `sys.joined` records of the account registry, which list the account's spaces (03 §13.2).

use clock::UnixTime;
use minca_access::history::Verdict;
use minca_access::{Invitation, Invite, check_invitation, encode_invite};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Text, Value};
use minca_record::url::{MAX_URLS, NodeUrl};

use super::{dropped_addresses, retirements};
use crate::folder::entry::{SpaceEntry, string_list};
use crate::model::space::Space;
use crate::replica::{Record, Replica, WriteError};

const MEMBERSHIPS: &str = "sys.joined";
const KEY_PREFIX: &str = "space:";

/// Our own field for the nodes of the invite that the account joined with. They may not go into the
/// membership's invite (03 §7.4), but a new device needs them to reach the inviter's host.
const INVITED_NODES: &str = "inviteNodes";

/// Our own field for the space's keys other than the invite's. An interrupted copy of a mirror can
/// have the membership's new key, but not the key change through which that key opens the earlier
/// ones.
const OTHER_KEYS: &str = "otherKeys";

/// Returns the account's spaces, except the retired ones, each with the key and nodes of its
/// membership.
pub(crate) fn list(registry: &Replica, now: UnixTime) -> Vec<SpaceEntry> {
    let retired = retirements::list(registry);
    let records = registry.records(Some(MEMBERSHIPS)).into_iter();
    let mut entries: Vec<SpaceEntry> = records
        .filter_map(|record| parse(registry, &record, now))
        .collect();
    entries.retain(|entry| !retired.contains(&entry.space.id()));
    entries
}

/// Returns the spaces that the account has left, each with the time at which it left.
pub(crate) fn departures(registry: &Replica) -> Vec<(ContentId, Text)> {
    let store = registry.store();
    let deletes = store.current_versions().filter(|version| {
        version.collection() == MEMBERSHIPS
            && version.deleted()
            && registry.gatekeeper().verdict(version, store) == Verdict::Stands
    });
    deletes
        .filter_map(|version| Some((space_of(version.key())?, version.created_at().clone())))
        .collect()
}

/// Returns whether the current version of a space's membership is a delete.
pub(crate) fn is_deleted(registry: &Replica, space: ContentId) -> bool {
    let current = registry.store().current(&record_key(space));
    current.is_some_and(|version| version.deleted())
}

/// Writes a space's membership if it is missing, or lacks `current_key` or one of the nodes.
///
/// Pass a `current_key` only after a sync, so that a device that is behind, or an invite with a
/// made-up key, cannot replace a better one. For the same reason, nodes are only ever added, unless
/// the account has [dropped](dropped_addresses) them.
pub(crate) fn save(
    registry: &mut Replica,
    space: &Space,
    current_key: Option<&SpaceKey>,
    (nodes, invited_nodes): (&[String], &[String]),
    now: UnixTime,
) -> Result<(), WriteError> {
    let existing = find(registry, space.id(), now);
    let existing_key = existing
        .as_ref()
        .and_then(|entry| entry.space.space_keys().next());
    let key = current_key.or(existing_key).or(space.space_keys().last());

    let listed = existing
        .as_ref()
        .map(|entry| (&entry.nodes[..], &entry.invited_nodes[..]));
    let (listed_nodes, listed_invited) = listed.unwrap_or_default();
    let dropped = dropped_addresses::of_space(registry, space.id());
    let nodes = union(listed_nodes, nodes, &dropped);
    let invited_nodes = union(listed_invited, invited_nodes, &dropped);

    if key == existing_key && listed == Some((&nodes, &invited_nodes)) {
        return Ok(());
    }

    let invitation = registry.sign_invitation(space.constitution(), key, None, &[], &nodes, now)?;
    let mut body = Object::from([
        ("space", space.id().to_string()),
        ("invite", encode_invite(&invitation, None)),
    ]);
    if !invited_nodes.is_empty() {
        body.insert(INVITED_NODES, Value::array(invited_nodes));
    }

    let listed_keys = other_keys(registry, space.id());
    let known_keys = listed_keys.iter().chain(existing_key);
    let mut others = Vec::new();
    for other in known_keys.chain(space.space_keys()) {
        let encoded = base64url::encode(other.bytes());
        if Some(other) != key && !others.contains(&encoded) {
            others.push(encoded);
        }
    }
    if !others.is_empty() {
        body.insert(OTHER_KEYS, Value::array(others));
    }

    let key = record_key(space.id());
    registry.write_if_changed(MEMBERSHIPS, &key, Some(body.into()), now)?;
    Ok(())
}

/// Deletes a space's membership, which tells the account's other devices to leave it.
pub(crate) fn delete(
    registry: &mut Replica,
    space: ContentId,
    now: UnixTime,
) -> Result<(), WriteError> {
    registry.write_if_changed(MEMBERSHIPS, &record_key(space), None, now)?;
    Ok(())
}

/// Returns a space with the key and nodes of its membership.
pub(crate) fn find(registry: &Replica, space: ContentId, now: UnixTime) -> Option<SpaceEntry> {
    parse(registry, &registry.record(&record_key(space))?, now)
}

/// Verifies the invitation of a membership, once for each version.
fn invitation(registry: &Replica, record: &Record, now: UnixTime) -> Option<Invitation> {
    if let Some(invitation) = registry.invitations.lock().get(&record.id) {
        return Some(invitation);
    }
    let invite = Invite::parse(record.body.as_object()?.str_member("invite")?).ok()?;
    let invitation = check_invitation(invite, now.seconds()).ok()?;
    registry
        .invitations
        .lock()
        .insert(record.id, invitation.clone(), 1);
    Some(invitation)
}

fn parse(registry: &Replica, record: &Record, now: UnixTime) -> Option<SpaceEntry> {
    let space = space_of(&record.key)?;
    let body = record.body.as_object()?;
    let mut entry = SpaceEntry::from_invitation(invitation(registry, record, now)?);
    // The account itself wrote this invite, so its nodes may be passed on.
    entry.nodes = entry.invited_nodes;
    entry.invited_nodes = string_list(body.get(INVITED_NODES));
    entry.invite_secret = None;
    let dropped = dropped_addresses::of_space(registry, space);
    for nodes in [&mut entry.nodes, &mut entry.invited_nodes] {
        nodes.retain(|node| !dropped.contains(node));
    }
    let is_valid = entry.space.id() == space
        && body.str_member("space") == Some(&space.to_string())
        && space != registry.space().id();
    is_valid.then_some(entry)
}

/// Returns the keys that a space's membership lists besides that of its invite, oldest first.
pub(crate) fn other_keys(registry: &Replica, space: ContentId) -> Vec<SpaceKey> {
    let record = registry.record(&record_key(space));
    let body = record.as_ref().and_then(|record| record.body.as_object());
    let keys = string_list(body.and_then(|body| body.get(OTHER_KEYS)));
    keys.iter().filter_map(|key| SpaceKey::parse(key)).collect()
}

/// Appends the pinned nodes of `new` that are not dropped and whose pins are not listed yet, up to
/// an invite's limit.
fn union(listed: &[String], new: &[String], dropped: &[String]) -> Vec<String> {
    let pin = |node: &str| NodeUrl::parse(node).ok().and_then(|url| url.pin());
    let mut nodes = listed.to_vec();
    for node in new
        .iter()
        .filter(|node| pin(node).is_some() && !dropped.contains(node))
    {
        if nodes.len() < MAX_URLS && nodes.iter().all(|known| pin(known) != pin(node)) {
            nodes.push(node.clone());
        }
    }
    nodes
}

fn record_key(space: ContentId) -> String {
    format!("{KEY_PREFIX}{space}")
}

fn space_of(key: &str) -> Option<ContentId> {
    ContentId::parse(key.strip_prefix(KEY_PREFIX)?).ok()
}
