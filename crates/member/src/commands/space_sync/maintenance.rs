//! Maintenance after each sync: completes a pending join, publishes the member key, and shares the
//! current space key with readers that lack it.

use anyhow::Result;
use clock::UnixTime;
use minca_record::derive::invite_key;
use minca_record::json::Text;
use minca_record::version::Version;

use crate::folder::MemberFolder;
use crate::folder::entry::SpaceEntry;
use crate::replica::{Replica, WriteError, access};

/// The local writes made in the middle of a sync.
#[derive(Default)]
pub(crate) struct WriteOutcome {
    /// New versions to push.
    pub(crate) written: Vec<Version>,
    /// Messages for the user.
    pub(crate) messages: Vec<String>,
}

/// Runs all maintenance tasks. Does nothing if the device needs a new key first.
pub(crate) fn run_maintenance(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    replica: &mut Replica,
) -> Result<WriteOutcome> {
    let mut outcome = WriteOutcome::default();
    if replica.needs_key_rotation() {
        return Ok(outcome);
    }
    let now = UnixTime::now();
    complete_join(folder, entry, replica, &mut outcome)?;
    let maintained = replica.maintain(now)?;
    outcome.written.extend(maintained.written);
    let events = maintained.events.iter();
    outcome.messages.extend(events.map(ToString::to_string));
    Ok(outcome)
}

/// Joins with the saved invite secret once the invite has synced and is open, then discards the
/// secret (03 §7.3).
fn complete_join(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    replica: &mut Replica,
    outcome: &mut WriteOutcome,
) -> Result<()> {
    let Some(secret) = entry.invite_secret else {
        return Ok(());
    };
    let account = folder.account().did();
    let state = replica.gatekeeper().history().current();
    let invite = Text::from(invite_key(&secret).did().to_string());
    let Some(role) = state
        .invites
        .get(&invite)
        .and_then(|invite| invite.role.as_str())
    else {
        outcome
            .messages
            .push("The invite has not synced yet; a later sync will complete the join.".to_owned());
        return Ok(());
    };
    let account_name = Text::from(account.to_string());
    let roles = state.assigned.get(&account_name);
    if !roles.is_some_and(|roles| roles.contains_key(&Text::from(role))) {
        let write = access::join(entry.space.id(), &account, role, &secret);
        match replica.write(write, UnixTime::now()) {
            Ok(version) => outcome.written.push(version),
            Err(error @ WriteError::Journal(_)) => return Err(error.into()),
            Err(error) => {
                outcome.messages.push(format!("Could not join: {error}"));
                return Ok(());
            }
        }
        outcome.messages.push(format!("Joined as {role}"));
    }
    entry.invite_secret = None;
    Ok(folder.save_space(entry)?)
}
