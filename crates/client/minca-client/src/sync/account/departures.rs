//! Ends the account's membership of a space, also after another device of the account has left it
//! (03 §6.2).

use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::json::Text;

use crate::account::{Claim, Spaces};
use crate::folder::entry::Purpose;
use crate::replica::reduction::Reduction;
use crate::replica::{LossCause, Replica};
use crate::reports::{ClientError, Notice, Obstacle, Result};
use crate::sync::sessions::{PassAge, Transfers};
use crate::sync::space::{ReduceOptions, Reduced, Reducer, SingleSync, is_former_member};

/// Takes this device out of spaces.
#[derive(Clone)]
pub(crate) struct Departures {
    single: Arc<SingleSync>,
    transfers: Arc<Transfers>,
    spaces: Arc<Spaces>,
}

impl Departures {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        transfers: Arc<Transfers>,
        single: Arc<SingleSync>,
    ) -> Departures {
        Departures {
            single,
            transfers,
            spaces,
        }
    }

    /// Drops a space whose membership was deleted at `left_at`. Returns `false` if the account has
    /// joined again since.
    pub(super) async fn follow(&self, space: ContentId, left_at: &Text) -> Result<bool> {
        let Some(entry) = self.spaces.entry(space)? else {
            return Ok(true);
        };
        if entry.purpose != Purpose::Records {
            return Ok(false);
        }

        let replica = self.spaces.claim(&entry).await?;
        if entry.invite_secret.is_some()
            || replica.read(|replica| was_assigned_after(replica, left_at))?
        {
            return Ok(false);
        }

        // The user has decided on the other device, which may not have been able to deliver the
        // removal.
        let mut reducer =
            Box::pin(self.prepare(&replica, ReduceOptions::FORCED, PassAge::Established)).await?;
        let has_read_a_place = reducer.has_read_a_place()?;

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

        // A withdrawn write can also be unsent, so the sum could count it twice.
        let discarded =
            replica.read(|replica| replica.unsent_writes().len().max(count_withdrawn(replica)))?;
        replica.remove_from(self.spaces.folder())?;
        self.spaces.notify(Notice::SpaceLeft(space));
        if discarded > 0 {
            self.spaces
                .notify(Notice::WritesDiscarded(space, discarded));
        }
        Ok(true)
    }

    /// Syncs with the hosts that `reducer` has read, which uploads this device's writes and files.
    pub(crate) async fn upload_everything(&self, reducer: &mut Reducer<'_>) {
        for url in reducer.read_hosts().to_vec() {
            if let Err(cause) = self.single.sync_with(reducer.replica(), &url).await {
                reducer
                    .obstacles()
                    .push(Obstacle::UploadFailed { url, cause });
            }
        }
    }

    /// Reads every place, and uploads what only this device has.
    pub(crate) async fn prepare<'a>(
        &'a self,
        replica: &'a Claim,
        options: ReduceOptions,
        pass_age: PassAge,
    ) -> Result<Reducer<'a>> {
        replica.begin_leaving();
        let mut reducer =
            Reducer::read(&self.spaces, &self.transfers, replica, options, pass_age).await?;

        if reducer.hosts()?.is_empty() && replica.read(must_resign)? {
            reducer.obstacles().push(Obstacle::NoHost);
        }
        self.upload_everything(&mut reducer).await;

        let is_viewer = replica.read(is_viewer)?;
        let is_former_member = replica.read(is_former_member)?;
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
pub(crate) async fn resign(mut reducer: Reducer<'_>) -> Result<Reduced> {
    if reducer.replica().read(must_resign)? {
        reducer.write(&Reduction::Leave)?;
    } else {
        reducer.check()?;
    }
    reducer.upload().await
}

/// Fails if a host lacks the removal, because nothing sends it once the space is deleted.
pub(crate) fn require_confirmation(mut reduced: Reduced) -> Result<Reduced> {
    // A host that denies admission serves none of the members.
    let mut failures = reduced.unconfirmed_by.iter();
    let Some(index) = failures.position(|(_, cause)| !cause.is_admission_denied()) else {
        return Ok(reduced);
    };
    let (_, cause) = reduced.unconfirmed_by.swap_remove(index);
    Err(ClientError::DepartureUnconfirmed(Box::new(cause)))
}

/// Returns the obstacles that only a departure has.
pub(crate) fn departure_obstacles(replica: &Replica) -> Vec<Obstacle> {
    if is_sole_member(replica) {
        return vec![Obstacle::SoleMember];
    }
    let mut obstacles = Vec::new();
    let founders = replica.gatekeeper().history().current().founders;
    if founders.len() == 1 && replica.is_founder(&replica.device().account().did()) {
        obstacles.push(Obstacle::LastFounder);
    }
    if let unsent @ 1.. = replica.unsent_writes().len() {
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
