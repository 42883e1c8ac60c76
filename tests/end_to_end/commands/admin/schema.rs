//! A minimal validator for the JSON schemas in an OpenAPI document.

use serde_json::Value;

/// Returns whether `value` matches `schema`. Panics on an unknown keyword rather than ignoring it.
pub fn matches_schema(document: &Value, schema: &Value, value: &Value) -> bool {
    let matches = |schema: &Value| matches_schema(document, schema, value);
    let keywords = schema.as_object().unwrap();
    keywords
        .iter()
        .all(|(keyword, rule)| match keyword.as_str() {
            "$ref" => {
                let pointer = rule.as_str().unwrap().strip_prefix('#').unwrap();
                matches(document.pointer(pointer).unwrap())
            }
            "oneOf" => {
                let schemas = rule.as_array().unwrap().iter();
                schemas.filter(|schema| matches(schema)).count() == 1
            }
            "type" => match rule {
                Value::Array(names) => names.iter().any(|name| has_type(value, name)),
                name => has_type(value, name),
            },
            "enum" => rule.as_array().unwrap().contains(value),
            "minimum" => value
                .as_i64()
                .is_none_or(|number| number >= rule.as_i64().unwrap()),
            "items" => value.as_array().is_none_or(|elements| {
                let mut elements = elements.iter();
                elements.all(|element| matches_schema(document, rule, element))
            }),
            // Stricter than JSON Schema: undocumented properties are rejected.
            "properties" => value.as_object().is_none_or(|members| {
                members.iter().all(|(name, value)| {
                    let schema = rule.get(name);
                    schema.is_some_and(|schema| matches_schema(document, schema, value))
                })
            }),
            "required" => value.as_object().is_none_or(|members| {
                let mut names = rule.as_array().unwrap().iter();
                names.all(|name| members.contains_key(name.as_str().unwrap()))
            }),
            "description" | "format" => true,
            _ => panic!("unsupported schema keyword: {keyword}"),
        })
}

fn has_type(value: &Value, name: &Value) -> bool {
    match name.as_str().unwrap() {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        name => panic!("unsupported schema type: {name}"),
    }
}
