//! Runs the `judged` vectors, in which a version arrives at a host that has no keys (02 §9).
//!
//! The access model is simplified: the founder is the only member, and all stored definitions and
//! fork proofs are in force. Everything else uses the crate's own checks.

use crate::support::{list, section, string, to_value};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::definition::{DEFINITION_KEY_PREFIX, DEFINITIONS, DefinitionStatus};
use minca_record::fork::{LineProof, judge_pair};
use minca_record::json::Text;
use minca_record::requirement::is_access_collection;
use minca_record::rules::{BodyAccess, FirstVersion, check_final, check_rules};
use minca_record::topics::TagKey;
use minca_record::version::{
    ChainEntry, ChainStatus, VerifiedVersion, Version, check, check_chain_links,
};
use serde_json::Value;

const STANDS: (&str, Option<&str>) = ("stands", None);
const FORKED: (&str, Option<&str>) = ("withdrawn", Some("line-forked"));

type Verdict = (&'static str, Option<&'static str>);

fn refused(reason: &'static str) -> Verdict {
    ("refused", Some(reason))
}

fn later(reason: &'static str) -> Verdict {
    ("later", Some(reason))
}

/// A host that stores exactly these versions of one space.
struct Host {
    space: Constitution,
    stored: Vec<Version>,
}

impl Host {
    fn get(&self, id: ContentId) -> Option<&Version> {
        self.stored.iter().find(|version| version.id() == id)
    }

    fn is_known(&self, seen: ContentId) -> bool {
        let is_access = |version: &Version| is_access_collection(&Text::from(version.collection()));
        seen == self.space.id() || self.get(seen).is_some_and(is_access)
    }

    fn is_member(&self, root: &str) -> bool {
        self.space.founders().iter().any(|founder| founder == root)
    }

    fn body_access(&self) -> BodyAccess {
        if self.space.is_private() {
            BodyAccess::Blind
        } else {
            BodyAccess::Public(TagKey::for_public_space(self.space.id()))
        }
    }

    /// The definition of the version's collection, resolved from its `seen`.
    fn definition(&self, version: &Version) -> DefinitionStatus {
        let key = format!("{DEFINITION_KEY_PREFIX}{}", version.collection());
        let seen = version.seen().iter().filter_map(|id| self.get(*id));
        let candidates = seen.filter(|stored| stored.key() == key);
        DefinitionStatus::resolve(
            candidates.map(|stored| DefinitionStatus::from_version(stored, stored.body())),
        )
    }

    fn proofs(&self) -> impl Iterator<Item = LineProof> {
        let proofs = self
            .stored
            .iter()
            .filter(|stored| stored.collection() == "sys.fork");
        proofs.map(|proof| self.proof(proof).expect("a stored proof is valid"))
    }

    fn proof(&self, version: &Version) -> Option<LineProof> {
        let body = version.body()?.as_object()?;
        judge_pair(body.get("a")?, body.get("b")?, self.space.id()).ok()
    }

    fn judge(&self, value: &Value) -> Verdict {
        let verified = match check(to_value(value), self.space.id()) {
            Ok(checked) => checked,
            Err(error) => return refused(error.reason()),
        };
        let version = &verified.version;
        let stored = |id: Option<ContentId>| Some(ChainEntry::from(self.get(id?)?));
        let prev = stored(version.prev());
        let genesis = stored(version.genesis());
        match check_chain_links(version, prev.as_ref(), genesis.as_ref()) {
            Ok(ChainStatus::Complete) => {}
            Ok(status) => return later(status.reason().unwrap()),
            Err(error) => return refused(error.reason()),
        }
        if is_access_collection(&Text::from(version.collection())) {
            self.judge_access(&verified)
        } else {
            self.judge_ordinary(&verified)
        }
    }

