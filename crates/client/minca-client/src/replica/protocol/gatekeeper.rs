//! The member's gatekeeper. It decides whether to accept a version (02 §9) and whether an accepted
//! version stands (03 §5).
//!
//! It owns the space and the access history, replayed from the stored access versions. It runs a
//! host's checks, and also those that a host cannot: rules on encrypted bodies (02 §7, §8) and
//! writes to an account's own spaces (03 §5.2 step 3). A version may be stored before its key
//! arrives, so a new key can change its verdict.

use std::collections::HashMap;
use std::sync::Arc;

use limits::Cache;
use minca_access::history::{
    Admission, Body, History, Record, RecordInvocation, Requirement, State, Status, Verdict,
    VerdictDetails,
};
use minca_access::{Event, EventError, parse_event, parse_stored_event};
use minca_record::content_id::ContentId;
use minca_record::definition::DefinitionStatus;
use minca_record::did::{Did, DidCache};
use minca_record::hash::sha256_of_parts;
use minca_record::json::{Object, Text, Value};
use minca_record::links::Link;
use minca_record::note::Note;
use minca_record::requirement::{ACCESS_COLLECTIONS, is_access_collection};
use minca_record::rules::{Content, RuleError, check_content, check_final, has_rules};
use minca_record::version::{
    self, ChainEntry, ChainError, ChainStatus, VerifiedVersion, Version, VersionError,
    check_chain_links, check_scope_in_own_space,
};
use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;

use crate::model::RELEASE;
use crate::model::memo::Memo;
use crate::model::space::{OpenedBody, Space};
use crate::storage::local_store::LocalStore;

/// The reason that a version was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The version is invalid on its own, regardless of local state.
    #[error(transparent)]
    Invalid(#[from] VersionError),
    /// The version is not a valid successor of its `prev`.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The version is in an access collection but is not a valid access change (03 §3.3).
    #[error("invalid access change: {0}")]
    InvalidChange(#[from] EventError),
    /// The author's account lacked permission as of the version's `seen` heads (03 §5.2 step 7).
    #[error("the author's account was not allowed to write the version")]
    NotAllowed,
    /// The version breaks a rule of the definition in force as of its `seen` heads.
    #[error(transparent)]
    Rule(#[from] RuleError),
}

/// The gatekeeper's decision on a well-formed, correctly signed version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Store the version, whether or not it stands.
    Accept,
    /// Keep the version pending.
    Wait {
        /// The dependency whose arrival triggers a retry.
        dependency: Dependency,
        /// Missing versions of the same record, to request from the peer.
        missing: Vec<ContentId>,
    },
    /// Discard the version.
    Refuse(Refusal),
}

/// A dependency of a pending version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Dependency {
    /// The version with this id.
    Version(ContentId),
    /// Any access change, since it might mention the author's account.
    AnyAccessChange,
}

/// A space and its access history as known to this device.
#[derive(Debug)]
pub struct Gatekeeper {
    space: Space,
    /// Behind a mutex because queries update internal caches and must work through `&self`. Boxed
    /// because it is large.
    history: Box<Mutex<History>>,
    /// Cached results of `is_chain_refused`, valid until the keys or the history change.
    refused_chains: Mutex<HashMap<ContentId, bool>>,
    summaries: Box<Summaries>,
    /// The verified notes in an account's own space, by their author and their JSON's hash.
    notes: Box<Mutex<Cache<(Did, ContentId), Note>>>,
}

/// All versions that a device writes in one session have the same note.
const CACHED_NOTES: usize = 256;

/// An applied fork proof: the key, the collection, the first withdrawn position and the proof's id.
type Fork = (Text, Text, u64, ContentId);

/// The results that take a pass over the whole history, each cached for one length of the history.
/// Code that runs for each record must use these, or its cost grows with the number of members.
#[derive(Debug, Default)]
struct Summaries {
    state: Memo<usize, Arc<State>>,
    forks: Memo<usize, Arc<[Fork]>>,
    reductions_digest: Memo<usize, Option<ContentId>>,
    overruled_digest: Memo<usize, ContentId>,
}

