//! Parses role definitions and their grants (03 §2.1, §2.2, `readDefinition`).

use minca_record::base64url::is_base64url;
use minca_record::command::is_command;
use minca_record::constitution::{MAX_GRANTS, is_role_name, is_title, parse_nests};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};
use minca_record::note::{MAX_NONCE_LENGTH, is_meta};
use minca_record::policy::Policy;

use super::record_keys;
use super::{Grant, RoleDefinition};

const MEMBERS: [&str; 4] = ["name", "title", "grants", "nests"];
const GRANT_MEMBERS: [&str; 7] = ["iss", "aud", "sub", "cmd", "pol", "nonce", "meta"];

/// Parses the body of a role definition that `root` wrote in `space`.
pub(crate) fn parse_body(body: &Object, root: &Did, space: ContentId) -> Option<RoleDefinition> {
    if !has_only(body, &MEMBERS) {
        return None;
    }
    let name = body
        .get("name")?
        .as_str()
        .filter(|name| is_role_name(name))?;
    let title = match body.get("title") {
        None => None,
        Some(title) => Some(title.as_text().filter(|title| is_title(title))?.clone()),
    };
    let grants = body.get("grants")?.as_array()?;
    if grants.len() > MAX_GRANTS {
        return None;
    }
    let expected = ExpectedClaims {
        issuer: root.to_string(),
        audience: record_keys::role(name),
        subject: format!("space:{space}"),
    };
    let grants = grants
        .iter()
        .map(|grant| expected.parse_grant(grant))
        .collect::<Option<_>>()?;
    let nests = match body.get("nests") {
        None | Some(Value::Null) => Vec::new(),
        Some(nests) => parse_nests(nests, name)?,
    };
    Some(RoleDefinition {
        name: name.into(),
        title,
        grants,
        nests,
    })
}

/// The claims that every grant in one definition must have.
struct ExpectedClaims {
    issuer: String,
    audience: String,
    subject: String,
}

impl ExpectedClaims {
    fn parse_grant(&self, value: &Value) -> Option<Grant> {
        let payload = value.as_object()?;
        let matches_claim = |name, expected: &str| {
            payload.get(name).and_then(|value| value.as_str()) == Some(expected)
        };
        let is_expected = has_only(payload, &GRANT_MEMBERS)
            && matches_claim("iss", &self.issuer)
            && matches_claim("aud", &self.audience)
            && matches_claim("sub", &self.subject)
            && payload.get("nonce")?.as_str().is_some_and(is_nonce)
            && payload.get("meta").is_none_or(is_meta);
        if !is_expected {
            return None;
        }
        let cmd = payload.get("cmd")?;
        let pol = payload.get("pol")?;
        let comparable = Object::from([("cmd", cmd.clone()), ("pol", pol.clone())]);
        Some(Grant {
            cmd: cmd.as_text().filter(|cmd| is_command(cmd))?.clone(),
            pol: Policy::from_json(pol).ok()?,
            canonical: comparable.canonical(),
        })
    }
}

fn is_nonce(nonce: &str) -> bool {
    (1..=MAX_NONCE_LENGTH).contains(&nonce.len()) && is_base64url(nonce, nonce.len())
}

fn has_only(object: &Object, members: &[&str]) -> bool {
    let known = |name: &Text| name.as_str().is_some_and(|name| members.contains(&name));
    object.iter().all(|(name, _)| known(name))
}
