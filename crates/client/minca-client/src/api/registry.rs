//! Keeps the folder's spaces and the account registry in step (03 §13.2).

use clock::UnixTime;
use minca_record::derive::SpaceKey;

use super::{Member, Notice, Result};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::hosts::registry::is_carrier;
use crate::hosts::{account_spaces, memberships, retirements};
use crate::replica::Replica;

impl Member {
    /// Opens the account registry. It exists once the device has used a host or created a link.
    pub(super) fn registry(&mut self) -> Result<Option<Replica>> {
        let id = account_spaces::registry(self.folder.account())?.id();
        self.entry(id)?.map(|_| self.open_registry()).transpose()
    }

    pub(super) fn registry_entry(&self) -> Result<SpaceEntry> {
        let space = account_spaces::registry(self.folder.account())?;
        self.account_entry(space, Purpose::Registry)
    }

    pub(super) fn open_registry(&mut self) -> Result<Replica> {
        self.open(&self.registry_entry()?)
    }

    /// Adds the spaces that other devices joined, leaves those that they left, and records this
    /// device's spaces. One space's failure is a notice, so that it does not affect the others.
    pub(super) async fn follow_registry(&mut self) -> Result<()> {
        let now = UnixTime::now();
        let mut registry = self.open_registry()?;
        for listed in memberships::list(&registry, now) {
            if let Err(error) = self.add_listed_space(listed) {
                self.notices.push(Notice::Failed(error));
            }
        }
        for space in retirements::list(&registry) {
            self.folder.retire_space(space)?;
        }
        self.follow_addresses(&registry)?;
        let mut spaces = self.user_spaces()?;
        for (space, left_at) in memberships::departures(&registry) {
            let has_left = Box::pin(self.follow_departure(space, &left_at)).await;
            if !matches!(has_left, Ok(false)) {
                spaces.retain(|entry| entry.space.id() != space);
            }
            self.notices.extend(has_left.err().map(Notice::Failed));
        }
        for entry in spaces {
            record_membership(&mut registry, &entry, None)?;
        }
        Ok(())
    }

    fn add_listed_space(&mut self, listed: SpaceEntry) -> Result<()> {
        let id = listed.space.id();
        if self.add_or_merge(listed)? {
            self.notices.push(Notice::SpaceAdded(id));
        }
        Ok(())
    }
}

/// Writes a space's membership; see [`memberships::save`].
pub(super) fn record_membership(
    registry: &mut Replica,
    entry: &SpaceEntry,
    current_key: Option<&SpaceKey>,
) -> Result<()> {
    // Every device derives the account's own hosts from the registry.
    let mut nodes = entry.nodes.clone();
    nodes.retain(|node| !is_carrier(registry, node));
    let nodes = (&nodes[..], &entry.invited_nodes[..]);
    Ok(memberships::save(
        registry,
        &entry.space,
        current_key,
        nodes,
        UnixTime::now(),
    )?)
}
