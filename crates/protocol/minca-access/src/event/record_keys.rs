//! Derives the record keys of access changes (03 §3.1), member keys and key boxes (03 §9).

use minca_record::content_id::ContentId;
use minca_record::definition::DEFINITION_KEY_PREFIX;
use minca_record::did::Did;
use minca_record::hash::hex40;
use minca_record::json::Text;

use super::Kind;

/// The record key of all key changes.
pub const SPACE_KEY: &str = "key:space";
/// The record key of the relay list.
pub const RELAYS: &str = "relays:space";
/// The record key of the keeper list.
pub const KEEPERS: &str = "keepers:space";

/// Separates the parts of a hashed string.
const SEPARATOR: &str = "|";

/// The record key of a change made by `root` (03 §3.1).
pub fn for_change(kind: &Kind, root: &Did) -> String {
    match kind {
        Kind::Role(definition) => role(&definition.name),
        Kind::Assign { did, role, .. } => assign(did, role),
        Kind::Remove { did } => remove(did),
        Kind::Invite { invite_key, .. } => invite(invite_key),
        Kind::Revoke { target } => revoke(target, root),
        Kind::Definition { name, .. } => format!("{DEFINITION_KEY_PREFIX}{name}"),
        Kind::Key { .. } => SPACE_KEY.to_owned(),
        Kind::Relays { .. } => RELAYS.to_owned(),
        Kind::Keepers { .. } => KEEPERS.to_owned(),
        Kind::Fork { writer, .. } => fork(writer),
        Kind::StepDown { did } => step_down(did),
        Kind::Succeed { space } => succeed(*space),
    }
}

/// The record key of a role's definition.
pub fn role(name: &str) -> String {
    format!("role:{name}")
}

/// The record key of an account's assignment to a role.
pub fn assign(did: &Text, role: &Text) -> String {
    let hashed = format!(
        "{}{SEPARATOR}{}",
        did.to_string_lossy(),
        role.to_string_lossy()
    );
    format!("assign:{}", hex40(&hashed))
}

/// The record key of an account's removal.
pub fn remove(did: &Text) -> String {
    format!("remove:{}", hex40(&did.to_string_lossy()))
}

/// The record key of an invite.
pub fn invite(invite_key: &Text) -> String {
    format!("invite:{}", hex40(&invite_key.to_string_lossy()))
}

/// The record key at which `account` revokes the key `target`.
pub fn revoke(target: &Text, account: &Did) -> String {
    let hashed = format!("{}{SEPARATOR}{account}", target.to_string_lossy());
    format!("revoke:{}", hex40(&hashed))
}

/// The record key of the fork proofs against a signing key.
pub fn fork(writer: &Did) -> String {
    format!("fork:{}", hex40(&writer.to_string()))
}

/// The record key of a founder's stepdown.
pub fn step_down(did: &Text) -> String {
    format!("stepdown:{}", hex40(&did.to_string_lossy()))
}

/// The record key that names `space` as a successor.
pub fn succeed(space: ContentId) -> String {
    format!("succeed:{}", hex40(&space.to_string()))
}

/// The record key of an account's member key (03 §9.1).
pub fn member_key(account: &Did) -> String {
    format!("memberkey:{}", hex40(&account.to_string()))
}

/// The record key of the box in which `by` seals the space key `key_id` to `to` (03 §9.4).
pub fn key_box(to: &Did, key_id: &str, by: &Did) -> String {
    format!(
        "box:{}",
        hex40(&format!("{key_id}{SEPARATOR}{to}{SEPARATOR}{by}"))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const INVITE_DID: &str = "did:key:zDnaepvP6YSjYyaBgu3v9VSziUgdmpk4t5a4Xw9VVA1e1BEd9";

    #[test]
    fn invite_record_key_matches_the_spec_example() {
        assert_eq!(
            invite(&INVITE_DID.into()),
            "invite:13d55f0d88a0d85e161fee68b002cb9a68e8cb45"
        );
    }

    #[test]
    fn a_lone_surrogate_is_hashed_as_the_replacement_character() {
        let lone = Text::from_utf16(&[0xD800, 0x61]);
        assert_eq!(remove(&lone), remove(&"\u{FFFD}a".into()));
    }
}
