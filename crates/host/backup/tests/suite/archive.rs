//! Archive export and import: round trips, and rejection of truncated or malicious archives.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::sync::Arc;

use backup::{
    ArchiveError, ArchiveReader, ArchiveWriter, ExportStats, FILE_PART_BYTES, FileLocation,
    HostBucket, ImportStats,
};
use bucket::FolderStore;
use futures::{StreamExt, TryStreamExt, stream};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::files::ChunkList;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use minca_record::version::{Version, VersionParts};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use rows::StoredVersion;
use store::HostedSpace;
use tar::{Builder, EntryType, Header};
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

const NOW: u64 = 1_790_000_000;
const SOURCE_WRITER: [u8; 16] = [1; 16];
const TARGET_WRITER: [u8; 16] = [2; 16];

/// A space with enough versions by its founder to fill more than one segment.
fn sample_space(founder: u64) -> (Constitution, Vec<Object>) {
    let constitution = space(&[&key(founder)], &[]);
    let mut signer = VersionSigner::new(key(founder), &constitution);
    let text = "x".repeat(100_000);
    let names: Vec<String> = (0..15).map(|number| format!("note{number}")).collect();
    let versions = names
        .iter()
        .map(|name| signer.write(&Draft::first(name, &text)));
    let versions = versions.collect();
    (constitution, versions)
}

fn row(constitution: &Constitution) -> HostedSpace {
    HostedSpace {
        space: constitution.id(),
        constitution: constitution.canonical(),
        read_key: None,
        revision: 3,
        bytes: 0,
        versions: 0,
        file_bytes: 0,
        by_operator: true,
    }
}

