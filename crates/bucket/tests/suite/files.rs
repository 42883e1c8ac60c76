//! Files in the bucket, in a folder, on S3 servers and in memory alike.

use std::sync::Arc;

use crate::support::{in_folder, on_garage_unless_skipped, on_server};
use bucket::{Bucket, BucketError, FILE_PART, FilePlace, ListedFile, Objects};
use bytes::Bytes;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK, ChunkList};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use testkit::bad_vendor::{BadVendor, Told};
use testkit::s3_server::S3Server;

const PART: usize = FILE_PART as usize;
const WRITER: [u8; 16] = [0xab; 16];

/// A file of a space, and where it goes.
struct File {
    bytes: Bytes,
    list: ChunkList,
    place: FilePlace,
}

impl File {
    fn new(seed: u64, size: usize) -> File {
        let mut bytes = vec![0; size];
        StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        let list = ChunkList::of_file(&bytes).unwrap();
        let place = FilePlace {
            space: ContentId::of(b"a space"),
            writer: WRITER,
            file: list.id(),
        };
        File {
            bytes: bytes.into(),
            list,
            place,
        }
    }

    /// Its parts, in chunks as they come from peers.
    fn parts(&self) -> Vec<(u32, Vec<Bytes>)> {
        let chunks = |part: &[u8]| {
            part.chunks(CHUNK as usize)
                .map(Bytes::copy_from_slice)
                .collect()
        };
        (0..).zip(self.bytes.chunks(PART).map(chunks)).collect()
    }

    fn listed(&self, has_list: bool) -> ListedFile {
        ListedFile {
            place: self.place,
            size: self.bytes.len() as u64,
            has_list,
        }
    }

    /// Puts all parts, in order.
    async fn put_parts(&self, bucket: &Bucket, upload: &str) -> Vec<String> {
        let mut tags = Vec::new();
        for (index, part) in self.parts() {
            let put = bucket.put_file_part(&self.place, upload, index, part);
            tags.push(put.await.unwrap());
        }
        tags
    }
}

async fn read(bucket: &Bucket, place: &FilePlace, range: std::ops::Range<u64>) -> Option<Vec<u8>> {
    let bytes = bucket.read_file(place, range).await.unwrap()?;
    let pieces: Vec<Bytes> = bytes.try_collect().await.unwrap();
    Some(pieces.concat())
}

struct Setup {
    folder: tempfile::TempDir,
    server: S3Server,
}

impl Setup {
    async fn new() -> Setup {
        Setup {
            folder: tempfile::tempdir().unwrap(),
            server: S3Server::start().await,
        }
    }

    async fn keepers(&self) -> Vec<(&'static str, Arc<dyn Objects>)> {
        let mut keepers = vec![
            ("folder", in_folder(self.folder.path()).await),
            ("s3", on_server(&self.server)),
        ];
        keepers.extend(on_garage_unless_skipped().map(|objects| ("garage", objects)));
        keepers
    }

    /// Those that take uploads in parts: the server in this process makes names of the keys of
    /// uploads that are too long for its files.
    async fn keepers_of_uploads(&self) -> Vec<(&'static str, Arc<dyn Objects>)> {
        let mut keepers = self.keepers().await;
        keepers.retain(|(keeper, _)| *keeper != "s3");
        keepers
    }
}

#[tokio::test]
async fn a_file_of_one_part_is_put_in_one_piece_with_its_list_beside_it() {
    let setup = Setup::new().await;
    let mut keepers = setup.keepers().await;
    keepers.push(("memory", Arc::new(InMemory::new())));
    for (keeper, objects) in keepers {
        let bucket = Bucket::new(Arc::clone(&objects), "").unwrap();
        for size in [1, 300_000, PART] {
            let file = File::new(size as u64, size);
            let part = file.parts().remove(0).1;
            bucket.put_file(&file.place, part).await.unwrap();
            let found = bucket.chunk_list(&file.place, size as u64).await.unwrap();
            assert_eq!(found, None, "{keeper}");
            bucket
                .put_chunk_list(&file.place, &file.list)
                .await
                .unwrap();

            let found = bucket.chunk_list(&file.place, size as u64).await.unwrap();
            assert_eq!(found.as_ref(), Some(&file.list), "{keeper}");
            let found = read(&bucket, &file.place, 0..size as u64).await;
            assert!(found.unwrap() == file.bytes, "{keeper}");
            // Where others look for them too.
            let key = format!(
                "files/{}/{}/{}",
                file.place.space,
                "ab".repeat(16),
                file.place.file
            );
            let found = objects.get(&Path::from(key.clone())).await.unwrap();
            assert!(found.bytes().await.unwrap() == file.bytes, "{keeper}");
            let found = objects.get(&Path::from(format!("{key}.list"))).await;
            let found = found.unwrap().bytes().await.unwrap();
            assert_eq!(found, file.list.as_bytes(), "{keeper}");
        }
    }
}

