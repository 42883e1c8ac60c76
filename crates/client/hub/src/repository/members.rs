//! Names members in messages. Each member chooses its own profile name, so a name is always quoted, and
//! followed by the account's DID or the end of it.

use std::collections::HashMap;

/// The number of characters of a name that are shown. A whole DID is longer.
const MAX_NAME_CHARS: usize = 40;

/// The profile names of a space's members, by DID.
pub(crate) struct MemberNames(HashMap<String, String>);

impl MemberNames {
    pub(super) fn new(names: HashMap<String, String>) -> MemberNames {
        MemberNames(names)
    }

    pub(crate) fn get(&self, account: &str) -> Option<&str> {
        self.0.get(account).map(String::as_str)
    }

    /// Formats a member as `"Ann" …Xb3kP9qz`. It shows the end of the DID, because all DIDs start alike.
    pub(super) fn describe(&self, account: &str) -> String {
        let end = account.get(account.len().saturating_sub(8)..);
        let end = end.unwrap_or(account);
        match self.get(account) {
            Some(name) => format!("{} …{end}", quote(name)),
            None => format!("…{end}"),
        }
    }

    /// Puts the name before each DID in `message`. The DID stays, because `hub member remove` needs it.
    pub(super) fn insert_into(&self, mut message: String) -> String {
        for (account, name) in &self.0 {
            if message.contains(account) {
                message = message.replace(account, &format!("{} ({account})", quote(name)));
            }
        }
        message
    }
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
        let names = [("did:key:z1".to_owned(), "Ann\"\n\u{202e}".to_owned())];
        let message = MemberNames::new(names.into()).insert_into("by did:key:z1.".to_owned());
        assert_eq!(message, r#"by "Ann\"\n\u{202e}" (did:key:z1)."#);
    }
}
