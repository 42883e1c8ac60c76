//! Parses the body of a `sys.role` record (03 §2.1, §2.2, `readDefinition`).

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::note::{is_meta, is_nonce};

use super::{RoleDefinition, record_keys};

const GRANT_MEMBERS: [&str; 7] = ["iss", "aud", "sub", "cmd", "pol", "nonce", "meta"];

/// Parses a role definition that `root` wrote in `space`. Each grant must be a delegation from
/// `root` to the role, about that space.
pub(super) fn parse_body(body: &Object, root: &Did, space: ContentId) -> Option<RoleDefinition> {
    let issuer = root.to_string();
    let audience = record_keys::role(body.str_member("name")?);
    let subject = format!("space:{space}");
    RoleDefinition::from_json(body, |grant| {
        grant.has_only(&GRANT_MEMBERS)
            && grant.str_member("iss") == Some(&issuer)
            && grant.str_member("aud") == Some(&audience)
            && grant.str_member("sub") == Some(&subject)
            && grant.str_member("nonce").is_some_and(is_nonce)
            && grant.get("meta").is_none_or(is_meta)
    })
}
