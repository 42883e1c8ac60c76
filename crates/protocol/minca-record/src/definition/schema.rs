//! Checks that a definition's schema is well-formed (02 §6.2). A malformed schema invalidates the
//! definition. Record bodies are never validated against the schema here.

use crate::json::{Object, Value};
use crate::version::links::is_rel;

const TYPES: [&str; 7] = [
    "object", "array", "string", "number", "integer", "boolean", "null",
];

/// Whether `value` is a schema: an object with only the dialect's keywords,
/// each well-formed, and any `x-` annotations.
pub(super) fn is_schema(value: &Value) -> bool {
    // The version's depth limit bounds this recursion.
    let Some(object) = value.as_object() else {
        return false;
    };
    object.iter().all(|(keyword, value)| {
        let is_annotation = keyword.as_wtf8().starts_with(b"x-") && keyword != "x-choicesFrom";
        is_annotation
            || keyword
                .as_str()
                .is_some_and(|keyword| is_keyword(keyword, value))
    })
}

fn is_keyword(keyword: &str, value: &Value) -> bool {
    match keyword {
        "type" => is_type(value),
        "properties" => value
            .as_object()
            .is_some_and(|object| object.iter().all(|(_, value)| is_schema(value))),
        "items" => is_schema(value),
        "required" => value
            .as_array()
            .is_some_and(|list| list.iter().all(|name| name.as_text().is_some())),
        "enum" => value.as_array().is_some_and(|list| !list.is_empty()),
        "const" => true,
        "minimum" | "maximum" | "minLength" | "maxLength" | "minItems" | "maxItems" => {
            value.as_f64().is_some()
        }
        "additionalProperties" => value.as_bool().is_some(),
        "title" | "description" => value.as_text().is_some(),
        "oneOf" => is_one_of(value),
        "x-choicesFrom" => value.as_object().is_some_and(is_choices_from),
        _ => false,
    }
}

fn is_type(value: &Value) -> bool {
    let is_name = |value: &Value| value.as_str().is_some_and(|name| TYPES.contains(&name));
    match value.as_array() {
        Some(list) => !list.is_empty() && list.iter().all(is_name),
        None => is_name(value),
    }
}

fn is_one_of(value: &Value) -> bool {
    let is_choice = |value: &Value| {
        let Some(object) = value.as_object() else {
            return false;
        };
        object.contains("const")
            && object
                .get("title")
                .is_none_or(|title| title.as_text().is_some())
            && object.has_only(&["const", "title", "description"])
    };
    value
        .as_array()
        .is_some_and(|list| !list.is_empty() && list.iter().all(is_choice))
}

fn is_choices_from(object: &Object) -> bool {
    let is_field = |field: &Value| field.as_text().is_some_and(|field| !field.is_empty());
    object.str_member("rel").is_some_and(is_rel) && object.get("field").is_some_and(is_field)
}
