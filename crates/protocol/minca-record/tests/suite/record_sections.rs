//! Checks that every section of `records.json` has a test.

use crate::support::vectors;

/// Each section and the test file that covers it.
const COVERED: [(&str, &str); 32] = [
    ("about", "none: describes the file"),
    ("canonicalJson", "json.rs"),
    ("createdAt", "formats.rs"),
    ("definitionVersions", "judged.rs"),
    ("definitions", "definitions.rs"),
    ("depths", "versions.rs"),
    ("didKeys", "keys.rs"),
    ("entries", "formats.rs"),
    ("fileNames", "formats.rs"),
    ("files", "formats.rs"),
    ("forks", "signatures.rs"),
    ("hex40", "keys.rs"),
    ("ids", "keys.rs"),
    ("judged", "judged.rs"),
    ("lines", "placement.rs"),
    ("loose", "signatures.rs"),
    ("negentropy", "the sync crate"),
    ("notJson", "json.rs"),
    ("numbers", "json.rs"),
    ("onePer", "definitions.rs"),
    ("placement", "placement.rs"),
    ("recordKeys", "formats.rs"),
    ("segments", "formats.rs"),
    ("segmentsHoldingNothing", "formats.rs"),
    ("signatures", "signatures.rs"),
    ("signingKeys", "keys.rs"),
    ("sizes", "versions.rs"),
    ("spaces", "constitutions.rs"),
    ("topics", "definitions.rs"),
    ("versions", "versions.rs"),
    ("versionsAsText", "versions.rs"),
    ("winners", "placement.rs"),
];

#[test]
fn every_record_section_has_a_test() {
    let file = vectors("records.json");
    let mut sections: Vec<&str> = file
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    sections.sort_unstable();
    let covered: Vec<&str> = COVERED.iter().map(|(section, _)| *section).collect();
    assert_eq!(sections, covered);
}
