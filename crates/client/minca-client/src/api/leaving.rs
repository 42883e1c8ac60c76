//! Leaves spaces, on this device and after another device of the account did (03 §6.2).

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::Text;

use super::registry::record_membership;
use super::sync::{PassAge, close_after_error};
use super::{Member, MemberError, Notice, Result, nodes_to_dial};
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::hosts::{links, memberships};
use crate::replica::{Replica, access, cutoff};

impl Member {
    /// Leaves a space: uploads this device's writes and the account's removal, deletes the local
    /// copy and keys, and has the account's other devices and hosts drop the space.
    ///
    /// With `force`, the space is dropped even if no host confirms the removal or no other account
    /// can read the space.
    ///
    /// # Errors
    /// [`MemberError::SoleMember`] or [`MemberError::DepartureUnconfirmed`]. The space is kept.
    pub async fn leave(&mut self, space: ContentId, force: bool) -> Result<()> {
        self.user_space(space)?;
        self.sync_account().await?;
        let Some(mut entry) = self.entry(space)? else {
            return Ok(());
        };
        let mut replica = self.open(&entry)?;
        if let Err(error) = Box::pin(self.resign(&mut entry, &mut replica)).await {
            match error {
                _ if !force => return Err(error),
                MemberError::SoleMember => {}
                error => self.notices.push(Notice::Failed(error)),
            }
        }
        if let Some(mut registry) = self.registry()? {
            let now = UnixTime::now();
            for link in links::list(&registry, space) {
                link.delete(&mut registry, now)?;
            }
            // Write the membership if no sync has yet, so that its deletion is recorded.
            record_membership(&mut registry, &entry, None)?;
            memberships::delete(&mut registry, space, now)?;
        }
        let nodes = nodes_to_dial(&entry, &replica);
        drop(replica);
        self.folder.remove_space(space)?;
        Box::pin(self.report_renewals(space, &nodes)).await;
        self.sync_account().await.map(drop)
    }

    /// Drops a space whose membership was deleted at `left_at`. Returns `false` if the account has
    /// joined again since.
    pub(super) async fn follow_departure(
        &mut self,
        space: ContentId,
        left_at: &Text,
    ) -> Result<bool> {
        let Some(mut entry) = self.entry(space)? else {
            return Ok(true);
        };
        if self.watched.defer_departure(space) {
            return Ok(true);
        }
        let mut replica = self.open(&entry)?;
        let has_rejoined = entry.invite_secret.is_some() || was_assigned_after(&replica, left_at);
        if has_rejoined || entry.purpose != Purpose::Records {
            return Ok(false);
        }
        // The other device may not have been able to deliver the removal.
        match self.resign(&mut entry, &mut replica).await {
            // The only member leaves only by force.
            Ok(()) | Err(MemberError::SoleMember) => {}
            Err(MemberError::DepartureUnconfirmed(cause))
                if cause.is_admission_denied() || matches!(*cause, MemberError::NoHost) => {}
            Err(error) => return Err(error),
        }
        drop(replica);
        self.folder.remove_space(space)?;
        self.notices.push(Notice::SpaceLeft(space));
        Ok(true)
    }

    /// Writes the account's removal and delivers it, unless the account is not a member.
    async fn resign(&mut self, entry: &mut SpaceEntry, replica: &mut Replica) -> Result<()> {
        let account = self.folder.account().did();
        let unconfirmed = |error| MemberError::DepartureUnconfirmed(Box::new(error));
        // Sync with every host first: the removal withdraws the account's versions that it has not
        // seen, and the list of members may be outdated.
        let mut reached = Vec::new();
        let mut failure = MemberError::NoHost;
        for node in nodes_to_dial(entry, replica) {
            match self.pull(entry, &node, replica, PassAge::Established).await {
                Ok(connection) => {
                    // The other members lose access to files that only this device has.
                    self.push(connection, replica, &[])
                        .await
                        .map_err(unconfirmed)?;
                    reached.push(node);
                }
                Err(error) if knows_of_removal(&error, replica) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        if is_sole_member(replica) {
            return Err(MemberError::SoleMember);
        }
        // The other members may not use this account's own hosts.
        let is_shared = |node: &String| {
            entry.invited_nodes.is_empty()
                || entry
                    .invited_nodes
                    .iter()
                    .any(|invited| is_same_node(invited, node))
        };
        let is_member = replica.readers().contains(&account);
        let is_viewer = !is_member
            && !replica.store().is_empty()
            && !replica.gatekeeper().history().is_former_member(&account);
        let has_failed = !matches!(failure, MemberError::NoHost);
        if !is_viewer && (reached.is_empty() || (has_failed && !reached.iter().any(is_shared))) {
            return Err(unconfirmed(failure));
        }
        if !is_member {
            return Ok(());
        }
        let removal = access::remove(&account.to_string(), cutoff::for_account(replica, &account));
        let removal = replica.write(removal, UnixTime::now())?;
        for node in reached {
            let delivered = self.deliver(entry, &node, replica, removal.id()).await;
            delivered.map_err(unconfirmed)?;
        }
        Ok(())
    }

    /// Waits only for the acknowledgement, because a former member never becomes level with a host.
    async fn deliver(
        &self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Replica,
        removal: ContentId,
    ) -> Result<()> {
        let mut connection = self.connect(entry, node, replica).await?;
        let node = connection.node();
        let is_stored = |replica: &Replica| replica.store().is_stored_by(&removal, &node);
        if let Err(error) = connection.drive(replica, self.timeout, is_stored).await {
            let error = close_after_error(connection, replica, error).await;
            return if knows_of_removal(&error, replica) {
                Ok(())
            } else {
                Err(error)
            };
        }
        connection.close(replica).await;
        Ok(())
    }
}

/// Returns whether a failed sync shows that the host treats the account as a former member.
fn knows_of_removal(error: &MemberError, replica: &Replica) -> bool {
    let account = replica.device().account().did();
    error.is_former_member()
        || (error.is_admission_denied()
            && replica.gatekeeper().history().is_former_member(&account))
}

fn is_sole_member(replica: &Replica) -> bool {
    replica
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
