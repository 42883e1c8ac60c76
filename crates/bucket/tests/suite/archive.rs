//! Spaces in an archive: whole where it is whole, and nobody's harm where it isn't.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::sync::Arc;

use bucket::{
    Archive, ArchiveError, ArchiveWriter, Archived, Bucket, FILE_PART, FilePlace, FolderStore,
    Taken,
};
use engine::rows::StoredVersion;
use futures::{StreamExt, TryStreamExt, stream};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::files::ChunkList;
use minca_record::json::{Object, Value};
use minca_record::segment::{SegmentName, SegmentWriter, read_segment};
use minca_record::version::{Parts, Version};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use store::CarriedSpace;
use tar::{Builder, EntryType, Header};
use testkit::bad_vendor::BadVendor;
use testkit::pen::{Draft, Pen, id_of, key, space};

const NOW: u64 = 1_790_000_000;
const HERE: [u8; 16] = [1; 16];
const THERE: [u8; 16] = [2; 16];

/// A space, and versions of its founder that make more than one segment.
fn written(founder: u64) -> (Constitution, Vec<Object>) {
    let constitution = space(&[&key(founder)], &[]);
    let mut pen = Pen::new(key(founder), &constitution);
    let text = "x".repeat(100_000);
    let names: Vec<String> = (0..15).map(|number| format!("note{number}")).collect();
    let versions = names
        .iter()
        .map(|name| pen.write(&Draft::first(name, &text)));
    let versions = versions.collect();
    (constitution, versions)
}

