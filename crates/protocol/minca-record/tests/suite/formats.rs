//! Record keys, times, files, file names, store keys and segments (02 §4.1, §11, §12; 05 §10,
//! §14.2, §16).

use crate::support::{changed_version, list, section, string, to_value};
use minca_record::file_name::{decode_file_name, encode_file_name};
use minca_record::files::{ChunkList, file_refs};
use minca_record::hash::sha256;
use minca_record::record_key::{is_record_key, is_shared_key, owner_part};
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use minca_record::time::item_timestamp;
use minca_record::version::Version;
use minca_record::{hex, store_key};
use serde_json::{Value, json};

#[test]
fn record_keys_and_owner_parts_match_the_vectors() {
    let cases = section("records.json", "recordKeys");
    let valid = list(&cases, "valid");
    let invalid = list(&cases, "invalid");
    let owner = list(&cases, "owner");
    assert_eq!((valid.len(), invalid.len(), owner.len()), (12, 8, 16));
    for key in valid {
        assert!(is_record_key(key.as_str().unwrap()), "{key}");
    }
    for key in invalid {
        assert!(!is_record_key(key.as_str().unwrap()), "{key}");
    }
    for case in owner {
        assert_eq!(case["shared"], is_shared_key(string(case, "key")), "{case}");
        let expected = case["owner"].as_str();
        assert_eq!(owner_part(string(case, "key")), expected, "{case}");
    }
}

#[test]
fn item_timestamps_match_the_vectors() {
    let cases = section("records.json", "createdAt");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 26);
    for case in cases {
        let timestamp = item_timestamp(string(case, "createdAt"));
        assert_eq!(Some(timestamp), case["timestamp"].as_u64(), "{case}");
    }
}

#[test]
fn file_names_are_percent_encoded_in_upper_case() {
    let cases = section("records.json", "fileNames");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for case in cases {
        let key = string(case, "key");
        let name = string(case, "name");
        assert_eq!(encode_file_name(key), name);
        assert_eq!(decode_file_name(name).as_deref(), Some(key));
    }
}

#[test]
fn store_keys_match_the_vectors() {
    let cases = section("records.json", "entries");
    assert_eq!(cases.as_object().unwrap().len(), 3);
    let versions = section("records.json", "versions");
    let named = |name: &str| {
        let case = versions
            .as_array()
            .unwrap()
            .iter()
            .find(|case| case["name"] == name);
        Version::from_json(to_value(&case.unwrap()["version"])).unwrap()
    };
    let first = named("first");
    let timestamp = first.item().0;
    let item = store_key::item(first.collection(), timestamp, first.id());
    assert_eq!(item, string(&cases, "item"));
    let odd = &cases["itemOddCollection"];
    let item = store_key::item(string(odd, "collection"), timestamp, first.id());
    assert_eq!(item, string(odd, "key"));
    // This entry's version is not in the vector file, but it has the same record key as `first`.
    let expected = string(&cases, "history");
    let (_, id) = expected.rsplit_once('/').unwrap();
    let history = store_key::history(first.key(), 0, id.parse().unwrap());
    assert_eq!(history, expected);
    assert_eq!(store_key::current("k1"), "r/k1");
    assert_eq!(store_key::first("k1"), "g/k1");
}

#[test]
fn segment_bytes_and_names_match_the_vectors() {
    let cases = section("records.json", "segments");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 3);
    for case in cases {
        let text = string(case, "text");
        let counter = case["counter"].as_u64().unwrap();
        let name = SegmentName::new(counter, text.as_bytes());
        assert_eq!(name.to_string(), string(case, "name"));
        let parsed_name = SegmentName::parse(string(case, "name")).unwrap();
        assert_eq!(parsed_name, name);
        assert!(parsed_name.matches(text.as_bytes()));
        assert!(!parsed_name.matches(&text.as_bytes()[1..]));

        let versions = segment_versions(text.as_bytes());
        let parsed: Value = serde_json::from_str(text).unwrap();
        assert_eq!(versions.len(), list(&parsed, "versions").len());
        let mut writer = SegmentWriter::in_format_of(text.as_bytes());
        for version in &versions {
            writer.push(&version.canonical());
        }
        assert_eq!(writer.count(), versions.len());
        assert_eq!(writer.len(), text.len());
        assert_eq!(writer.finish(), text.as_bytes());
    }
}

