//! Founds, finds and joins the successor of a private space, and retires the old space (03 §2.7).
//! `replica/succession.rs` explains how the successor is derived.

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;

use crate::account::{nodes_to_dial, record_membership};
use crate::api::components::Components;
use crate::folder::entry::SpaceEntry;
use crate::model::space::Space;
use crate::network::hosting::{links, retirements};
use crate::replica::succession::{is_by_founder, successor_key, successor_of};
use crate::replica::{Replica, mirrors};
use crate::reports::{ClientError, Result};
use crate::sync::sessions::{fetch_access_history, offline_error};

/// The search for a successor ends after this many spaces in a row of which no host or mirror
/// knows. A host may have forgotten a space that it deleted, so one such space does not prove that
/// the chain ends there.
const MAX_UNKNOWN_SPACES: usize = 4;

/// The search ends after this many spaces in any case, whatever a host claims about them.
const MAX_SEARCHED_SPACES: usize = 100;

/// A space that continues one of the account's spaces, directly or through other successors.
#[derive(Debug)]
pub struct Successor {
    entry: SpaceEntry,
    /// The key that follows from the old space's current key, as far as this device knows that key.
    derived_key: Option<SpaceKey>,
}

/// What a sync has shown about the space whose successor is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// A host does not serve the space, as happens after the founder has retired the space.
    Denied,
    /// No host refused to serve the space.
    NotDenied,
}

/// What the hosts say about a possible successor.
enum Probe {
    /// A host serves the space to this account. The replica has its access history.
    Served(Box<Replica>),
    /// A host has stored the space, but no longer serves it.
    Ended,
    Unknown,
}

/// Replaces a space by its successor. [`Manual::succession`](super::Manual::succession) returns it.
#[derive(Clone, Copy, Debug)]
pub struct Succession<'a> {
    parts: &'a Components,
}