fn row(constitution: &Constitution) -> CarriedSpace {
    CarriedSpace {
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
    let version = Version::shape(Value::from(version.clone())).unwrap();
    let parts = Parts::split(&version);
    StoredVersion {
        id: version.id(),
        collection: "app.note".to_owned(),
        key: String::new(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body,
    }
}

/// An archive of spaces with their versions.
async fn archive_of(spaces: &[(Constitution, Vec<Object>)]) -> (Vec<u8>, Vec<Archived>) {
    let mut archive = ArchiveWriter::new(Vec::new(), NOW);
    let mut all = Vec::new();
    for (constitution, versions) in spaces {
        let versions = stream::iter(versions.iter().map(|version| Ok(stored(version))));
        let added = archive.add(&row(constitution), HERE, versions).await;
        all.push(added.unwrap());
    }
    (archive.finish().unwrap(), all)
}

/// One with the versions of a space, to which its files can be added.
async fn begun(constitution: &Constitution, versions: &[Object]) -> ArchiveWriter<Vec<u8>> {
    let mut archive = ArchiveWriter::new(Vec::new(), NOW);
    let versions = stream::iter(versions.iter().map(|version| Ok(stored(version))));
    let added = archive.add(&row(constitution), HERE, versions).await;
    added.unwrap();
    archive
}

fn check(bytes: &[u8]) -> Result<Archive<Cursor<&[u8]>>, ArchiveError> {
    Archive::check(Cursor::new(bytes))
}

/// The versions a bucket has of a space under one store writer.
async fn in_bucket(bucket: &Bucket, space: &ContentId, writer: [u8; 16]) -> BTreeSet<ContentId> {
    let mut found = BTreeSet::new();
    for segment in bucket.list_segments(space).await.unwrap() {
        assert_eq!(segment.writer, writer);
        let bytes = bucket.get_segment(space, &writer, &segment.name).await;
        for version in read_segment(&bytes.unwrap()) {
            found.insert(id_of(version.as_object().unwrap()));
        }
    }
    found
}

fn ids(versions: &[Object]) -> BTreeSet<ContentId> {
    versions.iter().map(id_of).collect()
}

#[tokio::test]
async fn what_was_written_is_put_into_another_bucket_as_a_writer_of_its_own() {
    let spaces = [written(1), written(2), (space(&[&key(3)], &[]), Vec::new())];
    let (bytes, archived) = archive_of(&spaces).await;
    let counts = archived.iter().map(|it| (it.versions, it.segments));
    assert_eq!(counts.collect::<Vec<_>>(), [(15, 2), (15, 2), (0, 0)]);

    let mut archive = check(&bytes).unwrap();
    assert_eq!(archive.spaces().count(), 3);
    let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
    let taken = archive.put(&bucket, THERE, NOW).await.unwrap();
    for (constitution, versions) in &spaces {
        let id = constitution.id();
        let expected = Taken {
            versions: versions.len() as u64,
            ..Taken::default()
        };
        assert_eq!(taken[&id], expected);
        assert_eq!(in_bucket(&bucket, &id, THERE).await, ids(versions));
        let own = bucket.marked_writers(&id).await.unwrap();
        assert_eq!(own.into_keys().collect::<Vec<_>>(), [THERE]);
    }
}

/// The versions of a space, of which one names a file.
fn naming(founder: u64, files: &[&ChunkList]) -> (Constitution, Vec<Object>) {
    let constitution = space(&[&key(founder)], &[]);
    let mut pen = Pen::new(key(founder), &constitution);
    let named = files.iter().map(|list| {
        let mut named = Object::new();
        named.insert("hash", list.id().to_string());
        named.insert("size", list.size());
        Value::from(named)
    });
    let named: Vec<Value> = named.collect();
    let version = pen.write_with(&Draft::first("files", "text"), |version| {
        version.insert("files", named);
    });
    (constitution, vec![version])
}

#[tokio::test]
async fn files_go_along_and_are_checked_on_their_way_out_and_in() {
    let content = |byte: u8, size: usize| -> Vec<u8> {
        let bytes = (0..size).map(|at| (at / 1_000) as u8 ^ byte);
        bytes.collect()
    };
    // Of two parts, of one, without its chunk list, damaged in the bucket, cut short there, and not
    // there.
    let sizes = [FILE_PART as usize + 5, 700_000, 9, 600_000, 500_000, 10];
    let all = (1..).zip(sizes).map(|(byte, size)| content(byte, size));
    let all: Vec<Vec<u8>> = all.collect();
    let lists: Vec<ChunkList> = all
        .iter()
        .map(|it| ChunkList::of_file(it).unwrap())
        .collect();
    let (constitution, versions) = naming(1, &lists.iter().collect::<Vec<_>>());
    let id = constitution.id();
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| FolderStore::open(folder.path().join(name), "host");
    let here = Bucket::new(Arc::new(at("here").await.unwrap()), "").unwrap();
    let place = |writer, list: &ChunkList| FilePlace {
        space: id,
        writer,
        file: list.id(),
    };
    // One that no version names stays.
    let other = ChunkList::of_file(b"other").unwrap();
    let there = all.iter().zip(&lists).take(5);
    for (bytes, list) in there.chain([(&b"other".to_vec(), &other)]) {
        let place = place([7; 16], list);
        let mut bytes = bytes.clone();
        if list == &lists[3] {
            bytes[300_000] ^= 1;
        }
        if list == &lists[4] {
            bytes.truncate(300_000);
        }
        here.put_file(&place, vec![bytes.into()]).await.unwrap();
        if list != &lists[2] {
            here.put_chunk_list(&place, list).await.unwrap();
        }
    }

    let mut archive = begun(&constitution, &versions).await;
    assert!(archive.names_files());
    let added = archive.add_files(&here, &id, HERE).await.unwrap();
    assert_eq!((added.files, added.damaged, added.missing), (3, 2, 1));
    let whole: u64 = lists[..3].iter().map(ChunkList::size).sum();
    assert_eq!(added.bytes, whole);
    let bytes = archive.finish().unwrap();

    let there = Bucket::new(Arc::new(at("there").await.unwrap()), "").unwrap();
    let taken = check(&bytes)
        .unwrap()
        .put(&there, THERE, NOW)
        .await
        .unwrap();
    assert_eq!((taken[&id].files, taken[&id].refused_files), (3, 1));
    let mut expected: Vec<FilePlace> = lists[..3].iter().map(|it| place(THERE, it)).collect();
    expected.sort();
    let listed = there.list_files(&id).await.unwrap();
    assert!(listed.iter().all(|file| file.has_list));
    let listed: Vec<FilePlace> = listed.iter().map(|file| file.place).collect();
    assert_eq!(listed, expected);
    for (bytes, list) in all.iter().zip(&lists).take(3) {
        let read = there.read_file(&place(THERE, list), 0..list.size()).await;
        let pieces: Vec<bytes::Bytes> = read.unwrap().unwrap().try_collect().await.unwrap();
        assert!(pieces.concat() == *bytes);
    }
}

#[tokio::test]
async fn a_file_that_comes_damaged_on_its_way_out_is_read_again() {
    let bytes = vec![7; 300_000];
    let list = ChunkList::of_file(&bytes).unwrap();
    let (constitution, versions) = naming(1, &[&list]);
    let place = FilePlace {
        space: constitution.id(),
        writer: [7; 16],
        file: list.id(),
    };
    let vendor = BadVendor::without_faults(Arc::new(InMemory::new()));
    let bucket = Bucket::new(Arc::new(vendor.clone()), "").unwrap();
    let mut damaged = bytes.clone();
    damaged[5] ^= 1;
    let put = bucket.put_file(&place, vec![damaged.into()]);
    put.await.unwrap();
    bucket.put_chunk_list(&place, &list).await.unwrap();
    let mut archive = begun(&constitution, &versions).await;

    // It comes damaged once, and the second reading waits until it is whole.
    vendor.hold_up(&list.id().to_string(), 1);
    let come_right = async {
        let put = bucket.put_file(&place, vec![bytes.into()]);
        put.await.unwrap();
        vendor.let_go();
    };
    let added = archive.add_files(&bucket, &place.space, HERE);
    let (added, ()) = tokio::join!(added, come_right);
    let added = added.unwrap();
    assert_eq!((added.files, added.damaged), (1, 0));
}

#[tokio::test]
async fn unpacked_it_is_a_bucket() {
    let (constitution, versions) = written(1);
    let id = constitution.id();
    let (bytes, _) = archive_of(&[(constitution.clone(), versions.clone())]).await;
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
    assert_eq!(file, constitution.as_handed_around().canonical());
    let bucket = Bucket::new(objects, "").unwrap();
    let listed: Vec<_> = bucket.list_carried().collect().await;
    let listed = listed[0].as_ref().unwrap();
    assert_eq!((listed.space, listed.revision), (id, 3));
    assert_eq!(in_bucket(&bucket, &id, HERE).await, ids(&versions));
    assert!(
        bucket
            .marked_writers(&id)
            .await
            .unwrap()
            .contains_key(&HERE)
    );
}

#[tokio::test]
async fn one_that_was_cut_short_anywhere_is_not_whole() {
    let (bytes, _) = archive_of(&[(space(&[&key(1)], &[]), Vec::new()), written(2)]).await;
    // A tar ends in two blocks of nothing, and the last file is padded to one.
    let zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
    let end = bytes.len() - zeros;
    let near = (0..end).filter(|at| at % 512 < 2 && (*at < 9_000 || end - at < 9_000));
    for at in near.chain((9_000..end).step_by(77_777)).chain([end - 1]) {
        assert!(check(&bytes[..at]).is_err(), "cut at {at} of {end}");
    }
    assert!(check(&bytes).is_ok());
}

/// A tar with a file in it, and what a good one ends with.
fn with_file(path: &str, bytes: &[u8], listed: &[(ContentId, u64)]) -> Vec<u8> {
    with(listed, |tar| put(tar, path, bytes))
}

fn with(listed: &[(ContentId, u64)], build: impl FnOnce(&mut Builder<Vec<u8>>)) -> Vec<u8> {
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
    put(&mut tar, "export.json", &end.canonical());
    tar.into_inner().unwrap()
}

fn put(tar: &mut Builder<Vec<u8>>, path: &str, bytes: &[u8]) {
    let mut header = Header::new_ustar();
    header.set_size(bytes.len() as u64);
    // As nobody's program writes it who means well.
    let name = &mut header.as_ustar_mut().unwrap().name;
    let (prefix, rest) = match path.len() > name.len() {
        true => path.rsplit_once('/').unwrap(),
        false => ("", path),
    };
    name[..rest.len()].copy_from_slice(rest.as_bytes());
    header.as_ustar_mut().unwrap().prefix[..prefix.len()].copy_from_slice(prefix.as_bytes());
    header.set_cksum();
    tar.append(&header, bytes).unwrap();
}

fn refused(bytes: &[u8]) -> String {
    check(bytes).unwrap_err().to_string()
}

#[tokio::test]
async fn what_is_no_archive_of_spaces_is_refused_with_what_was_expected() {
    let (constitution, versions) = written(1);
    let id = constitution.id();
    let file = constitution.as_handed_around().canonical();
    let writer = "ab".repeat(16);
    assert!(check(&with_file(&format!("{id}/space.json"), &file, &[(id, 0)])).is_ok());

    let odd = ["../../etc/passwd", "/etc/passwd", "notes.txt", "a/b/c"];
    for path in odd {
        let told = refused(&with_file(path, b"", &[]));
        assert!(
            told.contains("entry 1:") && told.contains("bucket layout"),
            "{told}"
        );
        assert!(!told.contains("passwd"), "{told}");
    }
    for kind in [
        EntryType::Symlink,
        EntryType::Link,
        EntryType::XHeader,
        EntryType::GNULongName,
    ] {
        let tar = with(&[], |tar| {
            let mut header = Header::new_ustar();
            header.set_entry_type(kind);
            header.set_path("export.json").unwrap();
            // Longer than any memory, if anybody believed it.
            header.set_size(0);
            header.set_cksum();
            tar.append(&header, &b""[..]).unwrap();
        });
        let told = refused(&tar);
        assert!(told.contains("without tar extensions"), "{kind:?}: {told}");
    }
    let mut huge = Header::new_ustar();
    huge.set_path(format!("{id}/{writer}/000001-0011223344556677.seg"))
        .unwrap();
    huge.set_size(1 << 32);
    huge.set_cksum();
    let told = refused(huge.as_bytes());
    assert!(told.contains("at most 32 MiB"), "{told}");

    let mut segment = SegmentWriter::new();
    segment.push(&versions[0].canonical());
    let mut segment = segment.finish();
    let name = SegmentName::of(1, &segment);
    let path = format!("{id}/{writer}/{name}");
    let last = segment.len() - 9;
    segment[last] ^= 1;
    let told = refused(&with_file(&path, &segment, &[(id, 1)]));
    assert!(told.contains("the hash in its name"), "{told}");
    segment[last] ^= 1;
    let told = refused(&with_file(&path, &segment, &[(id, 1)]));
    assert!(
        told.contains("incomplete"),
        "there is no constitution: {told}"
    );

    let other = space(&[&key(9)], &[]).as_handed_around().canonical();
    for bad in [&other[..], b"{}", b"no json", &vec![b' '; 2 << 20]] {
        let told = refused(&with_file(&format!("{id}/space.json"), bad, &[(id, 0)]));
        assert!(told.contains("expected"), "{told}");
    }
    assert!(check(b"no tar at all").is_err());
    assert!(check(b"").is_err());
}

#[tokio::test]
async fn versions_of_another_space_and_forged_ones_are_left_out() {
    let (constitution, versions) = written(1);
    let (_, others) = written(2);
    let id = constitution.id();
    let mut forged = versions[1].clone();
    forged.insert("body", Object::from([("text", "another")]));
    let mut segment = SegmentWriter::new();
    for version in [&versions[0], &others[0], &forged] {
        segment.push(&version.canonical());
    }
    segment.push(b"7");
    let segment = segment.finish();
    let path = format!("{id}/{}/{}", "ab".repeat(16), SegmentName::of(1, &segment));
    let bytes = with(&[(id, 1)], |tar| {
        put(tar, &path, &segment);
        let file = constitution.as_handed_around().canonical();
        put(tar, &format!("{id}/space.json"), &file);
    });
    let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
    let taken = check(&bytes).unwrap().put(&bucket, THERE, NOW).await;
    let expected = Taken {
        versions: 1,
        refused: 2,
        ..Taken::default()
    };
    assert_eq!(taken.unwrap()[&id], expected);
    assert_eq!(in_bucket(&bucket, &id, THERE).await, ids(&versions[..1]));
}
