//! Checks that short links round-trip, both alone and embedded in a URL.

use minca_access::{MAX_LINK_PLACES, ShortLink, extract_invite};

/// Checks one input, both as a whole link and as the suffix after a valid code.
pub fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    check(text);
    check(&format!("{}@{text}", "A".repeat(43)));
}

fn check(text: &str) {
    let Ok(link) = ShortLink::parse(text) else {
        return;
    };
    assert!(link.places().len() <= MAX_LINK_PLACES);
    let written = link.to_string();
    assert_eq!(written[..43], text[..43]);
    let url = format!("https://app.example/#invite={written}&more");
    assert_eq!(extract_invite(&url), written);
    assert_eq!(ShortLink::parse(&written), Ok(link));
}