impl<'a> Succession<'a> {
    pub(super) fn new(parts: &'a Components) -> Succession<'a> {
        Succession { parts }
    }

    /// Founds the successor of `old` with the same members and roles, or completes an interrupted
    /// attempt. This needs no network. All devices of the founder found the same space.
    ///
    /// # Errors
    /// [`ClientError::Write`] if the account is not a founder or the old space's key must be
    /// changed first, or a local failure.
    pub fn found_successor(self, old: &Replica) -> Result<Replica> {
        let entry = self.successor_entry(old, successor_of(old.space())?)?;
        let id = entry.space.id();
        self.parts.spaces.folder().extend_mirrors(id);
        self.parts.joining.add_space(entry)?;
        let mut replica = self.parts.spaces.open_exclusively(id)?;
        replica.inheritance().inherit_access(old, UnixTime::now())?;
        Ok(replica)
    }

    /// Looks for the newest successor of `old` that this account can reach. Writes nothing, and
    /// asks the hosts only if there is a sign that the space was replaced. A space counts only if
    /// it has a version that the founder has signed, because former members can derive its id. Its
    /// contents may be incomplete.
    ///
    /// # Errors
    /// A local failure. An unreachable host is skipped.
    pub async fn find_successor(
        self,
        old: &Replica,
        admission: Admission,
    ) -> Result<Option<Successor>> {
        let is_suspected = admission == Admission::Denied
            || old.has_named_successor()
            || self.parts.spaces.folder().is_retired(old.space().id())?;

        let mirrors = self.parts.spaces.folder().mirrors()?;
        let mut blob_stores: Vec<_> = mirrors
            .iter()
            .map(|path| mirrors::blob_store(path))
            .collect();
        if is_suspected {
            blob_stores.push(self.parts.spaces.folder().blob_store()?);
        }
        if blob_stores.is_empty() {
            return Ok(None);
        }

        let mut nodes = nodes_to_dial(&self.parts.spaces.folder().space(old.space().id())?, old);
        nodes.retain(|_| is_suspected);

        let mut space = old.space().clone();
        let mut derived_key = space.current_key().cloned();
        let mut found = None;
        let mut unknown_spaces = 0;

        for _ in 0..MAX_SEARCHED_SPACES {
            let Ok(next) = successor_of(&space) else {
                break;
            };
            space = next;
            derived_key = derived_key.as_ref().map(successor_key);

            let id = space.id();
            let mut entry = self.successor_entry(old, space.clone())?;

            let probe = if self.parts.spaces.folder().is_retired(id)? {
                Probe::Ended
            } else {
                Box::pin(self.probe(&space, derived_key.as_ref(), &mut nodes)).await
            };
            let is_local = || {
                let mut roots = blob_stores.iter();
                roots.any(|root| mirrors::has_founders_version(root, &space))
            };

            let mut is_newest = false;
            match probe {
                Probe::Served(replica) => {
                    is_newest = !replica.has_named_successor();
                    // A viewer is admitted only on the current key.
                    if let Some(key) = &derived_key
                        && replica.lists_key(&key.key_id(), &key.read_key().did())
                    {
                        entry.space.add_key(key.clone());
                    }
                }
                Probe::Ended => {
                    unknown_spaces = 0;
                    continue;
                }
                Probe::Unknown if is_local() => {}
                Probe::Unknown => {
                    unknown_spaces += 1;
                    if unknown_spaces == MAX_UNKNOWN_SPACES {
                        break;
                    }
                    continue;
                }
            }

            unknown_spaces = 0;
            found = Some(Successor {
                entry,
                derived_key: derived_key.clone(),
            });
            if is_newest {
                break;
            }
        }

        Ok(found)
    }

    /// Adds a successor to the account, syncs it with the hosts that serve it, and opens it. The
    /// replica may lack records or the current key, so the caller must check its contents.
    ///
    /// # Errors
    /// A local failure.
    pub async fn join_successor(self, successor: Successor) -> Result<Replica> {
        let id = successor.entry.space.id();
        self.parts.spaces.folder().extend_mirrors(id);
        self.parts.joining.add_space(successor.entry)?;
        Box::pin(self.parts.syncer.sync(id, &[]))
            .await
            .or_else(ClientError::into_outcomes)?;
        let mut replica = self.parts.spaces.open_exclusively(id)?;
        replica
            .inheritance()
            .learn_inherited_key(successor.derived_key.as_ref());
        self.parts.spaces.folder().update_space(id, |entry| {
            for key in replica.space().space_keys() {
                entry.space.add_key(key.clone());
            }
        })?;
        Ok(replica)
    }

    /// Ends the hosting of a space for this account, and hides the space from the account's lists.
    /// Unlike [`leave`](crate::SpaceHandle::leave), this deletes nothing on any device. The next
    /// sync tells the hosts, which then retain the space for their usual period (08 §11.2).
    ///
    /// # Errors
    /// A local failure.
    pub fn retire(self, space: ContentId) -> Result<()> {
        self.parts.spaces.update_registry(|registry| {
            let now = UnixTime::now();
            for link in links::list(registry, space) {
                link.delete(registry, now)?;
            }
            // The other devices learn of the account's spaces only from the registry.
            for entry in self.parts.spaces.user_spaces()? {
                record_membership(registry, &entry, None)?;
            }
            Ok(retirements::add(registry, space, now)?)
        })?;
        Ok(self.parts.spaces.folder().retire_space(space)?)
    }

    /// Returns an entry for `successor` with the hosts of `old`.
    fn successor_entry(self, old: &Replica, successor: Space) -> Result<SpaceEntry> {
        let old = self.parts.spaces.folder().space(old.space().id())?;
        Ok(SpaceEntry {
            invited_nodes: old.invited_nodes,
            ..SpaceEntry::new(successor, old.nodes)
        })
    }

    /// Asks `nodes` for the access history of `space`, and removes the nodes that do not answer.
    async fn probe(
        self,
        space: &Space,
        derived_key: Option<&SpaceKey>,
        nodes: &mut Vec<String>,
    ) -> Probe {
        let mut space = space.clone();
        if let Some(key) = derived_key {
            space.add_key(key.clone());
        }

        let mut probe = Probe::Unknown;
        for node in nodes.clone() {
            let account = self.parts.spaces.folder().account();
            let timeout = Some(self.parts.transfers.timeout());
            match Box::pin(fetch_access_history(space.clone(), account, &node, timeout)).await {
                Ok(replica) => {
                    let is_founded = replica
                        .store()
                        .versions()
                        .any(|version| is_by_founder(&version, &space));
                    if is_founded {
                        return Probe::Served(replica);
                    }
                }
                Err(error) if error.is_admission_denied() || error.is_former_member() => {
                    if Box::pin(offline_error(&node, space.id())).await.is_some() {
                        probe = Probe::Ended;
                    }
                }
                Err(_) => nodes.retain(|other| *other != node),
            }
        }

        probe
    }
}