fn stored(version: &Object) -> StoredVersion {
    let version = Version::from_json(Value::from(version.clone())).unwrap();
    let parts = VersionParts::split(&version);
    StoredVersion {
        id: version.id(),
        collection: "app.note".to_owned(),
        key: String::new(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body,
    }
}

/// Exports spaces with their versions.
async fn export(spaces: &[(Constitution, Vec<Object>)]) -> (Vec<u8>, Vec<ExportStats>) {
    let mut archive = ArchiveWriter::new(Vec::new(), NOW);
    let mut all = Vec::new();
    for (constitution, versions) in spaces {
        let versions = stream::iter(versions.iter().map(|version| Ok(stored(version))));
        let added = archive
            .add_space(&row(constitution), SOURCE_WRITER, versions)
            .await;
        all.push(added.unwrap());
    }
    (archive.finish().unwrap(), all)
}

/// An unfinished archive with one space's versions, ready for its files.
async fn start_export(constitution: &Constitution, versions: &[Object]) -> ArchiveWriter<Vec<u8>> {
    let mut archive = ArchiveWriter::new(Vec::new(), NOW);
    let versions = stream::iter(versions.iter().map(|version| Ok(stored(version))));
    let added = archive
        .add_space(&row(constitution), SOURCE_WRITER, versions)
        .await;
    added.unwrap();
    archive
}

fn open_archive(bytes: &[u8]) -> Result<ArchiveReader<Cursor<&[u8]>>, ArchiveError> {
    ArchiveReader::open(Cursor::new(bytes))
}

/// The ids of a space's versions in the bucket. Asserts that all are under `writer`.
async fn ids_in_bucket(
    bucket: &HostBucket,
    space: &ContentId,
    writer: [u8; 16],
) -> BTreeSet<ContentId> {
    let mut found = BTreeSet::new();
    for segment in bucket.list_segments(space).await.unwrap() {
        assert_eq!(segment.writer, writer);
        let bytes = bucket.get_segment(space, &writer, &segment.name).await;
        for version in segment_versions(&bytes.unwrap()) {
            found.insert(version_id(version.as_object().unwrap()));
        }
    }
    found
}

fn ids(versions: &[Object]) -> BTreeSet<ContentId> {
    versions.iter().map(version_id).collect()
}

#[tokio::test]
async fn import_copies_versions_under_a_new_writer() {
    let spaces = [
        sample_space(1),
        sample_space(2),
        (space(&[&key(3)], &[]), Vec::new()),
    ];
    let (bytes, archived) = export(&spaces).await;
    let counts = archived
        .iter()
        .map(|stats| (stats.versions, stats.segments));
    assert_eq!(counts.collect::<Vec<_>>(), [(15, 2), (15, 2), (0, 0)]);

    let mut archive = open_archive(&bytes).unwrap();
    assert_eq!(archive.spaces().count(), 3);
    let bucket = HostBucket::new(Arc::new(InMemory::new()), "").unwrap();
    let imported = archive.import(&bucket, TARGET_WRITER, NOW).await.unwrap();
    for (constitution, versions) in &spaces {
        let id = constitution.id();
        let expected = ImportStats {
            versions: versions.len() as u64,
            ..ImportStats::default()
        };
        assert_eq!(imported[&id], expected);
        assert_eq!(
            ids_in_bucket(&bucket, &id, TARGET_WRITER).await,
            ids(versions)
        );
        let own = bucket.marked_writers(&id).await.unwrap();
        assert_eq!(own.into_keys().collect::<Vec<_>>(), [TARGET_WRITER]);
    }
}

#[tokio::test]
async fn export_and_import_keep_the_member_order_of_a_body() {
    let text = br#"{"title":"a","fields":[{"start":1,"end":2}]}"#;
    let body = json::from_slice(text, MAX_MESSAGE_DEPTH).unwrap();
    let constitution = space(&[&key(1)], &[]);
    let id = constitution.id();
    let mut signer = VersionSigner::new(key(1), &constitution);
    let mut version = signer.write_with(&Draft::first("event", ""), |version| {
        version.insert("bodyHash", ContentId::of(&body.canonical()).to_string());
    });
    version.insert("body", body);

    let (bytes, _) = export(&[(constitution, vec![version])]).await;
    let bucket = HostBucket::new(Arc::new(InMemory::new()), "").unwrap();
    let mut archive = open_archive(&bytes).unwrap();
    archive.import(&bucket, TARGET_WRITER, NOW).await.unwrap();

    let segments = bucket.list_segments(&id).await.unwrap();
    let segment = bucket.get_segment(&id, &TARGET_WRITER, &segments[0].name);
    let versions = segment_versions(&segment.await.unwrap());
    let body = versions[0].as_object().unwrap().get("body").unwrap();
    assert_eq!(body.ordered(), text);
}

/// A space with one version that references `files`.
fn space_with_files(founder: u64, files: &[&ChunkList]) -> (Constitution, Vec<Object>) {
    let constitution = space(&[&key(founder)], &[]);
    let mut signer = VersionSigner::new(key(founder), &constitution);
    let file_ref = files.iter().map(|list| {
        let mut file_ref = Object::new();
        file_ref.insert("hash", list.id().to_string());
        file_ref.insert("size", list.size());
        Value::from(file_ref)
    });
    let file_ref: Vec<Value> = file_ref.collect();
    let version = signer.write_with(&Draft::first("files", "text"), |version| {
        version.insert("files", file_ref);
    });
    (constitution, vec![version])
}

#[tokio::test]
async fn files_are_verified_on_export_and_import() {
    let content = |byte: u8, size: usize| -> Vec<u8> {
        let bytes = (0..size).map(|at| (at / 1_000) as u8 ^ byte);
        bytes.collect()
    };
    // Two parts, one part, no chunk list, corrupt, truncated, and missing.
    let sizes = [
        FILE_PART_BYTES as usize + 5,
        700_000,
        9,
        600_000,
        500_000,
        10,
    ];
    let all = (1..).zip(sizes).map(|(byte, size)| content(byte, size));
    let all: Vec<Vec<u8>> = all.collect();
    let lists: Vec<ChunkList> = all
        .iter()
        .map(|content| ChunkList::from_file(content).unwrap())
        .collect();
    let (constitution, versions) = space_with_files(1, &lists.iter().collect::<Vec<_>>());
    let id = constitution.id();
    let folder = tempfile::tempdir().unwrap();
    let open_folder = |name: &str| FolderStore::open(folder.path().join(name), "host");
    let source = HostBucket::new(Arc::new(open_folder("source").await.unwrap()), "").unwrap();
    let location = |writer, list: &ChunkList| FileLocation {
        space: id,
        writer,
        file: list.id(),
    };
    // An unreferenced file is not exported.
    let other = ChunkList::from_file(b"other").unwrap();
    let present = all.iter().zip(&lists).take(5);
    for (bytes, list) in present.chain([(&b"other".to_vec(), &other)]) {
        let location = location([7; 16], list);
        let mut bytes = bytes.clone();
        if list == &lists[3] {
            bytes[300_000] ^= 1;
        }
        if list == &lists[4] {
            bytes.truncate(300_000);
        }
        source
            .put_file(&location, vec![bytes.into()])
            .await
            .unwrap();
        if list != &lists[2] {
            source.put_chunk_list(&location, list).await.unwrap();
        }
    }

    let mut archive = start_export(&constitution, &versions).await;
    assert!(archive.has_file_references());
    let added = archive
        .add_files(&source, &id, SOURCE_WRITER)
        .await
        .unwrap();
    assert_eq!((added.files, added.corrupt, added.missing), (3, 2, 1));
    let whole: u64 = lists[..3].iter().map(ChunkList::size).sum();
    assert_eq!(added.bytes, whole);
    let bytes = archive.finish().unwrap();

    let target = HostBucket::new(Arc::new(open_folder("target").await.unwrap()), "").unwrap();
    let imported = open_archive(&bytes)
        .unwrap()
        .import(&target, TARGET_WRITER, NOW)
        .await
        .unwrap();
    assert_eq!((imported[&id].files, imported[&id].refused_files), (3, 1));
    let mut expected: Vec<FileLocation> = lists[..3]
        .iter()
        .map(|list| location(TARGET_WRITER, list))
        .collect();
    expected.sort();
    let listed = target.list_files(&id).await.unwrap();
    assert!(listed.iter().all(|file| file.has_list));
    let listed: Vec<FileLocation> = listed.iter().map(|file| file.location).collect();
    assert_eq!(listed, expected);
    for (bytes, list) in all.iter().zip(&lists).take(3) {
        let read = target
            .read_file(&location(TARGET_WRITER, list), 0..list.size())
            .await;
        let pieces: Vec<bytes::Bytes> = read.unwrap().unwrap().try_collect().await.unwrap();
        assert!(pieces.concat() == *bytes);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn export_reads_small_files_concurrently_and_writes_them_in_order() {
    for (count, size, expected_peak) in [(12, 100, 8), (2, 2 << 20, 4), (2, 9 << 20, 1)] {
        let provider = FlakyBucket::without_faults(Arc::new(InMemory::new()));
        let bucket = HostBucket::new(Arc::new(provider.clone()), "").unwrap();
        let contents: Vec<_> = (0..count).map(|byte| vec![byte; size]).collect();
        let list = |bytes: &Vec<u8>| ChunkList::from_file(bytes).unwrap();
        let lists: Vec<_> = contents.iter().map(list).collect();
        let (constitution, versions) = space_with_files(1, &lists.iter().collect::<Vec<_>>());
        let space = constitution.id();
        // The second writer has a copy of each file.
        for writer in [[7; 16], [8; 16]] {
            for (bytes, list) in contents.iter().zip(&lists) {
                let file = list.id();
                let location = FileLocation {
                    space,
                    writer,
                    file,
                };
                let put = bucket.put_file(&location, vec![bytes.clone().into()]);
                put.await.unwrap();
                bucket.put_chunk_list(&location, list).await.unwrap();
            }
        }

        let mut archive = start_export(&constitution, &versions).await;
        let added = archive.add_files(&bucket, &space, SOURCE_WRITER).await;
        assert_eq!(added.unwrap().files, u64::from(count));
        assert_eq!(provider.max_concurrent_gets(), expected_peak);

        let bytes = archive.finish().unwrap();
        let mut archived = Vec::new();
        for entry in tar::Archive::new(&bytes[..]).entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().into_owned();
            if path.starts_with("files") && path.extension().is_none() {
                let mut content = Vec::new();
                std::io::Read::read_to_end(&mut entry, &mut content).unwrap();
                archived.push(list(&content).id());
            }
        }
        let mut expected: Vec<_> = lists.iter().map(ChunkList::id).collect();
        expected.sort();
        assert_eq!(archived, expected);
    }
}

#[tokio::test]
async fn export_retries_a_corrupt_file_read() {
    let bytes = vec![7; 300_000];
    let list = ChunkList::from_file(&bytes).unwrap();
    let (constitution, versions) = space_with_files(1, &[&list]);
    let location = FileLocation {
        space: constitution.id(),
        writer: [7; 16],
        file: list.id(),
    };
    let provider = FlakyBucket::without_faults(Arc::new(InMemory::new()));
    let bucket = HostBucket::new(Arc::new(provider.clone()), "").unwrap();
    let mut corrupted = bytes.clone();
    corrupted[5] ^= 1;
    let put = bucket.put_file(&location, vec![corrupted.into()]);
    put.await.unwrap();
    bucket.put_chunk_list(&location, &list).await.unwrap();
    let mut archive = start_export(&constitution, &versions).await;

    // The first read is corrupt. The second is blocked until the file is repaired.
    provider.block_reads(&list.id().to_string(), 1);
    let repair = async {
        let put = bucket.put_file(&location, vec![bytes.into()]);
        put.await.unwrap();
        provider.release();
    };
    let added = archive.add_files(&bucket, &location.space, SOURCE_WRITER);
    let (added, ()) = tokio::join!(added, repair);
    let added = added.unwrap();
    assert_eq!((added.files, added.corrupt), (1, 0));
}

#[tokio::test]
async fn unpacked_archive_is_a_valid_bucket() {
    let (constitution, versions) = sample_space(1);
    let id = constitution.id();
    let (bytes, _) = export(&[(constitution.clone(), versions.clone())]).await;
    let objects = Arc::new(InMemory::new());
    for entry in tar::Archive::new(&bytes[..]).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = Path::parse(entry.path().unwrap().to_str().unwrap()).unwrap();
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut entry, &mut bytes).unwrap();
        objects.put(&path, bytes.into()).await.unwrap();
    }
    let file = Path::parse(format!("{id}/space.json")).unwrap();
    let file = objects.get(&file).await.unwrap().bytes().await.unwrap();
    assert_eq!(file, constitution.to_object_with_id().canonical());
    let bucket = HostBucket::new(objects, "").unwrap();
    let listed: Vec<_> = bucket.list_metadata().collect().await;
    let listed = listed[0].clone().unwrap().into_valid().unwrap();
    assert_eq!((listed.space, listed.revision), (id, 3));
    assert_eq!(
        ids_in_bucket(&bucket, &id, SOURCE_WRITER).await,
        ids(&versions)
    );
    assert!(
        bucket
            .marked_writers(&id)
            .await
            .unwrap()
            .contains_key(&SOURCE_WRITER)
    );
}

