//! The encoding of the `waiting.metadata` column.

use minca_record::content_id::ContentId;
use minca_record::did::DidCache;
use rows::WaitingRow;
use serde::Deserialize;

#[derive(Deserialize)]
struct Metadata<'a> {
    root: &'a str,
    invite: Option<&'a str>,
    seq: Option<u64>,
    bytes: usize,
    missing: Vec<&'a str>,
    refused: Option<(&'a str, Box<str>)>,
}

pub(crate) fn encode(row: &WaitingRow) -> Vec<u8> {
    let metadata = serde_json::json!({
        "root": row.root.to_string(),
        "invite": row.invite.map(|key| key.to_string()),
        "seq": row.record_seq,
        "bytes": row.bytes,
        "missing": row.missing.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "refused": row.refused.as_ref().map(|(id, reason)| (id.to_string(), reason)),
    });
    metadata.to_string().into_bytes()
}

/// Decodes the value of `waiting.metadata` for the version `id`. Returns `None` if the value is
/// malformed.
pub(crate) fn decode(id: ContentId, metadata: &[u8], dids: &mut DidCache) -> Option<WaitingRow> {
    let metadata: Metadata<'_> = serde_json::from_slice(metadata).ok()?;
    let missing = metadata.missing.into_iter().map(ContentId::parse);
    Some(WaitingRow {
        id,
        root: dids.parse(metadata.root).ok()?,
        invite: metadata
            .invite
            .map(|key| dids.parse(key))
            .transpose()
            .ok()?,
        record_seq: metadata.seq,
        bytes: metadata.bytes,
        missing: missing.collect::<Result<_, _>>().ok()?,
        refused: match metadata.refused {
            Some((id, reason)) => Some((ContentId::parse(id).ok()?, reason)),
            None => None,
        },
    })
}
