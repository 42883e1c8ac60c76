//! Keeps the folder's spaces and the account registry in step (03 §13.2).

use clock::UnixTime;
use minca_record::content_id::ContentId;

use super::{Member, Notice, Result};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::hosts::passes::KnownSpace;
use crate::hosts::registry::is_carrier;
use crate::hosts::{account_spaces, memberships};
use crate::replica::Replica;

impl Member {
    /// Opens the account registry. It exists once the device has used a host or created a link.
    pub(super) fn registry(&mut self) -> Result<Option<Replica>> {
        let id = account_spaces::registry(self.folder.account())?.id();
        self.entry(id)?.map(|entry| self.open(&entry)).transpose()
    }

    pub(super) fn registry_entry(&self) -> Result<SpaceEntry> {
        let space = account_spaces::registry(self.folder.account())?;
        self.account_entry(space, Purpose::Registry)
    }

    pub(super) fn open_registry(&mut self) -> Result<Replica> {
        self.open(&self.registry_entry()?)
    }

    /// Adds the spaces that other devices joined, leaves those that they left, and records this
    /// device's spaces and newest keys. Returns the user spaces and the ids of the departed ones.
    pub(super) async fn follow_registry(&mut self) -> Result<(Vec<KnownSpace>, Vec<ContentId>)> {
        let now = UnixTime::now();
        let mut registry = self.open_registry()?;
        for listed in memberships::list(&registry, now) {
            if let Err(error) = self.add_listed_space(listed) {
                self.notices.push(Notice::Failed(error));
            }
        }
        let (mut departed, mut departing) = (Vec::new(), Vec::new());
        for (space, left_at) in memberships::departures(&registry) {
            match Box::pin(self.follow_departure(space, &left_at)).await {
                Ok(true) => departed.push(space),
                Ok(false) => {}
                Err(error) => {
                    departing.push(space);
                    self.notices.push(Notice::Failed(error));
                }
            }
        }
        let mut spaces = Vec::new();
        for entry in self.user_spaces()? {
            if departing.contains(&entry.space.id()) {
                continue;
            }
            // One damaged space must not keep the others from their hosts.
            match self.record_membership(&mut registry, &entry) {
                Ok(known) => spaces.push(known),
                Err(error) => self.notices.push(Notice::Failed(error)),
            }
        }
        Ok((spaces, departed))
    }

    /// Adds a membership's space, or only its key if the device has the space and its own nodes.
    fn add_listed_space(&mut self, mut listed: SpaceEntry) -> Result<()> {
        let id = listed.space.id();
        if self.entry(id)?.is_some() {
            listed.nodes.clear();
        }
        if self.add_or_merge(listed)? {
            self.notices.push(Notice::SpaceAdded(id));
        }
        Ok(())
    }

    /// Writes a space's membership, unless the account is no longer a member.
    pub(super) fn record_membership(
        &mut self,
        registry: &mut Replica,
        entry: &SpaceEntry,
    ) -> Result<KnownSpace> {
        let replica = self.folder.replica(entry)?;
        let account = self.folder.account().did();
        // Keep the pass until a host has stored the change that removes the account. Otherwise the
        // host would drop the space before it could relay that change to the other members.
        let has_left = entry.invite_secret.is_none()
            && replica.gatekeeper().history().is_former_member(&account)
            && replica
                .store()
                .unconfirmed(&replica.device().did())
                .is_empty();
        if !has_left {
            // Every device derives the account's own hosts from the registry.
            let mut nodes = entry.nodes.clone();
            nodes.retain(|node| !is_carrier(registry, node));
            let nodes = (&nodes[..], &entry.invited_nodes[..]);
            memberships::save(registry, &replica, nodes, UnixTime::now())?;
        }
        let space = replica.space().clone();
        Ok(KnownSpace { space, has_left })
    }
}