#[tokio::test]
async fn truncated_archive_is_rejected() {
    let (bytes, _) = export(&[(space(&[&key(1)], &[]), Vec::new()), sample_space(2)]).await;
    // A tar ends with two zero blocks, and the last entry is padded to a block.
    let zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
    let end = bytes.len() - zeros;
    let near = (0..end).filter(|at| at % 512 < 2 && (*at < 9_000 || end - at < 9_000));
    for at in near.chain((9_000..end).step_by(77_777)).chain([end - 1]) {
        assert!(open_archive(&bytes[..at]).is_err(), "cut at {at} of {end}");
    }
    assert!(open_archive(&bytes).is_ok());
}

#[test]
fn earlier_formats_are_read_and_a_later_one_asks_for_an_upgrade() {
    let archive = |format: u32| {
        let mut tar = Builder::new(Vec::new());
        let manifest = format!(r#"{{"spaces":[],"v":{format}}}"#);
        append_raw(&mut tar, "export.json", manifest.as_bytes());
        tar.into_inner().unwrap()
    };
    assert!(rejection_message(&archive(0)).contains("invalid archive entry"));
    open_archive(&archive(1)).unwrap();
    open_archive(&archive(2)).unwrap();
    assert!(rejection_message(&archive(3)).contains("upgrade Holdfast"));
}

/// A tar with one file and a manifest.
fn tar_with_file(path: &str, bytes: &[u8], listed: &[(ContentId, u64)]) -> Vec<u8> {
    tar_with(listed, |tar| append_raw(tar, path, bytes))
}

fn tar_with(listed: &[(ContentId, u64)], build: impl FnOnce(&mut Builder<Vec<u8>>)) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    build(&mut tar);
    let listed = listed.iter().map(|(id, segments)| {
        let listed = Object::from([("id", id.to_string())]);
        let mut listed = Value::from(listed);
        let object = listed.as_object_mut().unwrap();
        object.insert("segments", u32::try_from(*segments).unwrap());
        listed
    });
    let mut end = Object::from([("spaces", Value::from(listed.collect::<Vec<_>>()))]);
    end.insert("v", 1_u32);
    append_raw(&mut tar, "export.json", &end.canonical());
    tar.into_inner().unwrap()
}

