//! Checks that parsing segments and segment names never panics, and that both round-trip.

use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};

/// Checks one input.
pub fn run(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data)
        && let Some(name) = SegmentName::parse(text)
    {
        assert_eq!(name.to_string(), text, "the encoding is not unique");
    }
    let name = SegmentName::new(data.len() as u64, data);
    assert_eq!(SegmentName::parse(&name.to_string()), Some(name.clone()));
    assert!(name.matches(data));

    let versions = segment_versions(data);
    let mut writer = SegmentWriter::new();
    for version in &versions {
        writer.push(&version.canonical());
    }
    assert_eq!(writer.count(), versions.len());
    let expected_len = writer.len();
    let written = writer.finish();
    assert_eq!(written.len(), expected_len);
    assert_eq!(segment_versions(&written), versions);
}
