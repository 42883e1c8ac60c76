//! Formats protocol JSON values, either indented or on one line. Members are in canonical order.

use crate::json::{Text, Value};

const INDENT: &str = "  ";

/// Formats a value with one line per member or element, and a trailing newline.
pub fn pretty(value: &Value) -> String {
    let mut out = String::new();
    write(value, 0, &mut out);
    out.push('\n');
    out
}

/// Formats a value in canonical form, with a trailing newline.
pub fn compact(value: &Value) -> String {
    let mut out = canonical(value);
    out.push('\n');
    out
}

/// Recursion is bounded by the value's depth, which its parser or builder limits.
fn write(value: &Value, depth: usize, out: &mut String) {
    match value {
        Value::Array(elements) if !elements.is_empty() => {
            let lines = elements.iter().map(|element| (None, element));
            write_lines(('[', ']'), lines, depth, out);
        }
        Value::Object(object) if !object.is_empty() => {
            let lines = object.iter().map(|(name, value)| (Some(name), value));
            write_lines(('{', '}'), lines, depth, out);
        }
        other => out.push_str(&canonical(other)),
    }
}

fn write_lines<'a>(
    (open, close): (char, char),
    lines: impl Iterator<Item = (Option<&'a Text>, &'a Value)>,
    depth: usize,
    out: &mut String,
) {
    out.push(open);
    for (index, (name, value)) in lines.enumerate() {
        if index > 0 {
            out.push(',');
        }
        begin_line(depth + 1, out);
        if let Some(name) = name {
            out.push_str(&canonical(&Value::from(name.clone())));
            out.push_str(": ");
        }
        write(value, depth + 1, out);
    }
    begin_line(depth, out);
    out.push(close);
}

fn begin_line(depth: usize, out: &mut String) {
    out.push('\n');
    for _ in 0..depth {
        out.push_str(INDENT);
    }
}

/// A canonical form is always UTF-8 (02 §1).
fn canonical(value: &Value) -> String {
    String::from_utf8_lossy(&value.canonical()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::{MAX_MESSAGE_DEPTH, from_slice};

    #[test]
    fn pretty_output_indents_non_empty_containers_and_round_trips() {
        let text = r#"{"b":[1,{"x":null}],"a":{},"c":[],"\ud800":"\n"}"#;
        let value = from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        let pretty = pretty(&value);
        let expected = "{\n  \"a\": {},\n  \"b\": [\n    1,\n    {\n      \"x\": null\n    }\n  ],\n  \"c\": [],\n  \"\\ud800\": \"\\n\"\n}\n";
        assert_eq!(pretty, expected);
        assert_eq!(
            from_slice(pretty.as_bytes(), MAX_MESSAGE_DEPTH).unwrap(),
            value
        );
        assert_eq!(
            from_slice(compact(&value).as_bytes(), MAX_MESSAGE_DEPTH).unwrap(),
            value
        );
    }
}
