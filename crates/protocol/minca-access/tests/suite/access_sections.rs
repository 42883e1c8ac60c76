//! Checks that every section of `access.json` is either tested or has nothing to test.

use crate::support::vectors;

/// Each section and the test file that covers it.
const SECTIONS: [(&str, &str); 13] = [
    ("about", "nothing: file metadata"),
    ("boxes", "minca-access/tests/suite/boxes.rs"),
    ("constitutions", "minca-record/tests/suite/constitutions.rs"),
    ("earlier", "minca-access/tests/suite/key_changes.rs"),
    ("events", "minca-access/tests/suite/events.rs"),
    ("format", "nothing: file metadata"),
    ("invitations", "minca-access/tests/suite/invitations.rs"),
    ("invite", "minca-access/tests/suite/invitations.rs"),
    ("people", "nothing: keys used by the others"),
    ("shortLinks", "minca-access/tests/suite/short_links.rs"),
    ("spaceKeys", "minca-access/tests/suite/key_changes.rs"),
    ("spaces", "minca-access/tests/suite/events.rs"),
    ("why", "nothing: documents the reasons"),
];

#[test]
fn every_section_is_listed() {
    let file = vectors();
    let mut sections: Vec<&str> = file.as_object().unwrap().keys().map(|key| &**key).collect();
    sections.sort_unstable();
    let known: Vec<&str> = SECTIONS.iter().map(|(section, _)| *section).collect();
    assert_eq!(sections, known);
}
