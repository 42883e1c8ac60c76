//! Validates a constitution, applying the rules of 03 §1.2 in order.

use super::role::RoleDefinition;
use super::{Constitution, FirstKeys, FoundingAssignment};
use crate::crypto::content_id::ContentId;
use crate::encoding::base64url::is_base64url;
use crate::encoding::time::is_iso_string;
use crate::identity::did::Did;
use crate::json::{Object, Text, Value};

/// The only supported format.
const FORMAT: &str = "constitution/1";

/// The only supported resolver (03 §4).
const RESOLVER: &str = "strong-remove/1";

/// The members defined in 03 §1.1, plus `id`.
const MEMBERS: [&str; 13] = [
    "assigned",
    "createdAt",
    "encryptionKeyId",
    "id",
    "minca",
    "name",
    "nonce",
    "readKey",
    "resolver",
    "roles",
    "succeeds",
    "top",
    "visibility",
];

const MAX_NAME: usize = 100;
const MAX_FOUNDERS: usize = 16;
const MAX_ROLES: usize = 64;
const MAX_ASSIGNED: usize = 64;
const MAX_ROLES_ASSIGNED: usize = 16;
const NONCE_LEN: usize = 16;
const KEY_ID_LEN: usize = 22;

/// Why a constitution was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConstitutionError {
    /// The constitution belongs to another protocol version, so its validity is unknown.
    #[error("unsupported constitution: {0}")]
    NotJudged(UnsupportedFeature),
    /// The constitution is invalid.
    #[error("invalid constitution: {0}")]
    Refused(ConstitutionRule),
}

/// The unsupported feature that prevents a constitution from being judged (03 §1.2, steps 1–3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnsupportedFeature {
    /// Unknown format in `minca`.
    #[error("the format is not `constitution/1`")]
    Format,
    /// Unknown `resolver`.
    #[error("the resolver is not `strong-remove/1`")]
    Resolver,
    /// Unknown member.
    #[error("it has a member that `constitution/1` does not define")]
    Member,
}

/// The rule that a constitution violates (03 §1.2, steps 4–10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConstitutionRule {
    /// The value is not an object.
    #[error("a space must be a JSON object")]
    NotObject,
    /// Invalid `name`.
    #[error("`name` must be a string of at most 100 code points")]
    Name,
    /// Invalid `visibility`.
    #[error("`visibility` must be `public` or `private`")]
    Visibility,
    /// Invalid `createdAt`.
    #[error("`createdAt` must have the form YYYY-MM-DDTHH:mm:ss.sssZ")]
    CreatedAt,
    /// Invalid `nonce`.
    #[error("`nonce` must be 16 base64url characters")]
    Nonce,
    /// Invalid `top`.
    #[error(
        "`top` must be `none` or an object whose only member, `founders`, lists 1 to 16 distinct did:key DIDs"
    )]
    Top,
    /// Invalid `roles`.
    #[error("`roles` must be at most 64 well-formed roles with distinct names")]
    Roles,
    /// Invalid or missing `assigned`.
    #[error(
        "`assigned` must map 1 to 64 did:key accounts to 1 to 16 distinct founding roles each, \
         and is required when `top` is `none`"
    )]
    Assigned,
    /// Invalid `succeeds`.
    #[error("`succeeds` must be a space id")]
    Succeeds,
    /// Invalid `readKey` in a private space.
    #[error("`readKey` of a private space must be a P-256 did:key")]
    ReadKey,
    /// Invalid `encryptionKeyId` in a private space.
    #[error("`encryptionKeyId` of a private space must be 22 base64url characters")]
    EncryptionKeyId,
    /// A public space has keys.
    #[error("a public space must not have `readKey` or `encryptionKeyId`")]
    Keys,
    /// `id` does not match the content.
    #[error("`id` must be the content id of the constitution")]
    Id,
}

impl ConstitutionError {
    /// A short reason code that names the offending member or rule.
    pub fn reason(&self) -> &'static str {
        match self {
            ConstitutionError::NotJudged(UnsupportedFeature::Format) => "format",
            ConstitutionError::NotJudged(UnsupportedFeature::Resolver) => "resolver",
            ConstitutionError::NotJudged(UnsupportedFeature::Member) => "member",
            ConstitutionError::Refused(rule) => rule.reason(),
        }
    }
}

