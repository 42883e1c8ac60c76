//! Validates a body against a schema in the protocol's subset of JSON Schema 2020-12 (02 §6.2).

use minca_record::json::{Object, Text, Value};
use thiserror::Error;

/// The first place where a body breaks its collection's schema. It contains no value from the body.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the content at {path:?} breaks the schema's rule `{keyword}`")]
#[non_exhaustive]
pub struct SchemaViolation {
    /// A JSON Pointer to the wrong, missing or surplus value, such as `/items/0/price`. It is empty
    /// for the whole body.
    pub path: String,
    /// The schema's keyword, such as `type` or `required`.
    pub keyword: String,
}

impl SchemaViolation {
    fn new(keyword: &str) -> SchemaViolation {
        SchemaViolation {
            path: String::new(),
            keyword: keyword.to_owned(),
        }
    }

    /// Prepends a member's name or an element's index to the path.
    fn inside(mut self, name: &Text) -> SchemaViolation {
        self.path.insert_str(0, &pointer_to(name));
        self
    }
}

/// Returns the JSON Pointer to a member (RFC 6901).
pub(super) fn pointer_to(name: &Text) -> String {
    let name = name.to_string_lossy();
    format!("/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// Validates `value` against the schema of a valid definition.
pub(super) fn validate(schema: &Value, value: &Value) -> Result<(), SchemaViolation> {
    let Some(schema) = schema.as_object() else {
        return Ok(());
    };
    for (keyword, argument) in schema.iter() {
        let keyword = keyword.as_str().unwrap_or_default();
        if !satisfies(keyword, argument, value) {
            return Err(SchemaViolation::new(keyword));
        }
    }
    if let Some(object) = value.as_object() {
        validate_members(schema, object)?;
    }
    if let (Some(items), Some(elements)) = (schema.get("items"), value.as_array()) {
        for (index, element) in elements.iter().enumerate() {
            validate(items, element).map_err(|error| error.inside(&index.to_string().into()))?;
        }
    }
    Ok(())
}

/// Evaluates a keyword that concerns the value as a whole. A bound ignores values of other types.
fn satisfies(keyword: &str, argument: &Value, value: &Value) -> bool {
    use Value::{Array, Number, String};
    match (keyword, argument, value) {
        ("type", Array(names), _) => names.iter().any(|name| has_type(value, name)),
        ("type", name, _) => has_type(value, name),
        ("const", constant, _) => constant == value,
        ("enum", Array(choices), _) => choices.contains(value),
        ("oneOf", Array(choices), _) => {
            let choices = choices.iter().filter_map(Value::as_object);
            let matching = choices.filter(|choice| choice.get("const") == Some(value));
            matching.count() == 1
        }
        ("minimum", Number(bound), Number(number)) => number >= bound,
        ("maximum", Number(bound), Number(number)) => number <= bound,
        ("minLength", Number(bound), String(text)) => text.code_points() as f64 >= *bound,
        ("maxLength", Number(bound), String(text)) => text.code_points() as f64 <= *bound,
        ("minItems", Number(bound), Array(elements)) => elements.len() as f64 >= *bound,
        ("maxItems", Number(bound), Array(elements)) => elements.len() as f64 <= *bound,
        _ => true,
    }
}

fn has_type(value: &Value, name: &Value) -> bool {
    let name = name.as_str().unwrap_or_default();
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && number.fract() == 0.0),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

fn validate_members(schema: &Object, object: &Object) -> Result<(), SchemaViolation> {
    let required = schema.get("required").and_then(Value::as_array);
    for name in required.into_iter().flatten().filter_map(Value::as_text) {
        if object.get_text(name).is_none() {
            return Err(SchemaViolation::new("required").inside(name));
        }
    }
    let properties = schema.get("properties").and_then(Value::as_object);
    let is_closed = schema.get("additionalProperties") == Some(&Value::Bool(false));
    for (name, value) in object.iter() {
        let result = match properties.and_then(|properties| properties.get_text(name)) {
            Some(schema) => validate(schema, value),
            None if is_closed => Err(SchemaViolation::new("additionalProperties")),
            None => Ok(()),
        };
        result.map_err(|error| error.inside(name))?;
    }
    Ok(())
}
