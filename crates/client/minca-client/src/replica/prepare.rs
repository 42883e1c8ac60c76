//! Turns a [`Write`] into a signed version: fills in its key, position, `seen` heads and `retain`
//! flag, and checks permissions before anything is stored.

use std::cmp::Reverse;

use clock::UnixTime;
use minca_access::history::{Refusal, Requirement, State, Status, Verdict};
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::json::{Object, Text, Value};
use minca_record::requirement::is_access_collection;
use minca_record::rules::has_rules;
use minca_record::version::{MAX_SEEN, VerifiedVersion, Version, check_owner};

use super::{Replica, Write, WriteError, rules, validation};
use crate::model::identity::randomness::random_bytes;
use crate::model::space::draft::{Draft, Position, new_record_key};
use crate::replica::protocol::gatekeeper;

/// Collections whose versions a writer retains by convention, although hosts do not require it (02
/// §4.5).
const RETAINED_BY_CONVENTION: [&str; 3] = ["sys.profile", "sys.memberkey", "sys.box"];

impl Replica {
    /// Borrows the replica as [`Drafter`].
    pub fn drafter(&mut self) -> Drafter<'_> {
        Drafter { replica: self }
    }

    /// Returns the access history heads for the `seen` field of a new version in `collection`.
    ///
    /// If there are more than 64, it first chooses heads that descend from the changes that matter
    /// most. The rest are the newest by timestamp, since the history does not order heads
    /// (03 §3.2).
    pub fn heads(&self, collection: &str) -> Vec<ContentId> {
        self.heads_for(&Write::new(collection, None, None))
    }

    /// Like [`heads`](Replica::heads), and prefers the changes that `write` names.
    fn heads_for(&self, write: &Write) -> Vec<ContentId> {
        let mut heads = self.gatekeeper().history().heads();
        if heads.len() <= MAX_SEEN {
            return heads;
        }
        heads.sort_by_cached_key(|id| Reverse(self.store.get(id).map(|version| version.item())));
        let important = self.important_changes(write);
        let mut history = self.gatekeeper().history();
        let mut chosen = Vec::new();
        for change in important.iter().chain(&heads) {
            let mut covers = |head: &ContentId| head == change || history.saw(head, change);
            if chosen.len() < MAX_SEEN && !chosen.iter().any(&mut covers) {
                chosen.extend(heads.iter().copied().find(covers));
            }
        }
        chosen
    }

    /// Returns the access changes that a write should see, most important first: those that it
    /// names, those that its permissions and key depend on, then all roles, reductions and
    /// assignments. Assignments come last, because anyone who has an invite can add them.
    fn important_changes(&self, write: &Write) -> Vec<ContentId> {
        let account = Text::from(self.device.account().did().to_string());
        let state = self.gatekeeper().history().current();
        let own = self.key_exposure().membership_changes();
        let own = own.filter(|(target, change)| **target == account && self.stands(change));
        let mut changes = named_changes(&state, write);
        changes.extend(own.map(|(_, change)| change.id()));
        let roles = state.assigned.get(&account).into_iter().flatten();
        let roles = roles.filter_map(|(role, _)| state.roles.get(role));
        changes.extend(roles.flatten().map(|role| role.event));
        let definition = state.definitions.get(&Text::from(&*write.collection));
        changes.extend(definition.map(|definition| definition.event));
        changes.extend(state.keys.last().map(|key| key.event));
        changes.extend(state.roles.values().flatten().map(|role| role.event));
        changes.extend(self.gatekeeper().history().reductions());
        changes.extend(state.assigned.values().flat_map(|roles| roles.values()));
        changes
    }
}

