//! Leaves spaces, on this device and after another device of the account did (03 §6.2).

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::Text;

use super::sync::{Hosting, close_after_error};
use super::{Member, MemberError, Notice, Result, nodes_to_dial};
use crate::client::reconnect::DisconnectReason;
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::hosts::{links, memberships};
use crate::replica::{Replica, access, cutoff};

/// The close code with which a host disconnects a former member (04 §6.3).
const FORMER_MEMBER: DisconnectReason = DisconnectReason::Closed(1000);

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
            memberships::save(&mut registry, &replica, (&[], &[]), now)?;
            memberships::delete(&mut registry, space, now)?;
        }
        drop(replica);
        self.folder.remove_space(space)?;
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
        let mut replica = self.open(&entry)?;
        let has_rejoined = entry.invite_secret.is_some() || was_assigned_after(&replica, left_at);
        if has_rejoined || entry.purpose != Purpose::Records {
            return Ok(false);
        }
        // The other device may not have been able to deliver the removal.
        match self.resign(&mut entry, &mut replica).await {
            Err(MemberError::DepartureUnconfirmed(error))
                if !error.is_admission_denied() && !matches!(*error, MemberError::NoHost) =>
            {
                return Err(MemberError::DepartureUnconfirmed(error));
            }
            _ => drop(replica),
        }
        self.folder.remove_space(space)?;
        self.notices.push(Notice::SpaceLeft(space));
        Ok(true)
    }

    /// Writes the account's removal and delivers it to at least one host, unless the account is not
    /// a member.
    async fn resign(&self, entry: &mut SpaceEntry, replica: &mut Replica) -> Result<()> {
        let account = self.folder.account().did();
        let is_settled = |replica: &Replica| {
            !replica.readers().contains(&account)
                && replica
                    .store()
                    .unconfirmed(&replica.device().did())
                    .is_empty()
        };
        if is_settled(replica) {
            return Ok(());
        }
        let mut result = Err(MemberError::NoHost);
        for node in nodes_to_dial(entry, replica) {
            let delivered = match self.deliver_removal(entry, &node, replica).await {
                // Either way, the host already knows that the account is out.
                Err(error) if error.disconnect_reason() == Some(FORMER_MEMBER) => Ok(()),
                Err(error)
                    if error.is_admission_denied() && !replica.readers().contains(&account) =>
                {
                    Ok(())
                }
                other => other,
            };
            result = result.or(delivered);
        }
        if is_sole_member(replica) {
            return Err(MemberError::SoleMember);
        }
        result.map_err(|error| MemberError::DepartureUnconfirmed(Box::new(error)))
    }

    async fn deliver_removal(
        &self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Replica,
    ) -> Result<()> {
        let account = self.folder.account().did();
        let mut connection = self
            .pull(entry, node, replica, Hosting::Established)
            .await?;
        if replica.readers().contains(&account) && !is_sole_member(replica) {
            let cutoff = cutoff::for_account(replica, &account);
            let removal = replica.write(
                access::remove(&account.to_string(), cutoff),
                UnixTime::now(),
            )?;
            let node = connection.node();
            // A former member is sent only the acknowledgement, so it never becomes level.
            let stored = async {
                connection.push(replica, &removal).await?;
                let is_stored =
                    |replica: &Replica| replica.store().is_stored_by(&removal.id(), &node);
                connection.drive(replica, self.timeout, is_stored).await
            };
            if let Err(error) = stored.await {
                return Err(close_after_error(connection, replica, error).await);
            }
        }
        connection.close(replica).await;
        Ok(())
    }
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
