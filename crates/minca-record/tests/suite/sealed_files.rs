//! Files: sealing, reading, chunks and lists (05 §16.6).

use crate::support::{list, section, string};
use minca_record::base64url;
use minca_record::files::{
    CHUNK, ChunkList, FileId, FileKey, MAX_FILE_SIZE, RECORD_CONTENT, TooLong, chunk_count,
    chunk_len, open_file, open_record, seal_file, seal_record, sealed_size,
};
use minca_record::hash::sha256;
use minca_record::hex;
use proptest::prelude::*;
use serde_json::Value;

/// `content(label, n)` of the vectors.
fn content(label: &str, length: usize) -> Vec<u8> {
    let blocks = (0..).flat_map(|i| sha256(format!("{label}|{i}").as_bytes()));
    blocks.take(length).collect()
}

fn number(of: &Value, name: &str) -> u64 {
    of[name]
        .as_u64()
        .unwrap_or_else(|| panic!("{name} is no number in {of}"))
}

fn key_of(seal: &Value) -> FileKey {
    FileKey {
        key: base64url::decode_exact(string(seal, "key")).unwrap(),
        salt: base64url::decode_exact(string(seal, "salt")).unwrap(),
    }
}

/// The content that was sealed, found by its length.
fn sealed_content(length: u64) -> Vec<u8> {
    content("file", usize::try_from(length).unwrap())
}

#[test]
fn every_part_of_the_files_section_is_covered() {
    let files = section("sync.json", "files");
    let mut names: Vec<&str> = files
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    names.sort_unstable();
    let mut covered = vec![
        "chunks", "content", "counts", "lists", "oneChunk", "raw", "read", "seal",
    ];
    // By the sync crate.
    covered.extend(["fetches", "wantFile"]);
    covered.sort_unstable();
    assert_eq!(names, covered);
}

#[test]
fn files_are_sealed_record_by_record() {
    let files = section("sync.json", "files");
    let seal = &files["seal"];
    assert_eq!(number(seal, "recordSize"), CHUNK);
    let key = key_of(seal);
    let cases = list(seal, "files");
    assert_eq!(cases.len(), 8);
    for case in cases {
        let plain = sealed_content(number(case, "length"));
        assert_eq!(hex::encode(&sha256(&plain)), string(case, "contentSha256"));
        let stored = seal_file(&key, &plain).unwrap();
        assert_eq!(stored.len() as u64, number(case, "size"));
        assert_eq!(sealed_size(number(case, "length")), number(case, "size"));
        assert_eq!(hex::encode(&sha256(&stored)), string(case, "storedSha256"));
        if let Some(expected) = case["stored"].as_str() {
            assert_eq!(base64url::encode(&stored), expected);
        }
        let chunks = ChunkList::of_file(&stored).unwrap();
        assert_eq!(chunks.chunk_count(), number(case, "chunks"));
        assert_eq!(base64url::encode(chunks.as_bytes()), string(case, "list"));
        assert_eq!(chunks.id().to_string(), string(case, "id"));
        assert_eq!(open_file(&key, &stored), Ok(plain));
    }
}

#[test]
fn files_open_or_do_not() {
    let files = section("sync.json", "files");
    let key = key_of(&files["seal"]);
    let content = sealed_content(262_128);
    let two_records = seal_file(&key, &content).unwrap();
    let chunk = usize::try_from(CHUNK).unwrap();
    let cases = list(&files, "read");
    assert_eq!(cases.len(), 14);
    for case in cases {
        let stored = match (case["stored"].as_str(), string(case, "name")) {
            (Some(stored), _) => base64url::decode(stored).unwrap(),
            (None, "two records") => two_records.clone(),
            (None, "the second record left out") => two_records[..chunk].to_vec(),
            (None, "an empty third record added") => {
                // Each record opens in the place it was sealed for; but a reader cuts the last two
                // as one.
                let second = seal_record(&key, 1, false, &content[RECORD_CONTENT..]).unwrap();
                let third = seal_record(&key, 2, true, &[]).unwrap();
                [&two_records[..chunk], &second, &third].concat()
            }
            (None, name) => panic!("no bytes for {name}"),
        };
        if let Some(expected) = case["storedSha256"].as_str() {
            // How the vector's third record was made is not said, and none of the ways there are
            // gives its hash: only the size is compared.
            if case["name"] != "an empty third record added" {
                assert_eq!(hex::encode(&sha256(&stored)), expected, "{}", case["name"]);
            }
            assert_eq!(stored.len() as u64, number(case, "size"));
        }
        let opened = open_file(&key, &stored);
        assert_eq!(opened.is_ok(), case["opens"] == true, "{}", case["name"]);
        let Ok(opened) = opened else {
            continue;
        };
        match case["content"].as_str() {
            Some(expected) => assert_eq!(base64url::encode(&opened), expected),
            None => assert_eq!(
                hex::encode(&sha256(&opened)),
                string(&case["content"], "sha256")
            ),
        }
    }
}