impl ConstitutionRule {
    fn reason(&self) -> &'static str {
        match self {
            ConstitutionRule::NotObject => "not-object",
            ConstitutionRule::Name => "name",
            ConstitutionRule::Visibility => "visibility",
            ConstitutionRule::CreatedAt => "createdAt",
            ConstitutionRule::Nonce => "nonce",
            ConstitutionRule::Top => "top",
            ConstitutionRule::Roles => "roles",
            ConstitutionRule::Assigned => "assigned",
            ConstitutionRule::Succeeds => "succeeds",
            ConstitutionRule::ReadKey => "readKey",
            ConstitutionRule::EncryptionKeyId => "encryptionKeyId",
            ConstitutionRule::Keys => "keys",
            ConstitutionRule::Id => "id",
        }
    }
}

impl From<UnsupportedFeature> for ConstitutionError {
    fn from(feature: UnsupportedFeature) -> ConstitutionError {
        ConstitutionError::NotJudged(feature)
    }
}

impl From<ConstitutionRule> for ConstitutionError {
    fn from(rule: ConstitutionRule) -> ConstitutionError {
        ConstitutionError::Refused(rule)
    }
}

impl Constitution {
    /// Validates a space in its wire form: the constitution plus an `id` member (03 §1.2).
    ///
    /// # Errors
    /// Returns [`ConstitutionError::NotJudged`] if the format, the resolver or a member is
    /// unsupported, and otherwise [`ConstitutionError::Refused`] with the first rule that failed.
    pub fn check(space: Value) -> Result<Constitution, ConstitutionError> {
        let mut object = space.into_object().ok_or(ConstitutionRule::NotObject)?;
        check_supported(&object)?;

        let name = name(&object).ok_or(ConstitutionRule::Name)?;
        let is_private = is_private(&object).ok_or(ConstitutionRule::Visibility)?;
        let created_at = object
            .str_member("createdAt")
            .ok_or(ConstitutionRule::CreatedAt)?;
        if !is_iso_string(created_at) {
            return Err(ConstitutionRule::CreatedAt.into());
        }
        base64url_member(&object, "nonce", NONCE_LEN).ok_or(ConstitutionRule::Nonce)?;
        let founders = founders(&object).ok_or(ConstitutionRule::Top)?;
        let roles = roles(&object).ok_or(ConstitutionRule::Roles)?;
        let assigned = assigned(&object, &roles).ok_or(ConstitutionRule::Assigned)?;
        if founders.is_empty() && assigned.is_empty() {
            return Err(ConstitutionRule::Assigned.into());
        }
        let succeeds = succeeds(&object)?;
        let first_keys = first_keys(&object, is_private)?;

        let claimed = object.remove("id");
        let id = ContentId::of(&object.canonical());
        let id_matches = claimed.as_ref().and_then(ContentId::from_json) == Some(id);
        if !id_matches {
            return Err(ConstitutionRule::Id.into());
        }
        Ok(Constitution {
            id,
            object,
            name,
            founders,
            roles,
            assigned,
            succeeds,
            first_keys,
        })
    }
}

/// Checks that the format, the resolver and all members are supported.
fn check_supported(object: &Object) -> Result<(), UnsupportedFeature> {
    if object.str_member("minca") != Some(FORMAT) {
        return Err(UnsupportedFeature::Format);
    }
    if object.str_member("resolver") != Some(RESOLVER) {
        return Err(UnsupportedFeature::Resolver);
    }
    if !object.has_only(&MEMBERS) {
        return Err(UnsupportedFeature::Member);
    }
    Ok(())
}

fn name(object: &Object) -> Option<Text> {
    let name = object.get("name")?.as_text()?;
    (name.code_points() <= MAX_NAME).then(|| name.clone())
}

/// Parses `visibility`.
fn is_private(object: &Object) -> Option<bool> {
    match object.str_member("visibility")? {
        "public" => Some(false),
        "private" => Some(true),
        _ => None,
    }
}