fn append_raw(tar: &mut Builder<Vec<u8>>, path: &str, bytes: &[u8]) {
    let mut header = Header::new_ustar();
    header.set_size(bytes.len() as u64);
    // Write the path directly, bypassing the `tar` crate's validation.
    let name = &mut header.as_ustar_mut().unwrap().name;
    let (prefix, rest) = if path.len() > name.len() {
        path.rsplit_once('/').unwrap()
    } else {
        ("", path)
    };
    name[..rest.len()].copy_from_slice(rest.as_bytes());
    header.as_ustar_mut().unwrap().prefix[..prefix.len()].copy_from_slice(prefix.as_bytes());
    header.set_cksum();
    tar.append(&header, bytes).unwrap();
}

fn rejection_message(bytes: &[u8]) -> String {
    open_archive(bytes).unwrap_err().to_string()
}

#[tokio::test]
async fn invalid_archive_is_rejected_with_a_reason() {
    let (constitution, versions) = sample_space(1);
    let id = constitution.id();
    let file = constitution.to_object_with_id().canonical();
    let writer = "ab".repeat(16);
    assert!(
        open_archive(&tar_with_file(
            &format!("{id}/space.json"),
            &file,
            &[(id, 0)]
        ))
        .is_ok()
    );

    let invalid_paths = ["../../etc/passwd", "/etc/passwd", "notes.txt", "a/b/c"];
    for path in invalid_paths {
        let message = rejection_message(&tar_with_file(path, b"", &[]));
        assert!(
            message.contains("entry 1:") && message.contains("bucket layout"),
            "{message}"
        );
        assert!(!message.contains("passwd"), "{message}");
    }
    for kind in [
        EntryType::Symlink,
        EntryType::Link,
        EntryType::XHeader,
        EntryType::GNULongName,
    ] {
        let tar = tar_with(&[], |tar| {
            let mut header = Header::new_ustar();
            header.set_entry_type(kind);
            header.set_path("export.json").unwrap();
            header.set_size(0);
            header.set_cksum();
            tar.append(&header, &b""[..]).unwrap();
        });
        let message = rejection_message(&tar);
        assert!(
            message.contains("without tar extensions"),
            "{kind:?}: {message}"
        );
    }
    let mut huge = Header::new_ustar();
    huge.set_path(format!("{id}/{writer}/000001-0011223344556677.seg"))
        .unwrap();
    huge.set_size(1 << 32);
    huge.set_cksum();
    let message = rejection_message(huge.as_bytes());
    assert!(message.contains("at most 32 MiB"), "{message}");

    let mut segment = SegmentWriter::new();
    segment.push(&versions[0].canonical());
    let mut segment = segment.finish();
    let name = SegmentName::new(1, &segment);
    let path = format!("{id}/{writer}/{name}");
    let last = segment.len() - 9;
    segment[last] ^= 1;
    let message = rejection_message(&tar_with_file(&path, &segment, &[(id, 1)]));
    assert!(message.contains("the hash in its name"), "{message}");
    segment[last] ^= 1;
    let message = rejection_message(&tar_with_file(&path, &segment, &[(id, 1)]));
    assert!(
        message.contains("incomplete"),
        "there is no constitution: {message}"
    );

    let other = space(&[&key(9)], &[]).to_object_with_id().canonical();
    for bad in [&other[..], b"{}", b"no json", &vec![b' '; 2 << 20]] {
        let message =
            rejection_message(&tar_with_file(&format!("{id}/space.json"), bad, &[(id, 0)]));
        assert!(message.contains("expected"), "{message}");
    }
    assert!(open_archive(b"no tar at all").is_err());
    assert!(open_archive(b"").is_err());
}

