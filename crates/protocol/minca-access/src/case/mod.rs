//! Test cases for the replay: a constitution, events, records to judge and the expected outcome.
//!
//! The format is `minca-access-case/1`, described in `tests/data/vectors/access/README.md`. A case
//! contains parsed events rather than versions, so nothing in it is signed.

mod differences;
mod error;
mod event;
mod outcome;
mod reader;

pub use differences::{Difference, differences};
pub use error::{CaseError, JsonType};

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};

use crate::event::Event;
use error::JsonPath;
use reader::ObjectReader;

/// The only supported case format.
pub const FORMAT: &str = "minca-access-case/1";

/// An access history and the queries to run against it.
#[derive(Clone, Debug)]
pub struct Case {
    /// The space's validated constitution (03 §1.2).
    pub constitution: Constitution,
    /// The events in arrival order. May contain duplicates.
    pub events: Vec<Event>,
    /// Records to judge.
    pub probes: Vec<Probe>,
    /// The expected outcome, as raw JSON.
    pub expect: Option<Object>,
}

/// The fields of a record that decide whether it stands (03 §5).
#[derive(Clone, Debug, PartialEq)]
pub struct Probe {
    /// The version's id.
    pub id: ContentId,
    /// The account on whose behalf the version was signed.
    pub root: Did,
    /// The heads that its writer had seen.
    pub seen: Vec<ContentId>,
    /// The key that signed it.
    pub author: Did,
    /// Its collection.
    pub collection: Box<str>,
    /// Its position in the author's line for the collection (`log.n`).
    pub log_position: u64,
    /// Whether the version is a delete.
    pub deletes: bool,
    /// Whether its root is the record's creator.
    pub by_creator: bool,
    /// Its body, as available to the judging peer.
    pub body: ProbeBody,
    /// The `seen` of the version that cites this one, if any.
    pub within: Option<Vec<ContentId>>,
}

/// The owned form of a [`Body`](crate::history::Body).
#[derive(Clone, Debug, PartialEq)]
pub enum ProbeBody {
    /// The plaintext body, or `None` if there is none.
    Readable(Option<Value>),
    /// The judging peer lacks the key to decrypt bodies (`blind` in the case format).
    Sealed,
    /// The version arrived as a stub at a peer that could have read its body.
    Stub,
}

impl Case {
    /// Parses a case. Unknown members are ignored at every level.
    ///
    /// # Errors
    /// Returns the first value that does not match the format. This includes an event whose record
    /// key is not the one derived from its fields (03 §3.3).
    pub fn from_json(value: Value) -> Result<Case, CaseError> {
        let reader = ObjectReader::new(&value, JsonPath::root())?;
        if reader.optional("format").and_then(Value::as_str) != Some(FORMAT) {
            return Err(reader.mismatch("format", "\"minca-access-case/1\""));
        }
        let constitution = parse_constitution(&reader)?;
        let events = reader
            .objects("events")?
            .map(|event| event::parse_event(&event?, constitution.id()))
            .collect::<Result<_, _>>()?;
        let probes = reader
            .objects("probes")?
            .map(|probe| parse_probe(&probe?))
            .collect::<Result<_, _>>()?;
        let expect = match reader.optional("expect") {
            None => None,
            Some(_) => Some(reader.object("expect")?.clone()),
        };
        Ok(Case {
            constitution,
            events,
            probes,
            expect,
        })
    }
}

/// Validates the constitution, using the case's `space` as its `id`.
fn parse_constitution(reader: &ObjectReader<'_>) -> Result<Constitution, CaseError> {
    let id = reader.id("space")?;
    let mut with_id = reader.object("constitution")?.clone();
    with_id.insert("id", id.to_string());
    Ok(Constitution::check(with_id.into())?)
}

fn parse_probe(reader: &ObjectReader<'_>) -> Result<Probe, CaseError> {
    let deletes = match reader.str("op")? {
        "write" => false,
        "delete" => true,
        _ => return Err(reader.mismatch("op", "\"write\" or \"delete\"")),
    };
    let within = match reader.optional("within") {
        None => None,
        Some(_) => Some(reader.ids("within")?),
    };
    Ok(Probe {
        id: reader.id("id")?,
        root: reader.did("root")?,
        seen: reader.ids("seen")?,
        author: reader.did("author")?,
        collection: reader.str("collection")?.into(),
        log_position: reader.log_position("n")?,
        deletes,
        by_creator: reader.boolean("byCreator")?,
        body: parse_probe_body(reader)?,
        within,
    })
}

fn parse_probe_body(reader: &ObjectReader<'_>) -> Result<ProbeBody, CaseError> {
    let is_blind = reader.boolean_or_false("blind")?;
    let is_stub = reader.boolean_or_false("stub")?;
    Ok(match (is_blind, is_stub) {
        (true, _) => ProbeBody::Sealed,
        (false, true) => ProbeBody::Stub,
        (false, false) => ProbeBody::Readable(reader.optional("body").cloned()),
    })
}
