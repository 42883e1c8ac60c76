//! Parses the list of keepers, the nodes that store every record of a space (03 §10,
//! `checkKeepers`).

use std::collections::BTreeSet;

use minca_record::json::{Object, Value};

use super::error::EventError;
use super::fields::is_did_key;
use super::{Keeper, Kind};

/// The maximum number of keepers.
pub const MAX_KEEPERS: usize = 16;
/// The maximum length of a keeper's `did`, in UTF-16 code units.
pub const MAX_KEEPER_DID_LEN: usize = 200;
/// The maximum length of a keeper's `name`, in UTF-16 code units.
pub const MAX_KEEPER_NAME_LEN: usize = 80;
/// The maximum value of `copies`.
pub const MAX_COPIES: u8 = 16;

/// Parses `keepers` and `copies`. Unknown members of a keeper are ignored.
pub(crate) fn parse_body(body: &Object) -> Result<Kind, EventError> {
    let list = body.get("keepers").and_then(Value::as_array);
    let list = list.filter(|list| list.len() <= MAX_KEEPERS);
    let keepers: Option<Vec<Keeper>> = list
        .ok_or(EventError::InvalidField)?
        .iter()
        .map(parse_keeper)
        .collect();
    let keepers = keepers.ok_or(EventError::InvalidField)?;
    let distinct: BTreeSet<_> = keepers.iter().map(|keeper| &keeper.did).collect();
    if distinct.len() != keepers.len() {
        return Err(EventError::InvalidField);
    }
    let copies = match body.get("copies") {
        None | Some(Value::Null) => None,
        Some(copies) => Some(parse_copies(copies).ok_or(EventError::InvalidField)?),
    };
    Ok(Kind::Keepers { keepers, copies })
}

fn parse_keeper(value: &Value) -> Option<Keeper> {
    let keeper = value.as_object()?;
    let did = keeper.get("did")?.as_text()?;
    let name = keeper.get("name")?.as_text()?;
    let is_valid = is_did_key(did)
        && did.utf16_len() <= MAX_KEEPER_DID_LEN
        && name.utf16_len() <= MAX_KEEPER_NAME_LEN;
    is_valid.then(|| Keeper {
        did: did.clone(),
        name: name.clone(),
    })
}

fn parse_copies(value: &Value) -> Option<u8> {
    let copies = u8::try_from(value.as_u64()?).ok()?;
    (1..=MAX_COPIES).contains(&copies).then_some(copies)
}
