//! Parsing of `want`, a request for versions by id (05 §4).

use std::collections::HashSet;

use minca_record::{
    content_id::ContentId,
    json::{Object, Value},
};

use super::{MessageError, RequestId, parse_request_id};

/// Maximum number of ids in a `want` or versions in a `versions` (`MAX_IDS_PER_REQUEST` in 05 §4).
pub const MAX_IDS: usize = 200;

/// A request for versions. It always gets a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Want {
    /// The request id, echoed in the reply.
    pub id: RequestId,
    /// The valid version ids among the first [`MAX_IDS`] entries, deduplicated and in request
    /// order.
    pub ids: Vec<ContentId>,
}

impl Want {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let id = parse_request_id(object)?;
        let entries = object.get("ids").and_then(Value::as_array);
        let mut seen = HashSet::new();
        let ids = entries
            .unwrap_or_default()
            .iter()
            .take(MAX_IDS)
            .filter_map(|entry| ContentId::parse(entry.as_str()?).ok())
            .filter(|id| seen.insert(*id))
            .collect();
        Ok(Self { id, ids })
    }
}
