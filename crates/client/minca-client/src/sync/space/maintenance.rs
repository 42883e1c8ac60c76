//! The writes that a device makes by itself once it has a space's versions.

use clock::UnixTime;
use minca_record::derive::invite_key;
use minca_record::json::Text;
use minca_record::version::Version;

use crate::account::{Spaces, record_membership};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::replica::{Replica, WriteError, access};
use crate::reports::{Notice, Result};

/// See [`Manual::maintain`](crate::advanced::Manual::maintain).
pub(crate) fn maintain(spaces: &Spaces, replica: &mut Replica) -> Result<Vec<Version>> {
    let Some(entry) = spaces
        .entry(replica.space().id())?
        .filter(|_| !replica.needs_key_rotation())
    else {
        return Ok(Vec::new());
    };
    let join = complete_join(spaces, &entry, replica)?;
    let mut written: Vec<_> = join.into_iter().collect();
    written.extend(maintain_records(spaces, replica)?);
    if entry.purpose == Purpose::Records {
        spaces.update_registry(|registry| {
            record_membership(registry, &entry, replica.space().current_key())
        })?;
    }
    Ok(written)
}

/// The part of [`maintain`] that needs neither the space's entry nor the registry.
pub(super) fn maintain_records(spaces: &Spaces, replica: &mut Replica) -> Result<Vec<Version>> {
    let maintenance = replica.maintain(UnixTime::now())?;
    spaces.notify_all(maintenance.events.into_iter().map(Notice::Maintenance));
    Ok(maintenance.written)
}

/// Returns the role of the entry's pending invite and whether it is open, once it has synced.
pub(crate) fn find_invite(entry: &SpaceEntry, replica: &Replica) -> Option<(String, bool)> {
    let key = Text::from(invite_key(entry.invite_secret.as_ref()?).did().to_string());
    let state = replica.gatekeeper().state();
    let invite = state.invites.get(&key)?;
    Some((invite.role.as_str()?.to_owned(), invite.open))
}

/// Joins with the saved invite secret once the invite has synced. Discards the secret
/// afterwards, or if the invite is closed (03 §7.3).
fn complete_join(
    spaces: &Spaces,
    entry: &SpaceEntry,
    replica: &mut Replica,
) -> Result<Option<Version>> {
    let Some(secret) = entry.invite_secret else {
        return Ok(None);
    };
    let Some((role, is_open)) = find_invite(entry, replica) else {
        spaces.notify(Notice::InviteNotSynced);
        return Ok(None);
    };
    let account = spaces.folder().account().did();
    let state = replica.gatekeeper().state();
    let roles = state.assigned.get(&Text::from(account.to_string()));
    let mut written = None;
    if !roles.is_some_and(|roles| roles.contains_key(&Text::from(&*role))) {
        let write = access::join(entry.space.id(), &account, &role, &secret);
        match replica.write(write, UnixTime::now()) {
            Ok(version) => {
                written = Some(version);
                spaces.notify(Notice::Joined(role));
            }
            Err(WriteError::Database(error)) => return Err(error.into()),
            Err(error) => {
                spaces.notify(Notice::JoinFailed(error));
                if is_open {
                    return Ok(None);
                }
            }
        }
    }
    spaces.update_entry(entry.space.id(), |entry| {
        entry.invite_secret.take_if(|saved| *saved == secret);
    })?;
    Ok(written)
}