impl Gatekeeper {
    /// Creates a gatekeeper by replaying the access versions in `store`.
    pub fn new(space: Space, store: &LocalStore) -> Gatekeeper {
        let history = Box::new(Mutex::new(replay_history(&space, store)));
        Gatekeeper {
            space,
            history,
            refused_chains: Mutex::default(),
            summaries: Box::default(),
            notes: Box::new(Mutex::new(Cache::new(CACHED_NOTES))),
        }
    }

    /// Returns the space.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// Returns the space mutably, to update its keys.
    pub(crate) fn space_mut(&mut self) -> &mut Space {
        self.refused_chains.get_mut().clear();
        &mut self.space
    }

    /// Locks and returns the access history.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Returns [`History::current`], which is computed once after each access change.
    pub fn state(&self) -> Arc<State> {
        let mut history = self.history();
        let memo = &self.summaries.state;
        memo.get(history.len(), || Arc::new(history.current()))
    }

    /// Returns [`History::forks`], which is computed once after each access change.
    pub fn forks(&self) -> Arc<[(Text, Text, u64, ContentId)]> {
        let mut history = self.history();
        let memo = &self.summaries.forks;
        memo.get(history.len(), || history.forks().into())
    }

    /// Returns a digest of the applied reductions, or `None` if there are none.
    pub(crate) fn reductions_digest(&self) -> Option<ContentId> {
        let mut history = self.history();
        self.summaries.reductions_digest.get(history.len(), || {
            let ids = history.reductions();
            (!ids.is_empty()).then(|| digest_of(&ids))
        })
    }

    /// Returns whether any reduction is applied. Without one, no version is withdrawn.
    pub(crate) fn has_reductions(&self) -> bool {
        self.reductions_digest().is_some()
    }

    /// Returns a digest of all that a verdict depends on, other than the versions of the same
    /// record.
    pub fn verdict_inputs(&self) -> ContentId {
        let inputs = format!(
            "{RELEASE} {} {}",
            self.history().len(),
            self.space.key_ids().join(" ")
        );
        ContentId::of(inputs.as_bytes())
    }

    /// Like [`verdict_inputs`](Gatekeeper::verdict_inputs), for the records whose `seen` heads the
    /// history has. Those are judged as of these heads, so a change that only gives access or
    /// defines a collection leaves this digest unchanged.
    pub fn withdrawal_inputs(&self) -> ContentId {
        let reductions = self.reductions_digest().map(|digest| digest.to_string());
        let mut history = self.history();
        let memo = &self.summaries.overruled_digest;
        let overruled = memo.get(history.len(), || digest_of(&history.overruled()));
        let inputs = format!(
            "{RELEASE} {} {overruled} {}",
            reductions.unwrap_or_default(),
            self.space.key_ids().join(" ")
        );
        ContentId::of(inputs.as_bytes())
    }

    /// Returns whether the history lacks one of the `seen` heads of a stored version, as after the
    /// salvage of a damaged database.
    pub(crate) fn lacks_heads_of(&self, version: &Version) -> bool {
        let mut history = self.history();
        let mut statuses = version.seen().iter().map(|head| history.status(head));
        statuses.any(|status| matches!(status, None | Some(Status::Waiting)))
    }

    /// Runs the checks that need no local state (02 §9, steps 1 to 6).
    ///
    /// # Errors
    /// [`Refusal`] for the first check that fails.
    pub fn check(&self, object: Object) -> Result<VerifiedVersion, Refusal> {
        Ok(version::check(Value::from(object), self.space.id())?)
    }

    /// Judges a version that passed [`check`](Gatekeeper::check): steps 7 and 8 of 02 §9.
    pub(crate) fn judge(&self, verified: &VerifiedVersion, store: &LocalStore) -> Decision {
        let version = &verified.version;
        match check_chain(version, store) {
            Err(reason) => return Decision::Refuse(reason.into()),
            Ok(ChainStatus::MissingPrev(missing) | ChainStatus::MissingGenesis(missing)) => {
                let ancestors = [version.prev(), version.genesis()].into_iter().flatten();
                return Decision::Wait {
                    dependency: Dependency::Version(missing),
                    missing: ancestors.filter(|id| !store.contains(id)).collect(),
                };
            }
            Ok(ChainStatus::Complete) => {}
        }

        let missing_seen = match self.parse_event(verified) {
            None => match self.judge_record(version, &verified.root, store) {
                Err(reason) => return Decision::Refuse(reason),
                Ok(judgement) => judgement.missing.first().copied(),
            },
            Some(Err(reason)) => return Decision::Refuse(reason.into()),
            Some(Ok(event)) => match self.history().admit(&event) {
                Admission::Admitted => None,
                Admission::SeenMissing(missing) => missing.first().copied(),
                Admission::RootNotNamed => return wait_for(Dependency::AnyAccessChange),
            },
        };
        missing_seen.map_or(Decision::Accept, |id| wait_for(Dependency::Version(id)))
    }