#[tokio::test]
async fn a_file_in_parts_is_gone_on_with_by_another_process() {
    let setup = Setup::new().await;
    let file = File::new(1, 2 * PART + 12_345);
    let mut parts = file.parts();
    parts.shuffle(&mut StdRng::seed_from_u64(2));
    for (keeper, mut objects) in setup.keepers_of_uploads().await {
        let bucket = Bucket::new(Arc::clone(&objects), "").unwrap();
        let upload = bucket.begin_file(&file.place).await.unwrap();
        let (index, part) = parts[1].clone();
        let put = bucket.put_file_part(&file.place, &upload, index, part);
        put.await.unwrap();
        drop(bucket);
        if keeper == "folder" {
            drop(objects);
            objects = in_folder(setup.folder.path()).await;
        }

        // Which doesn't know of the part, and puts it again.
        let bucket = Bucket::new(objects, "").unwrap();
        let mut tags = vec![String::new(); 3];
        for (index, part) in &parts {
            let put = bucket.put_file_part(&file.place, &upload, *index, part.clone());
            tags[*index as usize] = put.await.unwrap();
        }
        let listed = bucket.list_files(&file.place.space).await.unwrap();
        assert_eq!(listed, [], "{keeper}: nothing is there before it is whole");
        for time in 1..=2 {
            let completed = bucket.complete_file(&file.place, &upload, tags.clone());
            let completed = completed.await;
            assert!(completed.is_ok(), "{keeper}, {time}: {completed:?}");
        }

        let listed = bucket.list_files(&file.place.space).await.unwrap();
        assert_eq!(listed, [file.listed(false)], "{keeper}");
        let size = file.bytes.len() as u64;
        for range in [0..size, 0..1, CHUNK..3 * CHUNK, FILE_PART - 1..size] {
            let expected = &file.bytes[range.start as usize..range.end as usize];
            let found = read(&bucket, &file.place, range).await.unwrap();
            assert!(found == expected, "{keeper}");
        }
    }
}

#[tokio::test]
async fn an_upload_that_is_gone_is_told_from_a_bucket_that_fails() {
    let setup = Setup::new().await;
    let file = File::new(3, PART + 1);
    for (keeper, objects) in setup.keepers_of_uploads().await {
        let bucket = Bucket::new(Arc::clone(&objects), "").unwrap();
        let upload = bucket.begin_file(&file.place).await.unwrap();
        let tags = file.put_parts(&bucket, &upload).await;
        // What somebody left there is not taken for the file.
        let remains = vec![file.bytes.slice(1..PART)];
        bucket.put_file(&file.place, remains).await.unwrap();
        for _ in 0..2 {
            let given_up = bucket.give_up_file(&file.place, &upload).await;
            assert!(given_up.is_ok(), "{keeper}: {given_up:?}");
        }
        let (index, part) = file.parts().remove(1);
        let put = bucket.put_file_part(&file.place, &upload, index, part);
        let put = put.await;
        assert!(
            matches!(put, Err(BucketError::NoUpload)),
            "{keeper}: {put:?}"
        );
        let completed = bucket.complete_file(&file.place, &upload, tags).await;
        let is_told = matches!(completed, Err(BucketError::NoUpload));
        assert!(is_told, "{keeper}: {completed:?}");
    }
}

#[tokio::test]
async fn what_is_not_there_or_too_short_is_no_file() {
    let setup = Setup::new().await;
    let file = File::new(4, 2 * CHUNK as usize + 5);
    let (size, place) = (file.bytes.len() as u64, &file.place);
    for (keeper, objects) in setup.keepers().await {
        let bucket = Bucket::new(objects, "").unwrap();
        assert_eq!(read(&bucket, place, 0..size).await, None, "{keeper}");
        assert_eq!(bucket.chunk_list(place, size).await.unwrap(), None);
        let half = vec![file.bytes.slice(..CHUNK as usize)];
        bucket.put_file(place, half).await.unwrap();
        assert!(read(&bucket, place, 0..CHUNK).await.is_some(), "{keeper}");
        for short in [0..size, CHUNK - 1..CHUNK + 1, CHUNK..size, size - 1..size] {
            assert_eq!(read(&bucket, place, short).await, None, "{keeper}");
        }
        // Nor is another's list this one's, or this one's with another size.
        let other = File::new(5, file.bytes.len());
        bucket.put_chunk_list(place, &other.list).await.unwrap();
        assert_eq!(bucket.chunk_list(place, size).await.unwrap(), None);
        bucket.put_chunk_list(place, &file.list).await.unwrap();
        assert_eq!(bucket.chunk_list(place, size - 1).await.unwrap(), None);
    }
}