/// Returns the changes in force for the account and the invite that `write` names. A reduction or a
/// join that has not seen them is refused (03 §4.5).
fn named_changes(state: &State, write: &Write) -> Vec<ContentId> {
    let Some(body) = write.body.as_ref().and_then(Value::as_object) else {
        return Vec::new();
    };
    let opening = |invite: &Object| Some(state.invites.get(invite.get("key")?.as_text()?)?.event);

    match write.collection.as_str() {
        "sys.assign" | "sys.remove" => {
            let account = body.get("did").and_then(Value::as_text);
            let roles = account.and_then(|account| state.assigned.get(account));
            let assignments = roles.into_iter().flatten().map(|(_, id)| *id);
            let invite = body.get("invite").and_then(Value::as_object);
            assignments.chain(invite.and_then(opening)).collect()
        }
        "sys.invite" => opening(body).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Builds, signs and checks a replica's new versions.
#[derive(Debug)]
pub struct Drafter<'a> {
    replica: &'a mut Replica,
}

impl Drafter<'_> {
    /// Builds, signs and checks a version like [`write`](Replica::write), but does not store it or
    /// use up a line position.
    ///
    /// # Errors
    /// [`WriteError`] if the version is invalid or the account may not write it.
    pub fn prepare(&mut self, write: Write, now: UnixTime) -> Result<Version, WriteError> {
        validation::check_write(self.replica, &write)?;
        let encrypts = write.body.is_some() && self.replica.space().seals(&write.collection);
        if encrypts
            && self.replica.key_exposure().is_key_exposed()
            && self.replica.key_exposure().can_change_key()
        {
            return Err(WriteError::KeyChangeDue);
        }
        self.sign_if_allowed(write, now)
    }

    /// Signs a version and checks it as a peer would, without the checks that apply only to local
    /// writes.
    pub(super) fn sign_if_allowed(
        &mut self,
        write: Write,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let draft = self.draft(write, now)?;
        let version = Version::from_json(Value::from(draft.sign(self.replica.device.key())))?;
        self.check_allowed(&version)?;
        Ok(version)
    }

    /// Builds the unsigned draft that [`write`](Replica::write) would sign, so that tests can
    /// modify it. Does not check permissions or use up a line position.
    ///
    /// # Errors
    /// [`WriteError`] if the device key is retired, or a key that the version needs is missing.
    pub fn draft(&mut self, write: Write, now: UnixTime) -> Result<Draft, WriteError> {
        let replica = &mut *self.replica;
        if replica.device_key_reused {
            return Err(WriteError::DeviceKeyReused);
        }

        let root = replica.device.account().did();
        let collection = write.collection.as_str();
        let heads = replica.heads_for(&write);
        let gatekeeper = replica.sync.gatekeeper();
        let space = gatekeeper.space();
        let store = &replica.store;

        let seen = write.seen.as_ref().unwrap_or(&heads);
        let (status, definition_body) = gatekeeper.definition_with_body(collection, seen, store);
        let mut derived_key = None;
        let mut tags = write.tags.clone();
        if let Some(definition) = status.definition() {
            derived_key = rules::one_per_key(replica, definition, &write, &root)?;
            tags = rules::required_tags(space, definition, &write)?;
        }

        let key = match write.key.clone().or(derived_key) {
            Some(key) => key,
            // `sys.*` collections do not use owned keys (02 §4.1).
            None if !has_rules(collection) => {
                hex::encode(&random_bytes::<16>(&mut *replica.randomness)?)
            }
            None => new_record_key(&root, collection, &mut *replica.randomness)?,
        };

        // Peers would not accept a successor of a version in another collection or a refused chain.
        // A final record has no successors, so one that was withdrawn is created again.
        let is_final = rules::is_final(&status);
        let previous = replica.latest_version(collection, &key, |version| {
            !gatekeeper.is_chain_refused(version, store) && (!is_final || replica.stands(version))
        });
        let position = previous.as_deref().map_or(Position::FIRST, Position::after);

        // A version that does not become current keeps its body only with `retain`.
        let current = store.current(&key);
        let may_be_superseded = current.is_some_and(|current| current.seq() >= position.seq);
        let retain = write.retain
            || may_be_superseded
            || should_retain(&write, definition_body.as_ref(), position.seq);

        let log = store
            .lines()
            .next_position(&replica.device.did(), collection);
        let mut draft = Draft::new(space.id(), collection, &key, position, log, now);
        match write.body {
            None => draft = draft.delete(),
            Some(body) => {
                if !space.seals(collection) {
                    draft = draft.list("links", write.links.clone());
                }
                let randomness = &mut *replica.randomness;
                let body = space.seal(collection, &key, body, write.links, randomness)?;
                draft = draft.body(body).list("files", write.files);
            }
        }

        draft = draft.list("tags", tags);
        if retain {
            draft = draft.set("retain", true);
        }

        // Without heads, keep the draft's default `seen`, which lists only the constitution.
        if write.seen.is_some() || !heads.is_empty() {
            draft = draft.list(
                "seen",
                seen.iter().map(|id| id.to_string().into()).collect(),
            );
        }
        if let Some(note) = replica.note(now)? {
            draft = draft.set("proof", note);
        }

        Ok(draft)
    }

    fn check_allowed(&self, version: &Version) -> Result<(), WriteError> {
        let gatekeeper = self.replica.gatekeeper();
        let account = self.replica.device.account().did();
        check_owner(version).map_err(WriteError::Key)?;

        let verified = VerifiedVersion {
            version: version.clone(),
            author: self.replica.device.did(),
            root: account,
        };
        if let Some(event) = gatekeeper.parse_event(&verified) {
            return match gatekeeper.dry_run(event?, &self.replica.store) {
                (Status::Applied, _) => Ok(()),
                (
                    Status::Refused(Refusal::NotGranted),
                    Some(Requirement::Command { command, arguments }),
                ) => Err(WriteError::ChangeNotGranted { command, arguments }),
                (Status::Refused(reason), _) => Err(WriteError::ChangeRefused(reason)),
                (Status::Struck { .. }, _) => Err(WriteError::Withdrawn),
                (Status::Waiting, _) => Err(WriteError::SeenMissing),
            };
        }

        let judgement = gatekeeper.judge_record(version, &account, &self.replica.store);
        match judgement.map(|judgement| judgement.verdict) {
            Ok(Verdict::Stands) => Ok(()),
            Ok(Verdict::Withdrawn) => Err(WriteError::Withdrawn),
            Ok(Verdict::NotYet) => Err(WriteError::SeenMissing),
            Err(gatekeeper::Refusal::Rule(rule)) => Err(rule.into()),
            _ if !gatekeeper.history().is_member(&account) => Err(WriteError::NotMember),
            _ => Err(WriteError::NotGranted {
                collection: version.collection().to_owned(),
            }),
        }
    }
}

/// Returns whether a new version must set `retain` (02 §4.5) under the `definition` in force.
fn should_retain(write: &Write, definition: Option<&Object>, seq: u64) -> bool {
    let collection = write.collection.as_str();
    if is_access_collection(&collection.into()) || RETAINED_BY_CONVENTION.contains(&collection) {
        return true;
    }
    let Some(definition) = definition else {
        return false;
    };
    let rules = definition.get("rules").and_then(Value::as_object);
    let has_rule = rules.is_some_and(|rules| rules.contains("onePer") || rules.contains("fixed"));
    let needs_body = (seq == 0 && has_rule) || definition.contains("contract");
    definition.str_member("history") == Some("all") || (write.body.is_some() && needs_body)
}
