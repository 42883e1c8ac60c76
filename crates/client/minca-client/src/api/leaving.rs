//! Leaves spaces, on this device and after another device of the account did (03 §6.2).

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_sync::message::is_system;

use super::account_sync::AccountSync;
use super::host_notices::HostWarnings;
use super::open_spaces::Claim;
use super::reduction::{Reducer, is_former_member};
use super::registry::record_membership;
use super::shared::Shared;
use super::sync::SpaceSync;
use super::transfers::PassAge;
use super::{ClientError, Notice, Obstacle, ReduceOptions, Reduced, Result, nodes_to_dial};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::hosts::{links, memberships};
use crate::replica::reduction::Reduction;
use crate::replica::{LossCause, Replica};

/// Removes the account from spaces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaving<'a> {
    shared: &'a Shared,
}

impl<'a> Leaving<'a> {
    pub(super) fn new(shared: &'a Shared) -> Leaving<'a> {
        Leaving { shared }
    }

    /// See [`SpaceHandle::leave`](super::SpaceHandle::leave).
    pub(super) async fn leave(self, space: ContentId, force: bool) -> Result<Reduced> {
        self.shared.user_space(space)?;
        let options = ReduceOptions {
            force,
            ..ReduceOptions::default()
        };
        let _lock = self.shared.lock_account().await;
        let update_hosts =
            || options.bound(self.shared, AccountSync::new(self.shared).update_hosts());
        let pass_age = Box::pin(update_hosts()).await.transpose()?;
        let Some(mut entry) = self.shared.entry(space)? else {
            return Ok(Reduced::default());
        };
        let mut replica = self.shared.claim(&entry).await?;
        let pass_age = pass_age.unwrap_or(PassAge::Established);
        let mut reducer =
            Box::pin(self.prepare(&mut entry, &mut replica, options, pass_age)).await?;
        let obstacles = reducer.inspect(departure_obstacles);
        reducer.obstacles().extend(obstacles);
        let reduced = Box::pin(resign(reducer)).await?;
        let reduced = if force {
            reduced
        } else {
            require_confirmation(reduced)?
        };
        if let Some(registry) = self.shared.registry()? {
            let mut registry = registry.lock();
            let now = UnixTime::now();
            for link in links::list(&registry, space) {
                link.delete(&mut registry, now)?;
            }
            // Write the membership if no sync has yet, so that its deletion is recorded.
            record_membership(&mut registry, &entry, None)?;
            memberships::delete(&mut registry, space, now)?;
        }
        let nodes = nodes_to_dial(&entry, &replica.lock());
        replica.remove_from(self.shared.folder())?;
        Box::pin(HostWarnings::new(self.shared).report_renewals(space, &nodes)).await;
        Box::pin(update_hosts()).await.transpose()?;
        Ok(reduced)
    }

    /// Drops a space whose membership was deleted at `left_at`. Returns `false` if the account has
    /// joined again since.
    pub(super) async fn follow_departure(self, space: ContentId, left_at: &Text) -> Result<bool> {
        let Some(mut entry) = self.shared.entry(space)? else {
            return Ok(true);
        };
        if entry.purpose != Purpose::Records {
            return Ok(false);
        }
        let mut replica = self.shared.claim(&entry).await?;
        let has_rejoined =
            entry.invite_secret.is_some() || was_assigned_after(&replica.lock(), left_at);
        if has_rejoined {
            return Ok(false);
        }
        // The user has decided on the other device, which may not have been able to deliver the removal.
        let options = ReduceOptions::FORCED;
        let prepared = self.prepare(&mut entry, &mut replica, options, PassAge::Established);
        let mut reducer = Box::pin(prepared).await?;
        let has_read_a_place = reducer.has_read_a_place();
        for obstacle in std::mem::take(reducer.obstacles()) {
            match obstacle {
                Obstacle::HostNotRead { cause, .. }
                    if has_read_a_place || cause.is_admission_denied() => {}
                // The next sync tries again, so that this device's writes can still reach a host.
                Obstacle::HostNotRead { cause, .. } | Obstacle::UploadFailed { cause, .. } => {
                    return Err(ClientError::DepartureUnconfirmed(Box::new(cause)));
                }
                _ => {}
            }
        }
        if has_read_a_place {
            require_confirmation(Box::pin(resign(reducer)).await?)?;
        }
        let unsent = count_unsent(&replica.lock());
        let withdrawn = count_withdrawn(&replica.lock());
        replica.remove_from(self.shared.folder())?;
        self.shared.notify(Notice::SpaceLeft(space));
        // A withdrawn write can also be unsent, so the sum could count it twice.
        if let count @ 1.. = unsent.max(withdrawn) {
            self.shared.notify(Notice::WritesDiscarded(space, count));
        }
        Ok(true)
    }

    /// Reads every place, and uploads what only this device has.
    async fn prepare<'r>(
        self,
        entry: &'r mut SpaceEntry,
        replica: &'r mut Claim,
        options: ReduceOptions,
        pass_age: PassAge,
    ) -> Result<Reducer<'r>>
    where
        'a: 'r,
    {
        replica.begin_leaving();
        let has_host = !nodes_to_dial(entry, &replica.lock()).is_empty();
        let mut reducer = Reducer::read(self.shared, entry, replica, options, pass_age).await?;
        if !has_host && reducer.inspect(must_resign) {
            reducer.obstacles().push(Obstacle::NoHost);
        }
        let sync = SpaceSync::new(self.shared);
        reducer
            .upload_everything(|entry, replica| sync.maintain(entry, replica))
            .await?;
        let is_viewer = reducer.inspect(is_viewer);
        let is_former_member = reducer.inspect(is_former_member);
        // Such a host already treats the account as a former member.
        let knows_of_removal = |cause: &ClientError| {
            cause.is_former_member() || (is_former_member && cause.is_admission_denied())
        };
        reducer.obstacles().retain(|obstacle| match obstacle {
            Obstacle::HostNotRead { cause, .. } | Obstacle::UploadFailed { cause, .. } => {
                !is_viewer && !knows_of_removal(cause)
            }
            _ => !is_viewer,
        });
        Ok(reducer)
    }
}

