//! Test fixture: a space and the signed versions that its members write, in memory.

use std::collections::BTreeMap;

use clock::UnixTime;
use explain::{Explainer, Explanation, claimed_id, is_access, predecessor_ids};
use minca_client::advanced::identity::Device;
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::space::draft::{Draft, Position};
use minca_client::{Account, Space, Write, access};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::record_key::owned_key;
use minca_record::version::{LogPosition, Version};

/// The index of an account in a scenario. The first two are the founders.
pub type Person = usize;
pub const ALICE: Person = 0;
pub const AMY: Person = 1;
pub const BOB: Person = 2;
pub const CAROL: Person = 3;
pub const DAN: Person = 4;

/// A marker that appears in bodies and must never appear in an explanation.
pub const SECRET: &str = "hush";

pub const COLLECTION: &str = "app.note";

pub struct Scenario {
    pub space: Space,
    devices: Vec<[Device; 2]>,
    randomness: SeededRandomness,
    pub versions: Vec<Value>,
    lines: BTreeMap<(String, String), LogPosition>,
    current: BTreeMap<String, Version>,
}

pub fn value(text: &str) -> Value {
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap()
}

fn now() -> UnixTime {
    UnixTime::from_milliseconds(1_790_000_000_000)
}

impl Scenario {
    pub fn public() -> Scenario {
        Scenario::new(Visibility::Public)
    }

    pub fn private() -> Scenario {
        Scenario::new(Visibility::Private)
    }

