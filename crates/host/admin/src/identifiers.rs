//! Picks the identifiers out of what a user sends: a command's output, a link or a sentence.

use control_plane::wording::approval_code;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

/// Each identifier costs a search, so only this many are tried.
const MAX_IDENTIFIERS: usize = 20;

const DID_PREFIX: &str = "did:key:";

/// Returns the identifiers in `text`. Those that lead to one account come first, and spaces, which
/// may have many subscribers, come later. Words that may be an approval code come last.
pub(super) fn identifiers(text: &str) -> Vec<String> {
    let text = text.replace("%3A", ":").replace("%3a", ":");
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"@:._+-'".contains(letter);
    let words = text
        .split(is_separator)
        .map(|word| word.trim_matches(['.', ':', '\'']));
    let mut ranked: Vec<_> = words.filter_map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);

    let mut found = Vec::new();
    for (_, identifier) in ranked {
        if found.len() < MAX_IDENTIFIERS && !found.contains(&identifier) {
            found.push(identifier);
        }
    }
    found
}

fn rank(word: &str) -> Option<(u8, String)> {
    let last = word.rsplit(':').next()?;
    let did = format!("{DID_PREFIX}{last}");
    let is_payment = last.starts_with("0x") || (last.contains('_') && last.len() > 6);
    if Did::parse(&did).is_ok() {
        Some((0, did))
    } else if ContentId::parse(last).is_ok() {
        Some((2, last.to_owned()))
    } else if last.contains('@') || is_payment {
        Some((1, last.to_owned()))
    } else {
        // An ordinary word has the length of a code too, but no capital or digit after its start.
        let is_code = approval_code(&did) == last
            && last
                .chars()
                .skip(1)
                .any(|letter| letter.is_uppercase() || letter.is_numeric());
        is_code.then(|| (3, last.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DID: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

    #[test]
    fn an_identifier_is_found_in_its_surroundings() {
        let space = ContentId::of(b"a space").to_string();
        let code = approval_code(DID);
        for (text, expected) in [
            (format!("subscription:{DID}"), DID),
            (format!("my id is “{DID}”."), DID),
            (format!("Sync with wss://a.example/#{DID} failed: no"), DID),
            (format!("/host/pay?id={}&v=1", DID.replace(':', "%3A")), DID),
            (format!("https://a.example/host/pay?space={space}"), &space),
            (format!("(space:{space})"), &space),
            ("From: Ann <ann@a.example>, today".into(), "ann@a.example"),
            ("Receipt for pi_3Nx9Qe.".into(), "pi_3Nx9Qe"),
            (
                format!("it says: give the code {code} to its operator"),
                code,
            ),
        ] {
            assert_eq!(identifiers(&text), [expected], "{text}");
        }
        assert_eq!(
            identifiers(&format!("{space} {DID} {space}")),
            [DID, &space]
        );
        assert!(identifiers("Everything stopped: please help, Zoë").is_empty());
    }
}