/// Writes the account's removal if it needs one, and uploads it.
async fn resign(mut reducer: Reducer<'_>) -> Result<Reduced> {
    if reducer.inspect(must_resign) {
        reducer.write(&Reduction::Leave)?;
    } else {
        reducer.check()?;
    }
    Ok(reducer.upload().await)
}

/// Fails if a host lacks the removal, because nothing sends it once the space is deleted.
fn require_confirmation(mut reduced: Reduced) -> Result<Reduced> {
    // A host that denies admission serves none of the members.
    let mut failures = reduced.unconfirmed_by.iter();
    let Some(index) = failures.position(|(_, cause)| !cause.is_admission_denied()) else {
        return Ok(reduced);
    };
    let (_, cause) = reduced.unconfirmed_by.swap_remove(index);
    Err(ClientError::DepartureUnconfirmed(Box::new(cause)))
}

/// Returns the obstacles that only a departure has.
fn departure_obstacles(replica: &Replica) -> Vec<Obstacle> {
    if is_sole_member(replica) {
        return vec![Obstacle::SoleMember];
    }
    let mut obstacles = Vec::new();
    let founders = replica.gatekeeper().history().current().founders;
    if founders.len() == 1 && replica.is_founder(&replica.device().account().did()) {
        obstacles.push(Obstacle::LastFounder);
    }
    if let unsent @ 1.. = count_unsent(replica) {
        obstacles.push(Obstacle::UnsentWrites(unsent));
    }
    if let lost @ 1.. = count_withdrawn(replica) {
        obstacles.push(Obstacle::LostEdits(lost));
    }
    obstacles
}

/// Counts the lost edits other than conflicts, which an app need not resolve.
fn count_withdrawn(replica: &Replica) -> usize {
    let edits = replica.lost_edits().into_iter();
    edits
        .filter(|edit| replica.loss_cause(edit) != LossCause::Conflict)
        .count()
}

/// Returns whether the account is one of several members (03 §6.2).
fn must_resign(replica: &Replica) -> bool {
    let members = replica.keys().readers();
    members.len() > 1 && members.contains(&replica.device().account().did())
}

/// Counts this device's versions outside the system collections that no peer has confirmed.
fn count_unsent(replica: &Replica) -> usize {
    let store = replica.store();
    let unconfirmed = store.confirmations().unconfirmed();
    let versions = unconfirmed.iter().filter_map(|id| store.get(id));
    versions
        .filter(|version| !is_system(version.collection()))
        .count()
}

fn is_sole_member(replica: &Replica) -> bool {
    replica
        .keys()
        .readers()
        .into_iter()
        .eq([replica.device().account().did()])
}

/// Returns whether the account is a member by an assignment that is dated after `time`.
fn was_assigned_after(replica: &Replica, time: &Text) -> bool {
    let account = Text::from(replica.device().account().did().to_string());
    let state = replica.gatekeeper().history().current();
    let assignments = state.assigned.get(&account).into_iter().flatten();
    let mut versions = assignments.filter_map(|(_, id)| replica.store().get(id));
    versions.any(|version| version.created_at().as_str() > time.as_str())
}

/// Returns whether a replica that has synced shows no present or former membership of its account.
fn is_viewer(replica: &Replica) -> bool {
    let account = replica.device().account().did();
    let is_member = replica.gatekeeper().history().is_member(&account);
    !replica.store().is_empty() && !is_member && !is_former_member(replica)
}