#[tokio::test]
async fn files_are_listed_and_deleted_with_their_lists() {
    let setup = Setup::new().await;
    for (keeper, objects) in setup.keepers().await {
        let bucket = Bucket::new(Arc::clone(&objects), "").unwrap();
        let mut files: Vec<File> = (10..14).map(|seed| File::new(seed, 10)).collect();
        files[3].place.writer = [0xcd; 16];
        files.sort_by_key(|file| file.place);
        for file in &files {
            let put = bucket.put_file(&file.place, vec![file.bytes.clone()]);
            put.await.unwrap();
        }
        let with_list = |place| place == files[1].place || place == files[3].place;
        for file in files.iter().filter(|file| with_list(file.place)) {
            let put = bucket.put_chunk_list(&file.place, &file.list);
            put.await.unwrap();
        }
        // Neither another space's nor what is no file's.
        let mut elsewhere = files[0].place;
        elsewhere.space = ContentId::of(b"another space");
        bucket.put_file(&elsewhere, vec!["x".into()]).await.unwrap();
        let space = files[0].place.space;
        let odd = Path::from(format!("files/{space}/{}/odd", "ab".repeat(16)));
        objects.put(&odd, "x".into()).await.unwrap();

        let listed = bucket.list_files(&space).await.unwrap();
        let expected = files.iter().map(|file| file.listed(with_list(file.place)));
        assert_eq!(listed, expected.collect::<Vec<_>>(), "{keeper}");

        let places: Vec<FilePlace> = files[1..].iter().map(|file| file.place).collect();
        for _ in 0..2 {
            bucket.delete_files(&places).await.unwrap();
            let listed = bucket.list_files(&space).await.unwrap();
            assert_eq!(listed, [files[0].listed(false)], "{keeper}");
        }
        let left: Vec<_> = objects.list(None).try_collect().await.unwrap();
        assert_eq!(left.len(), 3, "{keeper}");
    }
}

#[tokio::test]
async fn a_chunk_list_that_comes_damaged_is_read_again() {
    let vendor = BadVendor::without_faults(Arc::new(InMemory::new()));
    let bucket = Bucket::new(Arc::new(vendor.clone()), "").unwrap();
    let file = File::new(6, 1_000_000);
    let (size, place) = (file.bytes.len() as u64, &file.place);
    bucket.put_chunk_list(place, &file.list).await.unwrap();
    vendor.damage(2);
    let found = bucket.chunk_list(place, size).await.unwrap();
    assert_eq!(found, Some(file.list));
}

#[tokio::test]
async fn whatever_a_vendor_does_a_file_is_whole_in_the_end() {
    let setup = Setup::new().await;
    for (keeper, objects) in setup.keepers_of_uploads().await {
        for seed in 0..6 {
            let _told = Told(seed);
            let vendor = BadVendor::new(Arc::clone(&objects), seed);
            vendor.fail_one_in(3);
            let bucket = Bucket::new(Arc::new(vendor.clone()), "").unwrap();
            let file = File::new(100 + seed, PART + 100_000);
            let mut begun = 0;
            while !try_to_put(&bucket, &file, &mut begun).await {}
            vendor.behave();
            let size = file.bytes.len() as u64;
            let found = read(&bucket, &file.place, 0..size).await;
            assert!(found.unwrap() == file.bytes, "{keeper}");
            // No completion that took effect is taken for an upload that is gone.
            assert_eq!(begun, 1, "{keeper}");
        }
    }
}

/// Puts a file, each step until it says that it is done. False where it is to be begun anew.
async fn try_to_put(bucket: &Bucket, file: &File, begun: &mut usize) -> bool {
    let upload = loop {
        if let Ok(upload) = bucket.begin_file(&file.place).await {
            break upload;
        }
    };
    *begun += 1;
    let mut tags = Vec::new();
    for (index, part) in file.parts() {
        tags.push(loop {
            let put = bucket.put_file_part(&file.place, &upload, index, part.clone());
            match put.await {
                Ok(tag) => break tag,
                Err(BucketError::NoUpload) => return false,
                Err(_) => {}
            }
        });
    }
    loop {
        match bucket
            .complete_file(&file.place, &upload, tags.clone())
            .await
        {
            Ok(()) => return true,
            Err(BucketError::NoUpload) => return false,
            Err(_) => {}
        }
    }
}