    /// Adds an accepted or locally written version to the history. Returns `true` if it is a new
    /// access change.
    pub(crate) fn add_to_history(&self, verified: &VerifiedVersion) -> bool {
        match self.parse_event(verified) {
            Some(Ok(event)) => {
                self.refused_chains.lock().clear();
                self.history().add(event)
            }
            _ => false,
        }
    }

    /// Parses the access change in a version. Returns `None` if the version is not in an access
    /// collection.
    pub(crate) fn parse_event(
        &self,
        verified: &VerifiedVersion,
    ) -> Option<Result<Event, EventError>> {
        is_access_change(&verified.version).then(|| parse_event(verified, self.space.id()))
    }

    /// Evaluates a change against a copy of the history. Returns its status and the permission it
    /// requires, which is `None` if the change is waiting.
    pub fn dry_run(&self, event: Event, store: &LocalStore) -> (Status, Option<Requirement>) {
        let id = event.id;
        let mut scratch_history = replay_history(&self.space, store);
        scratch_history.add(event);
        // It was just added, so it has a status.
        let status = scratch_history.status(&id).unwrap_or(Status::Waiting);
        let explanation = scratch_history.explain_event(&id);
        (status, explanation.map(|explained| explained.requirement))
    }

    /// Returns the verdict on a stored version, or on one that this device is about to write.
    pub fn verdict(&self, version: &Version, store: &LocalStore) -> Verdict {
        if is_access_change(version) {
            return match self.history().status(&version.id()) {
                Some(Status::Applied) => Verdict::Stands,
                Some(Status::Struck { .. }) => Verdict::Withdrawn,
                Some(Status::Waiting) => Verdict::NotYet,
                Some(Status::Refused(_)) | None => Verdict::Refused,
            };
        }
        let previous = version.prev().and_then(|prev| store.get(&prev));
        if previous.is_some_and(|previous| self.is_chain_refused(&previous, store)) {
            Verdict::Refused
        } else {
            self.record_verdict(version, store)
        }
    }

    /// Returns the version that readers see at `key` in `collection`. It may be a delete or a stub.
    pub(crate) fn visible_version(
        &self,
        collection: &str,
        key: &str,
        store: &LocalStore,
    ) -> Option<Arc<Version>> {
        let is_visible = |version: &Arc<Version>| {
            version.collection() == collection && self.verdict(version, store) == Verdict::Stands
        };
        // A current stub has a successor that is missing or was refused. Show the last known body.
        if store.current(key)?.is_stub()
            && let Some(whole) = store.whole_versions_at(key).find(is_visible)
        {
            return Some(whole);
        }
        store.versions_at(key).find(is_visible)
    }

    fn record_verdict(&self, version: &Version, store: &LocalStore) -> Verdict {
        let root = author_account(version);
        let judgement = root.and_then(|root| self.judge_record(version, &root, store).ok());
        judgement.map_or(Verdict::Refused, |judgement| judgement.verdict)
    }

