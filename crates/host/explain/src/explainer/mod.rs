//! Replays a space's access history in memory, so that its versions can be explained.
//!
//! The submodules add the methods for access changes, other versions and the overview.

mod change;
mod overview;
mod record;
mod rules;
mod subject;

use std::collections::BTreeMap;

use minca_access::history::History;
use minca_access::{Event, EventError, parse_event};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{Text, Value};
use minca_record::requirement::is_access_collection;
use minca_record::rules::BodyAccess;
use minca_record::topics::TagKey;
use minca_record::version::{
    ChainEntry, ChainError, ChainStatus, VerifiedVersion, Version, VersionError, check,
    check_chain_links,
};

use super::report::explanation::{ChangeRef, Explanation, VersionFacts};

/// A space's constitution and replayed access history.
pub struct Explainer {
    constitution: Constitution,
    body_access: BodyAccess,
    history: History,
    access: BTreeMap<ContentId, AccessVersion>,
}

/// A version of an access collection, classified by how far it got through validation.
enum AccessVersion {
    /// The version yields an event, which was added to the history.
    Event(Box<(VerifiedVersion, Event)>),
    /// The version yields no event.
    NoEvent(Box<VerifiedVersion>, EventError),
    /// The version does not follow its predecessors, or one of them is missing.
    Chain(Box<VerifiedVersion>, Result<ChainStatus, ChainError>),
    /// The version fails one of steps 1 to 6 of 02 §9.
    Refused(Box<Value>, VersionError),
}

impl Explainer {
    /// Replays the given access versions. If a version has several copies, a valid one is
    /// preferred. Values without an id are skipped.
    pub fn new(constitution: Constitution, versions: impl IntoIterator<Item = Value>) -> Explainer {
        let space = constitution.id();
        let body_access = if constitution.is_private() {
            BodyAccess::Blind
        } else {
            BodyAccess::Public(TagKey::for_public_space(space))
        };
        let mut access = BTreeMap::new();
        let mut verified: BTreeMap<ContentId, VerifiedVersion> = BTreeMap::new();
        for version in versions {
            let Some(id) = claimed_id(&version) else {
                continue;
            };
            if verified.contains_key(&id) {
                continue;
            }
            match check(version.clone(), space) {
                Ok(checked) => {
                    access.remove(&id);
                    verified.insert(id, checked);
                }
                Err(refusal) => {
                    access.insert(id, AccessVersion::Refused(Box::new(version), refusal));
                }
            }
        }
        let mut explainer = Explainer {
            history: History::new(&constitution),
            constitution,
            body_access,
            access,
        };
        explainer.replay(verified.into_values().collect());
        explainer
    }

    /// Adds the versions to the history as a gatekeeper would, each after its predecessors.
    fn replay(&mut self, mut versions: Vec<VerifiedVersion>) {
        versions.sort_by_key(|checked| (checked.version.seq(), checked.version.id()));
        let mut positions: BTreeMap<ContentId, ChainEntry> = BTreeMap::new();
        for checked in versions {
            let version = &checked.version;
            let id = version.id();
            let chain = version.chain();
            let prev = chain.and_then(|chain| positions.get(&chain.prev));
            let genesis = chain.and_then(|chain| positions.get(&chain.genesis));
            let entry = match check_chain_links(version, prev, genesis) {
                Ok(ChainStatus::Complete) => match parse_event(&checked, self.space()) {
                    Ok(event) => {
                        positions.insert(id, ChainEntry::from(version));
                        self.history.add(event.clone());
                        AccessVersion::Event(Box::new((checked, event)))
                    }
                    Err(error) => AccessVersion::NoEvent(Box::new(checked), error),
                },
                other => AccessVersion::Chain(Box::new(checked), other),
            };
            self.access.insert(id, entry);
        }
    }

    fn space(&self) -> ContentId {
        self.constitution.id()
    }

    /// Whether an access version with this id is loaded, valid or not.
    pub fn has_access_version(&self, id: &ContentId) -> bool {
        self.access.contains_key(id)
    }

    fn event(&self, id: &ContentId) -> Option<&Event> {
        match self.access.get(id) {
            Some(AccessVersion::Event(entry)) => Some(&entry.1),
            _ => None,
        }
    }

    /// Builds a reference to the change with this id.
    fn change_ref(&mut self, id: &ContentId) -> ChangeRef {
        let event = self.event(id);
        let kind = event.map(|event| event.kind.name());
        let account = event.map(|event| event.root.to_string());
        ChangeRef {
            id: *id,
            kind,
            account,
            status: self.status_name(id),
        }
    }

    fn change_refs(&mut self, ids: &[ContentId]) -> Vec<ChangeRef> {
        ids.iter().map(|id| self.change_ref(id)).collect()
    }

    fn status_name(&mut self, id: &ContentId) -> &'static str {
        if *id == self.constitution.id() {
            "constitution"
        } else if self.has_access_version(id) {
            self.access_verdict(id).verdict.as_str()
        } else {
            "missing"
        }
    }

    /// Extracts a version's envelope fields. `checked` is `None` if verification failed.
    fn version_facts(
        &mut self,
        version: &Version,
        checked: Option<&VerifiedVersion>,
    ) -> VersionFacts {
        VersionFacts {
            collection: version.collection().to_owned(),
            key: version.key().to_owned(),
            seq: version.seq(),
            line_position: version.log().n,
            author: version.author().clone(),
            account: checked.map(|checked| checked.root.to_string()),
            is_delete: version.deleted(),
            seen: self.change_refs(version.seen()),
        }
    }

    /// Explains the version `id`, given its available `copies` and those of its `predecessors` (see
    /// [`predecessor_ids`]). Returns `None` if the version is neither loaded nor among `copies`.
    pub fn explain(
        &mut self,
        id: &ContentId,
        copies: Vec<Value>,
        predecessors: Vec<Value>,
    ) -> Option<Explanation> {
        if self.has_access_version(id) {
            return Some(self.explain_access(id));
        }
        let mut best: Option<(Value, Result<VerifiedVersion, VersionError>)> = None;
        for copy in copies {
            if claimed_id(&copy) != Some(*id) {
                continue;
            }
            let checked = check(copy.clone(), self.constitution.id());
            let is_whole = matches!(&checked, Ok(checked) if !checked.version.is_stub());
            if is_whole || best.is_none() || checked.is_ok() && matches!(best, Some((_, Err(_)))) {
                best = Some((copy, checked));
            }
        }
        let (value, checked) = best?;
        Some(match checked {
            Ok(checked) => self.explain_record(checked, predecessors),
            Err(refusal) => self.explain_refused(*id, &value, &refusal),
        })
    }
}

/// The id that an unverified version claims.
pub fn claimed_id(version: &Value) -> Option<ContentId> {
    let id = version.as_object()?.get("id")?.as_str()?;
    ContentId::parse(id).ok()
}

/// Whether an unverified version claims to belong to an access collection.
pub fn is_access(version: &Value) -> bool {
    let collection = version
        .as_object()
        .and_then(|object| object.get("collection"));
    let collection = collection.and_then(Value::as_text);
    collection.is_some_and(|collection: &Text| is_access_collection(collection))
}

/// The versions needed to judge this one: the previous version and the record's first version.
pub fn predecessor_ids(version: &Value) -> Vec<ContentId> {
    let names = ["prev", "genesis"].into_iter();
    let ids = names.filter_map(|name| {
        let id = version.as_object()?.get(name)?.as_str()?;
        ContentId::parse(id).ok()
    });
    let mut ids: Vec<ContentId> = ids.collect();
    ids.dedup();
    ids
}
