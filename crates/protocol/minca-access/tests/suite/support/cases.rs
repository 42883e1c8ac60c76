//! Loads the cases in `tests/data/vectors/access` and compares outcomes with them.

use minca_access::case::Case;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Text, Value, from_slice};

/// Every case with its file name, sorted by name.
pub fn cases() -> Vec<(String, Case)> {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/access"
    );
    let files = std::fs::read_dir(folder).expect("the case directory exists");
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "json")
    });
    paths.sort();
    let load = |path: &std::path::PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let value = from_slice(&std::fs::read(path).unwrap(), MAX_MESSAGE_DEPTH).unwrap();
        (name, Case::from_json(value).unwrap())
    };
    paths.iter().map(load).collect()
}

/// The keys of the object `expect[name]`.
pub fn queried_keys(expect: &Object, name: &str) -> Vec<Text> {
    let queried = expect.get(name).and_then(Value::as_object).unwrap();
    queried.iter().map(|(name, _)| name.clone()).collect()
}

/// Describes each difference between two outcomes, ignoring informational members.
pub fn differences(expected: &Object, actual: &Object) -> Vec<String> {
    let differences = minca_access::case::differences(expected, actual);
    differences.iter().map(ToString::to_string).collect()
}
