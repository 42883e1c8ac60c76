//! Typed access to the members of a test case's JSON objects.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};

use super::error::{CaseError, JsonPath, JsonType};
use crate::event::fields::is_did_key;

/// A JSON object together with its path, for error reporting.
pub(super) struct ObjectReader<'a> {
    object: &'a Object,
    path: JsonPath<'a>,
}

impl<'a> ObjectReader<'a> {
    pub(super) fn new(value: &'a Value, path: JsonPath<'a>) -> Result<ObjectReader<'a>, CaseError> {
        match value.as_object() {
            Some(object) => Ok(ObjectReader { object, path }),
            None => Err(CaseError::Mismatch {
                path: path.member(""),
                expected: "an object",
                found: JsonType::of(Some(value)),
            }),
        }
    }

    /// Builds the error for a member `name` that does not match `expected`.
    pub(super) fn mismatch(&self, name: &str, expected: &'static str) -> CaseError {
        CaseError::Mismatch {
            path: self.path.member(name),
            expected,
            found: JsonType::of(self.object.get(name)),
        }
    }

    pub(super) fn as_object(&self) -> &'a Object {
        self.object
    }

    pub(super) fn optional(&self, name: &str) -> Option<&'a Value> {
        self.object.get(name)
    }

    pub(super) fn text(&self, name: &str) -> Result<&'a Text, CaseError> {
        let text = self.object.get(name).and_then(Value::as_text);
        text.ok_or_else(|| self.mismatch(name, "a string"))
    }

    pub(super) fn str(&self, name: &str) -> Result<&'a str, CaseError> {
        let text = self.object.str_member(name);
        text.ok_or_else(|| self.mismatch(name, "a string without lone surrogates"))
    }

    /// A string that starts with `did:key:`. It need not be a valid DID.
    pub(super) fn did_key(&self, name: &str) -> Result<&'a Text, CaseError> {
        let text = self.text(name)?;
        if is_did_key(text) {
            Ok(text)
        } else {
            Err(self.mismatch(name, "a string that starts with did:key:"))
        }
    }

    pub(super) fn did(&self, name: &str) -> Result<Did, CaseError> {
        let did = self.object.str_member(name);
        let did = did.and_then(|did| Did::parse(did).ok());
        did.ok_or_else(|| self.mismatch(name, "the did:key of a P-256 key"))
    }

    pub(super) fn id(&self, name: &str) -> Result<ContentId, CaseError> {
        let id = self.object.get(name).and_then(ContentId::from_json);
        id.ok_or_else(|| self.mismatch(name, "a content id"))
    }

    pub(super) fn ids(&self, name: &str) -> Result<Vec<ContentId>, CaseError> {
        let list = self.object.get(name).and_then(Value::as_array);
        let ids = list.and_then(|list| list.iter().map(ContentId::from_json).collect());
        ids.ok_or_else(|| self.mismatch(name, "an array of content ids"))
    }

    pub(super) fn boolean(&self, name: &str) -> Result<bool, CaseError> {
        let boolean = self.object.get(name).and_then(Value::as_bool);
        boolean.ok_or_else(|| self.mismatch(name, "true or false"))
    }

    pub(super) fn boolean_or_false(&self, name: &str) -> Result<bool, CaseError> {
        match self.object.get(name) {
            None => Ok(false),
            Some(_) => self.boolean(name),
        }
    }

    /// A position in a writer's line (`log.n`).
    pub(super) fn log_position(&self, name: &str) -> Result<u64, CaseError> {
        let position = self.object.get(name).and_then(Value::as_u64);
        position.ok_or_else(|| self.mismatch(name, "a whole number from 0 to 2^53 - 1"))
    }

    pub(super) fn object(&self, name: &str) -> Result<&'a Object, CaseError> {
        let object = self.object.get(name).and_then(Value::as_object);
        object.ok_or_else(|| self.mismatch(name, "an object"))
    }

    /// A reader for each object in the array `name`, in order.
    pub(super) fn objects(
        &'a self,
        name: &'a str,
    ) -> Result<impl Iterator<Item = Result<ObjectReader<'a>, CaseError>>, CaseError> {
        let list = self.object.get(name).and_then(Value::as_array);
        let list = list.ok_or_else(|| self.mismatch(name, "an array"))?;
        let list = list.iter().enumerate();
        Ok(
            list.map(move |(index, value)| {
                ObjectReader::new(value, self.path.element(name, index))
            }),
        )
    }
}
