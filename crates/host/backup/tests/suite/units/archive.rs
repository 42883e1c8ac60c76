//! Tests of `src/archive/mod.rs`.

use backup::internals::EntryPath;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::segment::SegmentName;

#[test]
fn only_paths_in_the_bucket_layout_parse() {
    let space = ContentId::of(b"a space");
    let writer = "ab".repeat(16);
    let name = SegmentName::new(1, b"bytes");
    let segment = format!("{space}/{writer}/{name}");

    assert_eq!(EntryPath::parse(b"export.json"), Some(EntryPath::Manifest));
    let constitution_path = format!("./{space}/space.json");
    assert_eq!(
        EntryPath::parse(constitution_path.as_bytes()),
        Some(EntryPath::Constitution(space))
    );
    let expected = Some(EntryPath::Segment(space, name.clone()));
    assert_eq!(EntryPath::parse(segment.as_bytes()), expected);
    assert_eq!(
        EntryPath::parse(b"host/carried/some.json"),
        Some(EntryPath::HostDocument)
    );

    let id = "cd".repeat(32);
    let file = format!("files/{space}/{writer}/{id}");
    let file_id = FileId::parse(&id).unwrap();
    let expected = Some(EntryPath::File(space, file_id));
    assert_eq!(EntryPath::parse(file.as_bytes()), expected);
    let expected = Some(EntryPath::ChunkList(space, file_id));
    assert_eq!(
        EntryPath::parse(format!("{file}.list").as_bytes()),
        expected
    );

    for invalid in [
        "",
        "/",
        "host",
        "space.json",
        "/export.json",
        "../export.json",
        &format!("/{segment}"),
        &format!("../{segment}"),
        &format!("{space}/../{name}"),
        &format!("{space}/{writer}/../{name}"),
        &format!("{space}/{writer}/{name}/"),
        &format!("{space}/{writer}/{name}.tmp"),
        &format!("{space}/{}/{name}", "AB".repeat(16)),
        &format!("other/{writer}/{name}"),
        &format!("files/{space}/{writer}/{name}"),
        &format!("files/{space}/{writer}/../{id}"),
    ] {
        assert_eq!(EntryPath::parse(invalid.as_bytes()), None, "{invalid}");
    }
    assert_eq!(EntryPath::parse(b"\xff/space.json"), None);
}
