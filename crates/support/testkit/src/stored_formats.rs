//! The stored formats that the source names, and those that the fixtures in `tests/data` hold.
//!
//! A format is a migration, or a constant whose name contains `FORMAT` and whose value is a number
//! or a tag such as `hub/index/1`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use minca_record::segment::SEGMENT_FORMAT;

use crate::files_below;

/// The tags of caches, which a later release discards, and of formats that nothing stores.
const NOT_KEPT: [&str; 9] = [
    "host/",
    "hub/markers/",
    "hub/mirror-status/",
    "hub/missing-packs/",
    "hub/postponed/",
    "hub/sizes-outdated/",
    "hub/snapshot/",
    "hub/summary/",
    "minca-access-case/",
];

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// The folder of the fixtures.
pub fn fixtures() -> PathBuf {
    repository().join("tests/data/fixtures")
}

/// The formats that this tree writes.
pub fn in_source() -> BTreeSet<String> {
    let mut formats = BTreeSet::from([format!("minca-record SEGMENT_FORMAT {SEGMENT_FORMAT}")]);
    let migrations = repository().join("migrations");
    for file in files_below(&migrations) {
        if file.extension().is_some_and(|extension| extension == "sql") {
            formats.insert(
                file.strip_prefix(&migrations)
                    .unwrap()
                    .display()
                    .to_string(),
            );
        }
    }

    for group in ["protocol", "host", "client"] {
        for entry in fs::read_dir(repository().join("crates").join(group)).unwrap() {
            let entry = entry.unwrap();
            let owner = entry.file_name().into_string().unwrap();
            let files = files_below(&entry.path().join("src")).into_iter();
            for file in files.filter(|file| file.extension().is_some_and(|end| end == "rs")) {
                let source = fs::read_to_string(file).unwrap();
                formats.extend(source.lines().filter_map(|line| declared(&owner, line)));
            }
        }
    }
    formats
}

/// The format that a line of the crate `owner` declares.
fn declared(owner: &str, line: &str) -> Option<String> {
    let (name, rest) = line.split_once("const ")?.1.split_once(':')?;
    if !name.contains("FORMAT") {
        return None;
    }

    let value = rest.split_once("= ")?.1.strip_suffix(';')?;
    if value.parse::<u64>().is_ok() {
        return Some(format!("{owner} {name} {value}"));
    }
    let tag = value.trim_matches('"');
    tag.rsplit_once('/')?.1.parse::<u64>().ok()?;
    let is_kept = !NOT_KEPT.iter().any(|prefix| tag.starts_with(prefix));
    is_kept.then(|| tag.to_owned())
}

/// The formats that some fixture holds.
pub fn in_fixtures() -> BTreeSet<String> {
    let mut formats = BTreeSet::new();
    for list in files_below(&fixtures()) {
        let Some(name) = list.to_str().unwrap().strip_suffix(".formats") else {
            continue;
        };
        for database in ["postgres", "sqlite"] {
            let archive = format!("{name}-{database}.tar.gz");
            assert!(Path::new(&archive).is_file(), "{archive} is missing");
        }
        formats.extend(fs::read_to_string(&list).unwrap().lines().map(String::from));
    }
    formats
}

/// Lists this tree's formats as those of the fixture `name`, whose data is in `folder`. One of hub's
/// state files counts only if the data has it.
pub fn record(name: &str, folder: &Path) {
    let files: Vec<Vec<u8>> = files_below(folder)
        .into_iter()
        .filter_map(|file| fs::read(file).ok())
        .collect();
    let mut list = String::new();
    for format in in_source() {
        let line = format!("{format}\n");
        let is_in_data = || files.iter().any(|file| file.starts_with(line.as_bytes()));
        if !format.starts_with("hub/") || is_in_data() {
            list.push_str(&line);
        }
    }
    fs::write(fixtures().join(format!("{name}.formats")), list).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_migration_and_format_number_has_a_fixture() {
        let formats = in_source();
        let kinds = ["sqlite/0001_", "backup MANIFEST_FORMAT ", "hub/index/"];
        for kind in kinds {
            assert!(formats.iter().any(|format| format.starts_with(kind)));
        }

        let frozen = in_fixtures();
        let missing: Vec<_> = formats.difference(&frozen).collect();
        assert!(
            missing.is_empty(),
            "no fixture holds {missing:?}: see tests/data/README.md"
        );
    }
}