    /// Returns whether a stored version, or one before it in its chain, has `retain` and is
    /// refused.
    ///
    /// Such a version never travels as a stub. A device that could read it on arrival has stored
    /// neither it nor its successors, so these must not count on any other device either.
    pub(crate) fn is_chain_refused(&self, version: &Version, store: &LocalStore) -> bool {
        if !has_rules(version.collection()) {
            return false;
        }

        let mut cache = self.refused_chains.lock();
        let is_refused = |version: &Version| {
            version.retain() && self.record_verdict(version, store) == Verdict::Refused
        };
        if let Some(cached) = cache.get(&version.id()) {
            return *cached;
        }

        // Nearly every record has no refused version at all, so its stubs need not be loaded.
        if version.prev().is_none_or(|prev| !cache.contains_key(&prev)) {
            let retained = store
                .whole_versions_at(version.key())
                .filter(|version| version.retain());
            let verdicts: Vec<(ContentId, bool)> = retained
                .map(|version| (version.id(), is_refused(&version)))
                .collect();
            if verdicts.iter().all(|(_, is_refused)| !is_refused) {
                cache.extend(verdicts);
                return false;
            }
        }

        let mut uncached = vec![(version.id(), is_refused(version))];
        let mut result = false;
        for ancestor in store.ancestors(version) {
            if let Some(cached) = cache.get(&ancestor.id()) {
                result = *cached;
                break;
            }
            uncached.push((ancestor.id(), is_refused(&ancestor)));
        }

        for (id, is_refused) in uncached.into_iter().rev() {
            result |= is_refused;
            cache.insert(id, result);
        }
        result
    }

    /// Judges a version outside the access collections (03 §5.2), given that its chain is complete.
    ///
    /// # Errors
    /// The reason, if the version is refused.
    pub(crate) fn judge_record(
        &self,
        version: &Version,
        root: &Did,
        store: &LocalStore,
    ) -> Result<VerdictDetails, Refusal> {
        self.judge_record_at(version, root, version.seen(), store)
    }

    /// Like [`judge_record`](Gatekeeper::judge_record), with the permissions as of the heads
    /// `seen`.
    pub(crate) fn judge_record_at(
        &self,
        version: &Version,
        root: &Did,
        seen: &[ContentId],
        store: &LocalStore,
    ) -> Result<VerdictDetails, Refusal> {
        // The author of a signed version is always a valid key.
        let author = version
            .author()
            .as_str()
            .and_then(|did| Did::parse_trusted(did).ok())
            .filter(Did::is_compressed);
        let author = author.unwrap_or(*root);
        self.check_owner_wrote(version, root, &author)?;

        let first = version.genesis().and_then(|first| store.get(&first));
        let creator = first.as_deref().and_then(author_account);
        let is_creator = version.seq() == 0 || creator == Some(*root);

        let (opened, links) = self.space.open_with_links(version);
        let body = match &opened {
            OpenedBody::Body(body) => Body::Readable(Some(body)),
            OpenedBody::Deleted => Body::Readable(None),
            OpenedBody::Unreadable => Body::Sealed,
            OpenedBody::Stub if self.can_read() => Body::Stub,
            OpenedBody::Stub => Body::Sealed,
        };

        let collection = version.collection();
        let invocation = RecordInvocation::new(collection, version.deleted(), is_creator, body);
        let record = Record {
            root,
            author: &author,
            seen,
            collection,
            log_position: version.log().n,
            invocation: &invocation,
        };

        let judgement = self.history().standing(&record, None);
        if judgement.verdict == Verdict::Refused {
            return Err(Refusal::NotAllowed);
        }
        if !judgement.missing.is_empty() {
            return Ok(judgement);
        }

        let status = self.definition(collection, version.seen(), store);
        status.check(version)?;

        // A stub that cannot be judged without its body needs only an acceptable key and
        // collection.
        if let Some(definition) = status.definition()
            && judgement.verdict != Verdict::NotYet
        {
            check_final(Some(definition), version)?;
            let first = first.filter(|first| first.retain() && definition.rules.fixed.is_some());
            let first = first.map(|first| self.space.open(&first));
            let links = links.as_ref().and_then(Value::as_array).unwrap_or_default();
            let content = Content {
                body: opened.as_value(),
                links: links.iter().filter_map(Link::from_json).collect(),
                first_body: first.as_ref().and_then(OpenedBody::as_value),
                tag_key: self.space.tag_key(version),
                one_per_key: self.space.one_per_key(),
            };
            check_content(definition, version, &root.to_string(), &content)?;
        }

        Ok(judgement)
    }

