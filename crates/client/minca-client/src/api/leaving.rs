//! Leaves spaces, on this device and after another device of the account did (03 §6.2).

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_sync::message::is_system;

use super::account_sync::AccountSync;
use super::host_notices::HostWarnings;
use super::open_spaces::Claim;
use super::registry::record_membership;
use super::shared::Shared;
use super::transfers::{PassAge, Transfers, close_after_error};
use super::{ClientError, Notice, Result, nodes_to_dial};
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::hosts::{links, memberships};
use crate::replica::{Replica, access, cutoff};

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
    pub(super) async fn leave(self, space: ContentId, force: bool) -> Result<()> {
        self.shared.user_space(space)?;
        let _lock = self.shared.lock_account().await;
        Box::pin(AccountSync::new(self.shared).update_hosts()).await?;
        let Some(mut entry) = self.shared.entry(space)? else {
            return Ok(());
        };
        let mut replica = self.shared.claim(&entry).await?;
        if let Err(error) = Box::pin(self.resign(&mut entry, &mut replica)).await {
            match error {
                _ if !force => return Err(error),
                ClientError::SoleMember => {}
                error => self.shared.notify(Notice::Failed(error)),
            }
        }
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
        Box::pin(AccountSync::new(self.shared).update_hosts())
            .await
            .map(drop)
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
        // The other device may not have been able to deliver the removal.
        match self.resign(&mut entry, &mut replica).await {
            // The only member leaves only by force.
            Ok(()) | Err(ClientError::SoleMember) => {}
            Err(ClientError::DepartureUnconfirmed(cause))
                if cause.is_admission_denied() || matches!(*cause, ClientError::NoHost) => {}
            Err(error) => return Err(error),
        }
        let unsent = count_unsent(&replica.lock());
        replica.remove_from(self.shared.folder())?;
        self.shared.notify(Notice::SpaceLeft(space));
        if unsent > 0 {
            self.shared.notify(Notice::WritesDiscarded(space, unsent));
        }
        Ok(true)
    }

    /// Writes the account's removal and delivers it, unless the account is not a member.
    async fn resign(self, entry: &mut SpaceEntry, replica: &mut Claim) -> Result<()> {
        replica.begin_leaving();
        let account = self.shared.folder().account().did();
        let unconfirmed = |error| ClientError::DepartureUnconfirmed(Box::new(error));
        // Sync with every host first: the removal withdraws the account's versions that it has not
        // seen, and the list of members may be outdated.
        let mut reached = Vec::new();
        let mut failure = ClientError::NoHost;
        let nodes = nodes_to_dial(entry, &replica.lock());
        for node in nodes {
            match Transfers::new(self.shared)
                .pull(entry, &node, replica, PassAge::Established)
                .await
            {
                Ok(connection) => {
                    // The other members lose access to files that only this device has.
                    Transfers::new(self.shared)
                        .push(connection, replica)
                        .await
                        .map_err(unconfirmed)?;
                    reached.push(node);
                }
                Err(error) if knows_of_removal(&error, &replica.lock()) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        if is_sole_member(&replica.lock()) {
            return Err(ClientError::SoleMember);
        }
        // The other members may not use this account's own hosts.
        let is_shared = |node: &String| {
            entry.invited_nodes.is_empty()
                || entry
                    .invited_nodes
                    .iter()
                    .any(|invited| is_same_node(invited, node))
        };
        let is_member = replica.lock().keys().readers().contains(&account);
        let is_viewer = !is_member && was_never_member(&replica.lock());
        let has_failed = !matches!(failure, ClientError::NoHost);
        if !is_viewer && (reached.is_empty() || (has_failed && !reached.iter().any(is_shared))) {
            return Err(unconfirmed(failure));
        }
        if !is_member {
            return Ok(());
        }
        let removal = access::remove(
            &account.to_string(),
            cutoff::for_account(&replica.lock(), &account),
        );
        let removal = replica.lock().write(removal, UnixTime::now())?;
        for node in reached {
            let delivered = self.deliver(entry, &node, replica, removal.id()).await;
            delivered.map_err(unconfirmed)?;
        }
        Ok(())
    }

    /// Waits only for the acknowledgement, because a former member never becomes level with a host.
    async fn deliver(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Claim,
        removal: ContentId,
    ) -> Result<()> {
        let mut connection = Transfers::new(self.shared)
            .connect(entry, node, replica)
            .await?;
        let node = connection.node();
        let is_stored = |replica: &Replica| {
            replica
                .store()
                .confirmations()
                .is_stored_by(&removal, &node)
        };
        if let Err(error) = connection
            .drive(replica, self.shared.timeout(), is_stored)
            .await
        {
            let error = close_after_error(connection, replica, error).await;
            return if knows_of_removal(&error, &replica.lock()) {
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
fn knows_of_removal(error: &ClientError, replica: &Replica) -> bool {
    let account = replica.device().account().did();
    error.is_former_member()
        || (error.is_admission_denied()
            && replica.gatekeeper().history().is_former_member(&account))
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

/// Returns whether a replica that has synced shows no former membership of its account.
fn was_never_member(replica: &Replica) -> bool {
    let account = replica.device().account().did();
    !replica.store().is_empty() && !replica.gatekeeper().history().is_former_member(&account)
}