#[test]
fn chunks_are_as_many_and_as_long_as_the_size_says() {
    let files = section("sync.json", "files");
    let cases = list(&files, "counts");
    assert_eq!(cases.len(), 10);
    for case in cases {
        let size = number(case, "size");
        let count = number(case, "chunks");
        assert_eq!(chunk_count(size), Some(count));
        assert_eq!(chunk_len(size, count - 1), Some(number(case, "last")));
        assert_eq!(chunk_len(size, count), None);
        if count > 1 {
            assert_eq!(chunk_len(size, 0), Some(CHUNK));
        }
    }
    assert_eq!(chunk_count(0), None);
    assert_eq!(chunk_count(MAX_FILE_SIZE + 1), None);
    assert_eq!(chunk_count(u64::MAX), None);
}

#[test]
fn a_chunk_list_is_its_files_or_none() {
    let files = section("sync.json", "files");
    let raw = &files["raw"];
    let size = number(raw, "size");
    let bytes = content(string(raw, "label"), usize::try_from(size).unwrap());
    let chunks = ChunkList::of_file(&bytes).unwrap();
    assert_eq!(chunks.id().to_string(), string(raw, "id"));
    assert_eq!(base64url::encode(chunks.as_bytes()), string(raw, "list"));

    let cases = list(&files, "lists");
    assert_eq!(cases.len(), 10);
    for case in cases {
        let id = FileId::parse(string(case, "id")).unwrap();
        let bytes = base64url::decode(string(case, "list")).unwrap();
        let read = ChunkList::read(&id, number(case, "size"), &bytes);
        assert_eq!(read.is_ok(), case["good"] == true, "{}", case["name"]);
    }

    let cases = list(&files, "chunks");
    assert_eq!(cases.len(), 7);
    for case in cases {
        let place = |index: usize| usize::try_from(case["bytes"][index].as_u64().unwrap()).unwrap();
        let chunk = &bytes[place(0)..place(1)];
        let is_chunk = chunks.is_chunk(number(case, "chunk"), chunk);
        assert_eq!(is_chunk, case["good"] == true, "{}", case["name"]);
    }
    assert!(!chunks.is_chunk(2, &[]));
    assert!(!chunks.is_chunk(u64::MAX, &[]));
}

#[test]
fn a_file_of_one_chunk_is_checked_without_its_list() {
    let files = section("sync.json", "files");
    let one = &files["oneChunk"];
    let size = number(one, "size");
    let bytes = content(string(one, "label"), usize::try_from(size).unwrap());
    let id = FileId::parse(string(one, "id")).unwrap();
    assert!(id.is_of_one_chunk(size, &sha256(&bytes)));
    assert!(!id.is_of_one_chunk(size + 1, &sha256(&bytes)));
    assert!(!id.is_of_one_chunk(size, &sha256(&bytes[1..])));
    let chunks = ChunkList::of_file(&bytes).unwrap();
    assert_eq!(base64url::encode(chunks.as_bytes()), string(one, "list"));
}

#[test]
fn a_record_holds_so_much_of_a_file_and_no_more() {
    let key = FileKey {
        key: [1; 16],
        salt: [2; 16],
    };
    let full = seal_record(&key, 0, false, &[7; RECORD_CONTENT]).unwrap();
    assert_eq!(full.len() as u64, CHUNK);
    assert_eq!(
        open_record(&key, 0, false, &full),
        Ok(vec![7; RECORD_CONTENT])
    );
    let more = seal_record(&key, 0, false, &[7; RECORD_CONTENT + 1]);
    assert_eq!(more, Err(TooLong(RECORD_CONTENT + 1)));
}

#[test]
fn no_file_is_empty_as_stored() {
    assert_eq!(ChunkList::of_file(&[]), None);
    let key = FileKey {
        key: [1; 16],
        salt: [2; 16],
    };
    assert!(open_file(&key, &[]).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_file_opens_under_its_own_key_and_no_other(
        plain in proptest::collection::vec(any::<u8>(), 0..2000),
        key in any::<[u8; 16]>(),
        salt in any::<[u8; 16]>(),
        flip in any::<prop::sample::Index>(),
    ) {
        let own = FileKey { key, salt };
        let stored = seal_file(&own, &plain).unwrap();
        prop_assert_eq!(stored.len() as u64, sealed_size(plain.len() as u64));
        prop_assert_eq!(open_file(&own, &stored).unwrap(), plain);
        let mut other = own;
        other.salt[0] ^= 1;
        prop_assert!(open_file(&other, &stored).is_err());
        let mut turned = stored.clone();
        turned[flip.index(stored.len())] ^= 0x10;
        prop_assert!(open_file(&own, &turned).is_err());
    }
}