#[test]
fn invalid_segment_yields_no_versions() {
    let cases = section("records.json", "segmentsHoldingNothing");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for case in cases {
        assert!(segment_versions(case.as_str().unwrap().as_bytes()).is_empty());
    }
    let mixed = br#"{"v":8,"versions":[null,7,{},{"id":7},{"id":"x"},"x"],"more":1}"#;
    assert_eq!(segment_versions(mixed).len(), 1);
}

#[test]
fn invalid_segment_names_are_rejected() {
    for name in [
        "000001-10773071eecc244b.tmp",
        "000001-10773071EECC244B.seg",
        "00001-10773071eecc244b.seg",
        "0000001-10773071eecc244b.seg",
        "000001-10773071eecc244.seg",
        "000001-10773071eecc244b0.seg",
        "+00001-10773071eecc244b.seg",
        "99999999999999999999999-10773071eecc244b.seg",
        "000001.seg",
        ".seg",
        "",
    ] {
        assert_eq!(SegmentName::parse(name), None, "{name}");
    }
    let seventh_digit = SegmentName::parse("1000000-10773071eecc244b.seg").unwrap();
    assert_eq!(seventh_digit.counter, 1_000_000);
}

#[test]
fn file_ids_match_the_vectors() {
    let files = section("records.json", "files");
    let cases = list(&files, "ids");
    assert_eq!((files.as_object().unwrap().len(), cases.len()), (2, 4));
    for case in cases {
        let size = case["size"].as_u64().unwrap();
        let count = usize::try_from(size).unwrap();
        let stored: Vec<u8> = match string(case, "bytes") {
            "02 seventeen times" => vec![2; 17],
            "byte i is i mod 251" => (0..count).map(|i| (i % 251) as u8).collect(),
            bytes if bytes.ends_with("zero bytes") => vec![0; count],
            other => panic!("unknown bytes {other}"),
        };
        assert_eq!(stored.len(), count);
        let chunks = ChunkList::from_file(&stored).unwrap();
        assert_eq!(Some(chunks.chunk_count()), case["chunks"].as_u64());
        assert_eq!(hex::encode(chunks.as_bytes()), string(case, "list"));
        assert_eq!(chunks.id().to_string(), string(case, "id"));
    }
}

#[test]
fn file_refs_match_the_vectors() {
    let files = section("records.json", "files");
    let cases = list(&files, "taken");
    assert_eq!(cases.len(), 8);
    let template = &section("records.json", "versions")[0]["version"];
    for case in cases {
        let mut version = template.clone();
        let object = version.as_object_mut().unwrap();
        for (name, value) in case["version"].as_object().unwrap() {
            object.insert(name.clone(), value.clone());
        }
        if case["version"]["deleted"] == true {
            object.remove("body");
            object.remove("bodyHash");
        }
        let version = Version::from_json(to_value(&version)).unwrap();
        let refs: Vec<(String, u64)> = file_refs(&version)
            .iter()
            .map(|file| (file.id.to_string(), file.size))
            .collect();
        let expected: Vec<(String, u64)> = list(case, "taken")
            .iter()
            .map(|file| {
                (
                    string(file, "hash").to_owned(),
                    file["size"].as_u64().unwrap(),
                )
            })
            .collect();
        assert_eq!(refs, expected, "{case}");
    }
}

#[test]
fn section_16_6_file_reference() {
    let hash = "5e2bf57d3f40c4b6df69daf1936cb766f832374b4fc0259a7cbff06e2f70f269";
    let version = changed_version(&[("files", json!([{ "hash": hash, "size": 812_345 }]))]);
    let [file] = file_refs(&Version::from_json(to_value(&version)).unwrap())[..] else {
        panic!("expected one file");
    };
    assert_eq!((file.id.to_string().as_str(), file.size), (hash, 812_345));
}

#[test]
fn section_16_6_chunk_list_and_id() {
    let stored: Vec<u8> = (0..300_000).map(|index| (index % 251) as u8).collect();
    let list = [sha256(&stored[..=262_143]), sha256(&stored[262_144..])].concat();
    let id = sha256(&[&[0, 0, 0, 0, 0, 0x04, 0x93, 0xe0], &list[..]].concat());
    let chunks = ChunkList::from_file(&stored).unwrap();
    assert_eq!(chunks.as_bytes(), list);
    assert_eq!(chunks.id().as_bytes(), &id);
}