    fn new(visibility: Visibility) -> Scenario {
        let mut randomness = SeededRandomness::new(7);
        let device = |seed: u8, randomness: &mut SeededRandomness| {
            let account = Account::from_seed([seed; 16]);
            let second = account.new_device(randomness).unwrap();
            [
                Device::with_key(account.clone(), account.root_key().clone()),
                second,
            ]
        };
        let devices: Vec<[Device; 2]> = (1..=5).map(|seed| device(seed, &mut randomness)).collect();
        let founders = [ALICE, AMY].map(|person| Value::from(devices[person][0].did().to_string()));
        let roles = value(
            r#"[{"name":"editor","grants":[{"cmd":"/record","pol":[]},{"cmd":"/collection/define","pol":[]}]},
                {"name":"noter","grants":[{"cmd":"/record/write","pol":[["==",".body.kind","note"]]}]},
                {"name":"mod","grants":[{"cmd":"/member/remove","pol":[]},{"cmd":"/role/assign","pol":[]},{"cmd":"/role/unassign","pol":[]}]}]"#,
        );
        let constitution = Object::from([
            ("minca", Value::from("constitution/1")),
            ("resolver", "strong-remove/1".into()),
            ("name", SECRET.into()),
            (
                "top",
                Object::from([("founders", founders.to_vec())]).into(),
            ),
            ("roles", roles),
        ]);
        let space = Space::found_with(constitution, visibility, now(), &mut randomness).unwrap();
        Scenario {
            space,
            devices,
            randomness,
            versions: Vec::new(),
            lines: BTreeMap::new(),
            current: BTreeMap::new(),
        }
    }

    pub fn account(&self, person: Person) -> String {
        self.devices[person][0].did().to_string()
    }

    pub fn device(&self, person: Person) -> &Device {
        &self.devices[person][1]
    }

    pub fn id(&self) -> ContentId {
        self.space.id()
    }

    /// Builds the unsigned next version of the record.
    pub fn draft(&mut self, by: (Person, usize), seen: &[ContentId], write: Write) -> Draft {
        let device = &self.devices[by.0][by.1];
        let account = self.account(by.0);
        let count = self.versions.len();
        let key = write.key;
        let key = key
            .unwrap_or_else(|| owned_key(&account, &write.collection, &format!("record{count}")));
        let position = self
            .current
            .get(&key)
            .map_or(Position::FIRST, Position::after);
        let line = (device.did().to_string(), write.collection.clone());
        let log = self.lines.get(&line).copied();
        let log = log.unwrap_or(LogPosition { n: 0, prev: None });
        let mut draft = Draft::new(self.id(), &write.collection, &key, position, log, now());
        draft = match write.body {
            None => draft.delete(),
            Some(body) => {
                let randomness = &mut self.randomness;
                let sealed = self
                    .space
                    .seal(&write.collection, &key, body, Vec::new(), randomness);
                draft.body(sealed.unwrap())
            }
        };
        if write.retain || write.collection.starts_with("sys.") {
            draft = draft.set("retain", true);
        }
        let seen: Vec<Value> = seen.iter().map(|id| id.to_string().into()).collect();
        draft = draft.set("seen", seen);
        let note = self.devices[by.0][by.1].note(now(), &mut self.randomness);
        match note.unwrap() {
            Some(note) => draft.set("proof", note),
            None => draft,
        }
    }

    /// Signs a draft and stores it.
    pub fn sign_and_store(&mut self, by: (Person, usize), draft: Draft) -> ContentId {
        let object = draft.sign(self.devices[by.0][by.1].key());
        let version = Version::from_json(object.clone().into()).unwrap();
        let line = (
            version.author().as_str().unwrap().to_owned(),
            version.collection().to_owned(),
        );
        let next = LogPosition {
            n: version.log().n + 1,
            prev: Some(version.id()),
        };
        self.lines.insert(line, next);
        let id = version.id();
        self.current.insert(version.key().to_owned(), version);
        self.versions.push(object.into());
        id
    }

    /// Writes with the account's root key.
    pub fn write(&mut self, by: Person, seen: &[ContentId], write: Write) -> ContentId {
        let draft = self.draft((by, 0), seen, write);
        self.sign_and_store((by, 0), draft)
    }

    /// Writes with the account's device key, authorized by a note.
    pub fn write_by_device(&mut self, by: Person, seen: &[ContentId], write: Write) -> ContentId {
        let draft = self.draft((by, 1), seen, write);
        self.sign_and_store((by, 1), draft)
    }

    pub fn assign(
        &mut self,
        by: Person,
        seen: &[ContentId],
        target: Person,
        role: &str,
    ) -> ContentId {
        let write = access::assign(&self.account(target), role);
        self.write(by, seen, write)
    }

    pub fn unassign(
        &mut self,
        by: Person,
        seen: &[ContentId],
        target: Person,
        role: &str,
    ) -> ContentId {
        let write = access::unassign(&self.account(target), role, Object::new());
        self.write(by, seen, write)
    }

    pub fn remove(&mut self, by: Person, seen: &[ContentId], target: Person) -> ContentId {
        let write = access::remove(&self.account(target), Object::new());
        self.write(by, seen, write)
    }

    pub fn define(&mut self, by: Person, seen: &[ContentId], extra_fields: &str) -> ContentId {
        let text = format!(
            r#"{{"name":"{COLLECTION}","version":1,"schema":{{"title":"{SECRET}"}}{extra_fields}}}"#
        );
        let write = access::define_collection(value(&text).into_object().unwrap());
        self.write(by, seen, write)
    }

    /// A copy of a stored version without its body.
    pub fn without_body(&self, id: ContentId) -> Object {
        let version = self
            .versions
            .iter()
            .find(|version| claimed_id(version) == Some(id));
        let mut object = version.unwrap().as_object().unwrap().clone();
        object.remove("body");
        object
    }

    /// Replaces a stored version with its stub.
    pub fn replace_with_stub(&mut self, id: ContentId) {
        let stub = self.without_body(id);
        let version = self
            .versions
            .iter_mut()
            .find(|version| claimed_id(version) == Some(id));
        *version.unwrap() = stub.into();
    }

    pub fn drop_version(&mut self, id: ContentId) {
        self.versions
            .retain(|version| claimed_id(version) != Some(id));
    }

    pub fn explainer(&self) -> Explainer {
        let access = self
            .versions
            .iter()
            .filter(|version| is_access(version))
            .cloned();
        Explainer::new(self.space.constitution().clone(), access)
    }

    fn copies(&self, ids: &[ContentId]) -> Vec<Value> {
        let copies = self.versions.iter();
        let copies =
            copies.filter(|version| claimed_id(version).is_some_and(|id| ids.contains(&id)));
        copies.cloned().collect()
    }

    /// Explains a version, and asserts that the text and JSON output state the verdict and leak no
    /// body.
    pub fn explain(&self, id: ContentId) -> Explanation {
        let copies = self.copies(&[id]);
        let ids: Vec<ContentId> = copies.iter().flat_map(predecessor_ids).collect();
        let predecessors = self.copies(&ids);
        let explanation = self.explainer().explain(&id, copies, predecessors).unwrap();
        let text = explanation.to_text();
        let json = explanation.to_json();
        let json = String::from_utf8(json.canonical()).unwrap();
        for output in [&text, &json] {
            assert!(
                output.contains(&id.to_string())
                    && output.contains(explanation.details.verdict.as_str())
            );
            assert!(
                output.contains(&explanation.details.step.to_string())
                    && output.contains(&*explanation.details.rule)
            );
            assert!(
                !output.contains(SECRET),
                "the output leaks a body: {output}"
            );
        }
        explanation
    }
}

/// A write that creates a new `app.note` record.
pub fn note() -> Write {
    record(&format!(r#"{{"kind":"note","text":"{SECRET}"}}"#))
}

pub fn record(body: &str) -> Write {
    Write {
        collection: COLLECTION.to_owned(),
        body: Some(value(body)),
        ..Write::default()
    }
}

/// The verdict, step and reason code of an explanation.
pub fn details(explanation: &Explanation) -> (&'static str, String, Option<&'static str>) {
    (
        explanation.details.verdict.as_str(),
        explanation.details.step.to_string(),
        explanation.details.reason,
    )
}

#[track_caller]
pub fn assert_verdict(explanation: &Explanation, verdict: &str, step: &str, reason: Option<&str>) {
    let (actual_verdict, actual_step, actual_reason) = details(explanation);
    assert_eq!(
        (actual_verdict, &*actual_step, actual_reason),
        (verdict, step, reason),
        "{}",
        explanation.to_text()
    );
}