    /// Judges a version in an access collection (02 §9.4 A).
    fn judge_access(&self, checked: &VerifiedVersion) -> Verdict {
        let version = &checked.version;
        if !version.retain() {
            return refused("access-not-retained");
        }
        let yields_event = match version.collection() {
            DEFINITIONS => version.key().starts_with(DEFINITION_KEY_PREFIX),
            "sys.fork" => self.proof(version).is_some(),
            other => panic!("no vector case has an event in {other}"),
        };
        if !yields_event {
            return refused("no-event");
        }
        if !version.seen().iter().all(|seen| self.is_known(*seen)) {
            return later("seen-missing");
        }
        if !self.is_member(&checked.root.to_string()) {
            return later("root-not-named");
        }
        STANDS
    }

    /// Judges a version in any other collection (02 §9.4 B).
    fn judge_ordinary(&self, checked: &VerifiedVersion) -> Verdict {
        let version = &checked.version;
        if !version.seen().iter().all(|seen| self.is_known(*seen)) {
            return later("seen-missing");
        }
        let root = checked.root.to_string();
        if !self.is_member(&root) {
            return refused("not-allowed");
        }
        let status = self.definition(version);
        let definition = status.definition();
        if let Err(error) = status.check(version).and(check_final(definition, version)) {
            return refused(error.reason());
        }
        let covers_version = |proof: &LineProof| {
            proof.writer == checked.author
                && *proof.collection == *version.collection()
                && proof.from <= version.log().n
        };
        let standing = if self.proofs().any(|proof| covers_version(&proof)) {
            FORKED
        } else {
            STANDS
        };
        let first = version.genesis().and_then(|genesis| self.get(genesis));
        let first = first.map(FirstVersion::from).unwrap_or_default();
        match check_rules(&self.body_access(), definition, version, &root, first) {
            Ok(()) => standing,
            Err(error) => refused(error.reason()),
        }
    }
}

/// Resolves an entry of a case's `held` list, which is a version's name or an inline version.
fn stored_version(named: &[Value], stored: &Value) -> Version {
    let value = match stored.as_str() {
        None => stored,
        Some(name) => {
            let case = named.iter().find(|case| case["name"] == name);
            &case.unwrap_or_else(|| panic!("no version {name}"))["version"]
        }
    };
    Version::from_json(to_value(value)).expect("a well-formed version")
}

fn space(case: &Value) -> Constitution {
    let mut space = case["constitution"].clone();
    space["id"] = case["id"].clone();
    Constitution::check(to_value(&space)).expect("a valid constitution")
}

#[test]
fn verdicts_match_the_vectors() {
    let spaces = section("records.json", "spaces");
    let public = space(&spaces[0]);
    let private = space(&spaces[1]);
    let mut named = section("records.json", "versions");
    let named = named.as_array_mut().unwrap();
    let definitions = section("records.json", "definitionVersions");
    assert_eq!(definitions.as_array().unwrap().len(), 19);
    named.extend_from_slice(definitions.as_array().unwrap());

    let judged = section("records.json", "judged");
    let cases = list(&judged, "cases");
    assert_eq!(cases.len(), 239);
    let mut mismatches = Vec::new();
    for case in cases {
        let host = Host {
            space: match string(case, "space") {
                "public" => public.clone(),
                "private" => private.clone(),
                other => panic!("no space {other}"),
            },
            stored: list(case, "held")
                .iter()
                .map(|stored| stored_version(named, stored))
                .collect(),
        };
        let verdict = host.judge(&case["version"]);
        let expected = (string(case, "answer"), case["reason"].as_str());
        if verdict != expected {
            mismatches.push(format!("{}: {verdict:?}, not {expected:?}", case["name"]));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn stored_vector_versions_pass_validation() {
    let spaces = section("records.json", "spaces");
    let ids = [space(&spaces[0]).id(), space(&spaces[1]).id()];
    for name in ["versions", "definitionVersions"] {
        for case in section("records.json", name).as_array().unwrap() {
            let passed = ids
                .iter()
                .filter(|id| check(to_value(&case["version"]), **id).is_ok());
            assert_eq!(passed.count(), 1, "{}", case["name"]);
        }
    }
}
