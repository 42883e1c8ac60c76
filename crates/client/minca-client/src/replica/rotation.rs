//! Decides when a device changes a private space's key on its own (03 §9.2, §9.3).
//!
//! `keyDue` alone is not enough, because it can outlive every key change: once an assignment is
//! struck, each later change that descends from it still counts its target as a key holder. So the
//! key is changed only for a reason that the change removes. All reasons are read from stored
//! versions, so devices agree on them and a restart changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use minca_access::history::State;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};
use minca_record::note::{Note, Requirement};
use minca_record::requirement::ACCESS_CHANGE;
use minca_record::version::Version;

use super::Replica;
use crate::replica::protocol::gatekeeper::{author_account, parse_did};

/// The access collections whose changes add or remove readers.
const MEMBERSHIP_COLLECTIONS: [&str; 3] = ["sys.assign", "sys.remove", "sys.stepdown"];

impl Replica {
    /// Borrows the replica as [`KeyExposure`].
    pub fn key_exposure(&self) -> KeyExposure<'_> {
        KeyExposure { replica: self }
    }
}

/// Decides whether a former member has the space key, and who can change that key.
#[derive(Clone, Copy, Debug)]
pub struct KeyExposure<'a> {
    replica: &'a Replica,
}

impl<'a> KeyExposure<'a> {
    /// Returns whether this account may change the key, and this device has the first key.
    pub fn can_change_key(self) -> bool {
        let space = self.replica.space();
        let account = self.replica.device.account().did();
        space.first_key().is_some() && self.key_managers().contains(&account)
    }

    /// Returns the members that may change the key.
    pub fn key_managers(self) -> Arc<BTreeSet<Did>> {
        let keys = self.replica.keys();
        let history_len = self.replica.gatekeeper().history().len();
        self.replica.key_managers.get(history_len, || {
            Arc::new(keys.accounts_allowed_to_change_key(&keys.readers()))
        })
    }

    /// Returns whether a former reader may have the current key, and a key change would fix that.
    pub fn is_key_exposed(self) -> bool {
        let inputs = self.replica.keys().inputs();
        self.replica.key_exposed.get(inputs, || {
            let state = self.replica.gatekeeper().state();
            state.keys.last().is_some_and(|key| {
                (state.key_due && self.has_unseen_departure(&state, key.event))
                    || self.has_box_for_non_reader(&state, &key.key_id)
                    || self.is_key_reverted(&state, key.event)
            })
        })
    }

    /// Returns the stored assignments, removals and stepdowns, each with the account that it
    /// affects.
    pub(super) fn membership_changes(self) -> impl Iterator<Item = (&'a Text, &'a Version)> {
        let changes = MEMBERSHIP_COLLECTIONS.iter();
        let changes = changes.flat_map(|collection| self.replica.store.resident_in(collection));
        changes.filter_map(|change| {
            let account = change.body()?.as_object()?.get("did")?.as_text()?;
            Some((account, &**change))
        })
    }

    /// Returns whether `key_change` has not seen an applied change to a non-reader that may have
    /// its key. The next key change sees all of them.
    fn has_unseen_departure(self, state: &State, key_change: ContentId) -> bool {
        let change = self.replica.store.get(&key_change);
        let seen = change.as_deref().map(Version::seen);
        // An account that had already left can sign any number of backdated departures.
        let was_member = |account: &Text| {
            let account = parse_did(account);
            let mut history = self.replica.gatekeeper().history();
            account.and_then(|account| history.was_member(&account, seen.unwrap_or_default()))
        };
        self.membership_changes().any(|(account, change)| {
            let body = change.body().and_then(Value::as_object);
            let is_assignment = change.collection() == "sys.assign"
                && body.and_then(|body| body.get("assigned")) == Some(&true.into());
            let is_seen = self
                .replica
                .gatekeeper()
                .history()
                .saw(&key_change, &change.id());
            !is_seen
                && !is_reader(state, account)
                && self.replica.stands(change)
                && (is_assignment || was_member(account) == Some(true))
        })
    }

    /// Returns whether a manager shared the key with an account that is no longer a reader. This
    /// covers an account whose assignment a revoke struck, since no key change sees a revoke.
    fn has_box_for_non_reader(self, state: &State, key_id: &Text) -> bool {
        let senders: BTreeSet<Did> = self
            .replica
            .keys()
            .boxes()
            .filter(|(_, key_box)| {
                *key_id == key_box.key_id && !is_reader(state, &key_box.to.into())
            })
            .filter(|(version, _)| {
                self.replica.stands(version) && self.note_allows_key_change(version)
            })
            .filter_map(|(version, _)| author_account(version))
            .collect();
        !senders.is_empty()
            && !self
                .replica
                .keys()
                .accounts_allowed_to_change_key(&senders)
                .is_empty()
    }

    /// Returns whether the note of a version's author would also permit a key change (01 §8).
    fn note_allows_key_change(self, version: &Version) -> bool {
        let space = self.replica.space().id().to_string();
        let required = Requirement {
            command: ACCESS_CHANGE,
            space: Some(&space),
            arguments: Object::from([("space", &*space), ("collection", "sys.key")]),
        };
        version.proof().is_none_or(|proof| {
            let author = parse_did(version.author());
            let note = author.and_then(|author| Note::check(proof, &author).ok());
            note.is_some_and(|note| note.grants(&required))
        })
    }

    /// Returns whether the key of `key_change` is current again because its replacement was struck.
    /// That readmits all readers that the replacement locked out.
    fn is_key_reverted(self, state: &State, key_change: ContentId) -> bool {
        self.replica.keys().struck_keys(state).iter().any(|struck| {
            key_change == self.replica.space().id()
                || self
                    .replica
                    .gatekeeper()
                    .history()
                    .saw(&struck.event, &key_change)
        })
    }
}

fn is_reader(state: &State, account: &Text) -> bool {
    state.founders.contains(account) || state.assigned.contains_key(account)
}
