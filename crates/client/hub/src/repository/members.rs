//! Names members in messages. Each member chooses its own profile name, so a name is always quoted,
//! and followed by the account's DID or the end of it.

use minca_client::advanced::replica::Replica;
use minca_record::did::Did;

/// The number of characters of a name that are shown. A whole DID is longer.
const MAX_NAME_CHARS: usize = 40;

const DID_PREFIX: &str = "did:key:";

/// The profile names of a space's members. Each name is read when a message needs it.
pub(crate) struct MemberNames<'a>(&'a Replica);

impl<'a> MemberNames<'a> {
    pub(super) fn new(replica: &'a Replica) -> MemberNames<'a> {
        MemberNames(replica)
    }

    pub(crate) fn get(&self, account: &str) -> Option<String> {
        let profile = self.0.profile(&Did::parse_trusted(account).ok()?)?;
        Some(profile.name)
    }

    /// Formats a member as `"Ann" …Xb3kP9qz`. It shows the end of the DID, because all DIDs start
    /// alike.
    pub(super) fn describe(&self, account: &str) -> String {
        let end = account.get(account.len().saturating_sub(8)..);
        let end = end.unwrap_or(account);
        match self.get(account) {
            Some(name) => format!("{} …{end}", quote(&name)),
            None => format!("…{end}"),
        }
    }

    /// Puts the name before each DID in `message`. The DID stays, because `hub member remove` needs
    /// it.
    pub(super) fn insert_into(&self, message: &str) -> String {
        insert_names(message, |account| self.get(account))
    }
}

fn insert_names(message: &str, name_of: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = message.split(DID_PREFIX);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|character: char| !character.is_ascii_alphanumeric());
        let (key, rest) = part.split_at(end.unwrap_or(part.len()));
        let account = format!("{DID_PREFIX}{key}");
        result += &match name_of(&account) {
            Some(name) => format!("{} ({account})", quote(&name)),
            None => account,
        };
        result += rest;
    }
    result
}

fn quote(name: &str) -> String {
    let shown: String = name.chars().take(MAX_NAME_CHARS).collect();
    format!("{shown:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_keeps_the_did_beside_the_escaped_name() {
        let name_of =
            |account: &str| (account == "did:key:z1").then(|| "Ann\"\n\u{202e}".to_owned());
        let message = insert_names("by did:key:z1, not did:key:z12", name_of);
        assert_eq!(
            message,
            r#"by "Ann\"\n\u{202e}" (did:key:z1), not did:key:z12"#
        );
    }
}