    /// In an account's own space, requires that account and a note that grants `/account/write`
    /// (03 §5.2 step 3).
    fn check_owner_wrote(
        &self,
        version: &Version,
        root: &Did,
        author: &Did,
    ) -> Result<(), VersionError> {
        match (self.space.owner(), version.proof()) {
            (Some(owner), _) if *owner != *root.to_string() => Err(VersionError::NotForAccount),
            (Some(_), Some(note)) => {
                check_scope_in_own_space(version, &self.check_note(note, author)?)
            }
            _ => Ok(()),
        }
    }

    fn check_note(&self, json: &Value, author: &Did) -> Result<Note, VersionError> {
        let key = (*author, ContentId::of(&json.canonical()));
        if let Some(note) = self.notes.lock().get(&key) {
            return Ok(note);
        }
        let note = Note::check(json, author)?;
        self.notes.lock().insert(key, note.clone(), 1);
        Ok(note)
    }

    /// Returns the definition in force for a collection as of the heads `seen`.
    pub fn definition(
        &self,
        collection: &str,
        seen: &[ContentId],
        store: &LocalStore,
    ) -> DefinitionStatus {
        self.definition_with_body(collection, seen, store).0
    }

    /// Also returns the first candidate's decrypted body. Concurrent definitions are equal, or else
    /// contested.
    pub(crate) fn definition_with_body(
        &self,
        collection: &str,
        seen: &[ContentId],
        store: &LocalStore,
    ) -> (DefinitionStatus, Option<Object>) {
        let ids = self.history().definition_candidates(collection, seen);
        let mut bodies = Vec::new();
        let statuses = ids.iter().filter_map(|id| store.get(id)).map(|version| {
            let body = self.space.open(&version).into_value();
            let status = DefinitionStatus::from_version(&version, body.as_ref());
            bodies.push(body.and_then(Value::into_object));
            status
        });
        let status = DefinitionStatus::resolve(statuses);
        (status, bodies.into_iter().next().flatten())
    }

    /// Returns whether the space is public or this device has any of its keys.
    fn can_read(&self) -> bool {
        !self.space.is_private() || self.space.space_keys().next().is_some()
    }
}

fn digest_of(ids: &[ContentId]) -> ContentId {
    let digests: Vec<&[u8]> = ids.iter().map(|id| id.digest().as_slice()).collect();
    ContentId::from_digest(sha256_of_parts(&digests))
}

fn wait_for(dependency: Dependency) -> Decision {
    let missing = Vec::new();
    Decision::Wait {
        dependency,
        missing,
    }
}

/// Checks a version against its stored predecessors (02 §4.7) and returns the missing one, if any.
///
/// # Errors
/// [`ChainError`] if the version's chain can never be valid.
fn check_chain(version: &Version, store: &LocalStore) -> Result<ChainStatus, ChainError> {
    let stored = |id: Option<ContentId>| store.get(&id?).map(|stored| ChainEntry::from(&*stored));
    let prev = stored(version.prev());
    let genesis = stored(version.genesis());
    check_chain_links(version, prev.as_ref(), genesis.as_ref())
}

/// Builds the access history from the stored access versions.
pub(crate) fn replay_history(space: &Space, store: &LocalStore) -> History {
    let mut history = History::new(space.constitution());
    let mut dids = DidCache::default();
    for collection in ACCESS_COLLECTIONS {
        for version in store.resident_in(collection) {
            let verified = VerifiedVersion::from_stored((**version).clone(), &mut dids);
            let event =
                verified.and_then(|verified| parse_stored_event(&verified, space.id()).ok());
            if let Some(event) = event {
                history.add(event);
            }
        }
    }
    history
}

/// Returns whether a version is in an access collection.
pub(crate) fn is_access_change(version: &Version) -> bool {
    is_access_collection(&version.collection().into())
}

/// Returns the account that authored a stored version. The note is not verified again, since it was
/// checked on receipt.
pub fn author_account(version: &Version) -> Option<Did> {
    Did::parse_trusted(version.claimed_root()?).ok()
}

/// Parses a DID from the access history or from a version.
pub(crate) fn parse_did(text: &Text) -> Option<Did> {
    Did::parse(text.as_str()?).ok()
}

/// Returns the `id` field of an unverified version.
pub(super) fn claimed_id(object: &Object) -> Option<ContentId> {
    ContentId::parse(object.get("id")?.as_str()?).ok()
}
