//! Helpers for loading test vectors.

use serde_json::Value;

/// A section of a vector file.
pub(crate) fn section(file: &str, name: &str) -> Value {
    let mut file = vectors(file);
    match file.get_mut(name) {
        Some(section) => section.take(),
        None => panic!("no section {name}"),
    }
}

/// A whole vector file.
pub(crate) fn vectors(file: &str) -> Value {
    let path = format!(
        "{}/../../../tests/data/vectors/{file}",
        env!("CARGO_MANIFEST_DIR")
    );
    let text = std::fs::read(&path).expect("the vector file");
    serde_json::from_slice(&text).expect("a JSON file")
}

/// A member that is a list.
pub(crate) fn list<'a>(case: &'a Value, name: &str) -> &'a [Value] {
    case[name]
        .as_array()
        .unwrap_or_else(|| panic!("{name} is not a list in {case}"))
}

/// A member that is a string.
pub(crate) fn string<'a>(case: &'a Value, name: &str) -> &'a str {
    case[name]
        .as_str()
        .unwrap_or_else(|| panic!("{name} is not a string in {case}"))
}

/// Converts a vector's JSON value to this crate's value type.
pub(crate) fn to_value(value: &Value) -> minca_record::json::Value {
    let text = serde_json::to_vec(value).expect("a JSON text");
    minca_record::json::from_slice(&text, minca_record::json::MAX_MESSAGE_DEPTH)
        .expect("a JSON value")
}

/// A member that is a content id.
pub(crate) fn id(case: &Value, name: &str) -> minca_record::content_id::ContentId {
    string(case, name).parse().expect("a content id")
}

/// Converts a vector's JSON object to this crate's object type.
pub(crate) fn to_object(value: &Value) -> minca_record::json::Object {
    to_value(value)
        .into_object()
        .unwrap_or_else(|| panic!("not an object: {value}"))
}

/// The first vector version with `changes` applied. The value `"absent"` removes a member.
pub(crate) fn changed_version(changes: &[(&str, Value)]) -> Value {
    let mut version = section("records.json", "versions")[0]["version"].clone();
    let object = version.as_object_mut().unwrap();
    for (name, value) in changes {
        if *value == "absent" {
            object.remove(*name);
        } else {
            object.insert((*name).to_owned(), value.clone());
        }
    }
    version
}