#[test]
fn oversized_chunk_list_is_rejected_before_the_import_starts() {
    let space = ContentId::of(b"a space");
    let writer = "ab".repeat(16);
    let file = "cd".repeat(32);
    let path = format!("files/{space}/{writer}/{file}.list");
    let archive = |size| tar_with_file(&path, &vec![0; size], &[]);
    assert!(open_archive(&archive(256 << 10)).is_ok());
    let message = rejection_message(&archive((256 << 10) + 1));
    assert!(message.contains("at most 256 KiB"), "{message}");
}

#[tokio::test]
async fn import_skips_foreign_and_forged_versions() {
    let (constitution, versions) = sample_space(1);
    let (_, others) = sample_space(2);
    let id = constitution.id();
    let mut forged = versions[1].clone();
    forged.insert("body", Object::from([("text", "another")]));
    let mut segment = SegmentWriter::new();
    for version in [&versions[0], &others[0], &forged] {
        segment.push(&version.canonical());
    }
    segment.push(b"7");
    let segment = segment.finish();
    let path = format!("{id}/{}/{}", "ab".repeat(16), SegmentName::new(1, &segment));
    let bytes = tar_with(&[(id, 1)], |tar| {
        append_raw(tar, &path, &segment);
        let file = constitution.to_object_with_id().canonical();
        append_raw(tar, &format!("{id}/space.json"), &file);
    });
    let bucket = HostBucket::new(Arc::new(InMemory::new()), "").unwrap();
    let imported = open_archive(&bytes)
        .unwrap()
        .import(&bucket, TARGET_WRITER, NOW)
        .await;
    let expected = ImportStats {
        versions: 1,
        refused: 2,
        ..ImportStats::default()
    };
    assert_eq!(imported.unwrap()[&id], expected);
    assert_eq!(
        ids_in_bucket(&bucket, &id, TARGET_WRITER).await,
        ids(&versions[..1])
    );
}