/// Returns an empty list for `top: "none"`.
fn founders(object: &Object) -> Option<Vec<Text>> {
    let top = object.get("top")?;
    if top.as_str() == Some("none") {
        return Some(Vec::new());
    }
    let top = top.as_object().filter(|top| top.len() == 1)?;
    let list = top.get("founders")?.as_array()?;
    if !(1..=MAX_FOUNDERS).contains(&list.len()) {
        return None;
    }
    let founders: Vec<Text> = list
        .iter()
        .map(|did| did.as_text().cloned())
        .collect::<Option<_>>()?;
    (founders.iter().all(is_account) && all_distinct(&founders)).then_some(founders)
}

fn roles(object: &Object) -> Option<Vec<RoleDefinition>> {
    let list = object.get("roles")?.as_array()?;
    if list.len() > MAX_ROLES {
        return None;
    }
    let roles: Vec<RoleDefinition> = list.iter().map(founding_role).collect::<Option<_>>()?;
    let names: Vec<&str> = roles.iter().map(|role| &*role.name).collect();
    all_distinct(&names).then_some(roles)
}

/// Unlike a `sys.role` record, a founding role has bare `{ cmd, pol }` grants, and its `nests` must
/// not be `null`.
fn founding_role(value: &Value) -> Option<RoleDefinition> {
    let role = value.as_object()?;
    if role.get("nests") == Some(&Value::Null) {
        return None;
    }
    RoleDefinition::from_json(role, |grant| grant.len() == 2)
}

fn assigned(object: &Object, founding: &[RoleDefinition]) -> Option<Vec<FoundingAssignment>> {
    let Some(assigned) = object.get("assigned") else {
        return Some(Vec::new());
    };
    let assigned = assigned.as_object()?;
    if !(1..=MAX_ASSIGNED).contains(&assigned.len()) {
        return None;
    }
    let parse_entry = |(account, names): (&Text, &Value)| {
        let names = names.as_array()?;
        if !is_account(account) || !(1..=MAX_ROLES_ASSIGNED).contains(&names.len()) {
            return None;
        }
        let is_founding = |name: &&str| founding.iter().any(|role| *role.name == **name);
        let names: Vec<&str> = names
            .iter()
            .map(|name| name.as_str().filter(is_founding))
            .collect::<Option<_>>()?;
        let roles = names.iter().map(|name| (*name).into()).collect();
        all_distinct(&names).then(|| FoundingAssignment {
            account: account.clone(),
            roles,
        })
    };
    assigned.iter().map(parse_entry).collect()
}

fn succeeds(object: &Object) -> Result<Option<ContentId>, ConstitutionRule> {
    let Some(succeeds) = object.get("succeeds") else {
        return Ok(None);
    };
    let id = ContentId::from_json(succeeds);
    id.map(Some).ok_or(ConstitutionRule::Succeeds)
}

fn first_keys(object: &Object, is_private: bool) -> Result<Option<FirstKeys>, ConstitutionRule> {
    if !is_private {
        let has_keys = object.contains("readKey") || object.contains("encryptionKeyId");
        return if has_keys {
            Err(ConstitutionRule::Keys)
        } else {
            Ok(None)
        };
    }
    let read_key = object
        .str_member("readKey")
        .and_then(|text| Did::parse(text).ok());
    let read_key = read_key.ok_or(ConstitutionRule::ReadKey)?;
    let key_id = base64url_member(object, "encryptionKeyId", KEY_ID_LEN);
    let encryption_key_id = key_id.ok_or(ConstitutionRule::EncryptionKeyId)?.into();
    Ok(Some(FirstKeys {
        read_key,
        encryption_key_id,
    }))
}

/// A constitution accepts any string with this prefix as an account, even if it is not a P-256 key
/// (03 §1.2, step 5).
fn is_account(text: &Text) -> bool {
    text.as_wtf8().starts_with(b"did:key:")
}

fn base64url_member<'a>(object: &'a Object, name: &str, len: usize) -> Option<&'a str> {
    object
        .str_member(name)
        .filter(|text| is_base64url(text, len))
}

fn all_distinct<T: Ord>(items: &[T]) -> bool {
    let mut sorted: Vec<&T> = items.iter().collect();
    sorted.sort_unstable();
    sorted.windows(2).all(|pair| pair[0] != pair[1])
}
