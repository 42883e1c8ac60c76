//! Tests of `src/strays.rs`.

use backup::internals::{Class, classify, probe_space};
use bucket::Obstacle;
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;

#[test]
fn names_are_classified() {
    let id = ContentId::of(b"an id");
    let writer = "ab".repeat(16);
    let segment = SegmentName::new(1, b"bytes");
    let file = "cd".repeat(32);
    let probe = probe_space();

    let expected = [
        format!("files/{probe}/{writer}/8841dd09661d5411"),
        format!("{probe}/{writer}/000001-8841dd09661d5411.seg"),
        format!("host/revisions/space%3A{id}/5.json"),
        format!("host/revisions/space%253%41{id}/5.deleted"),
        format!("host/subscriptions/space%253%41{id}.json"),
        format!("host/ledger/space%3A{id}/{id}"),
        format!("host/recipients/{id}/1.json"),
        format!("host/writers/{id}/{writer}.json"),
        format!("host/carried/{id}.json"),
        format!("{id}/{writer}/{segment}"),
        format!("{id}/space.json"),
        format!("files/{id}/{writer}/{file}.list"),
        "host/audit/7/1.json".to_owned(),
        "host/owner.json".to_owned(),
        "host/wallet/spent/card:cs_A1".to_owned(),
        "writer.tmp/3.tmp".to_owned(),
        format!("_uploads.tmp/{writer}.tmp"),
    ];

    let misnamed = [
        format!("host/revisions/space:{id}/5.json"),
        format!("host/revisions/space%3a{id}/5.json"),
        format!("host/revisions/space%25253%2541{id}/5.json"),
        format!("host/revisions/space%3A{id}/5 (1).json"),
        format!("host/revisions/space%3A{id}/5.json.gz"),
        format!("host/revisions/space%3A{id}/5.JSON"),
        format!("host/subscriptions/space_{id}.json"),
        format!("host/ledger/space%3A{id}/{id}.bak"),
        format!("host/ledger/space%3A{id}/truncated"),
        format!("host/carried/{id} copy.json"),
        format!("{id}/{writer}/{segment}.partial"),
        format!("files/{id}/{writer}/{}", file.to_uppercase()),
        "host/subscriptions/did%3Akey%3Az.json".to_owned(),
        format!("host/ledger (1)/space%3A{id}/{id}"),
        format!("host/ledger/space%3A{id}/{id}.tmp"),
        format!("{id}.tmp/{writer}/{segment}"),
        "host/audit.tmp/7/1.json".to_owned(),
        "host/wallet/spent/card:cs_A1.tmp".to_owned(),
        "host/audit/seven/1.json".to_owned(),
        "host/host/audit/7/1.json".to_owned(),
        format!("host (1)/revisions/space%253%41{id}/5.json"),
        format!("Copy of files/{id}/{writer}/{file}"),
        format!("files/files/{id}/{writer}/{file}.list"),
    ];

    let unrelated = [
        format!("host/revisions/space%3A{id}/._5.json"),
        format!("host/revisions/space%3A{id}/@eaDir/5.json"),
        format!("host/ledger/space%3A{id}/Thumbs.db"),
        format!("host/ledger/space%3A{id}/notes.txt"),
        format!("{id}/{writer}/.DS_Store"),
        format!("other-host/host/carried/{id}.json"),
        format!("other-host/files/{id}/{writer}/{file}"),
        format!("files-host/{id}/{writer}/{segment}"),
        "logs/audit/7/1.json".to_owned(),
        "host/subscriptions/notes.json".to_owned(),
        "host/.DS_Store".to_owned(),
        "host/notes.txt".to_owned(),
        "README".to_owned(),
        "notes.tmp".to_owned(),
    ];

    for (names, class) in [
        (&expected[..], Class::Expected),
        (&misnamed[..], Class::Misnamed),
        (&unrelated[..], Class::Unrelated),
    ] {
        for name in names {
            assert_eq!(classify(name, 1, None), class, "{name}");
        }
    }

    let directory = format!("host/ledger/space%3A{id}_$folder$");
    assert_eq!(classify(&directory, 0, None), Class::Expected);
}

#[test]
fn a_closed_directory_is_misnamed_only_in_the_folders_of_the_host() {
    for (name, class) in [
        ("files", Class::Misnamed),
        ("host/audit/7", Class::Misnamed),
        ("host/.snapshot", Class::Unrelated),
        ("lost+found", Class::Unrelated),
        ("backup", Class::Unrelated),
    ] {
        let obstacle = Some(Obstacle::ClosedDirectory);
        assert_eq!(classify(name, 0, obstacle), class, "{name}");
    }
}
