//! Serializes JSON in the canonical form used for hashing and signing (02 §1).

use super::number::write_number;
use super::scan::plain_run;
use super::{Object, Text, Value};

impl Value {
    /// Appends the canonical form, which is always UTF-8, to `out`.
    pub fn write_canonical(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.extend_from_slice(b"null"),
            Value::Bool(true) => out.extend_from_slice(b"true"),
            Value::Bool(false) => out.extend_from_slice(b"false"),
            Value::Number(number) => write_number(*number, out),
            Value::String(text) => write_text(text, out),
            Value::Array(elements) => write_array(elements, Value::write_canonical, out),
            Value::Object(object) => object.write_canonical(out),
        }
    }

    /// The canonical form, which is always UTF-8.
    pub fn canonical(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_canonical(&mut out);
        out
    }
}

impl Object {
    /// Appends the canonical form to `out`.
    pub fn write_canonical(&self, out: &mut Vec<u8>) {
        self.write_canonical_without(&[], out);
    }

    /// Appends the canonical form to `out`, omitting the top-level members in `names`. This
    /// produces the signed part of a version (02 §3.2) or a note (01 §7.1).
    pub fn write_canonical_without(&self, names: &[&str], out: &mut Vec<u8>) {
        let members = self
            .iter()
            .filter(|(name, _)| !names.iter().any(|omitted| *name == omitted));
        write_object(members, |_, value, out| value.write_canonical(out), out);
    }

    /// Appends the canonical form to `out`, with the text `json` as the value of the top-level
    /// member called `replaced`, if there is one.
    pub(crate) fn write_canonical_replacing(&self, replaced: &str, json: &[u8], out: &mut Vec<u8>) {
        let write_value = |name: &Text, value: &Value, out: &mut Vec<u8>| {
            if name.as_str() == Some(replaced) {
                out.extend_from_slice(json);
            } else {
                value.write_canonical(out);
            }
        };
        write_object(self.iter(), write_value, out);
    }

    /// The canonical form, which is always UTF-8.
    pub fn canonical(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_canonical(&mut out);
        out
    }
}

/// Appends an array, using `write_element` for each element.
pub(super) fn write_array(
    elements: &[Value],
    write_element: impl Fn(&Value, &mut Vec<u8>),
    out: &mut Vec<u8>,
) {
    out.push(b'[');
    for (index, element) in elements.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_element(element, out);
    }
    out.push(b']');
}

/// Appends an object with `members` in the given order, using `write_value` for each value.
pub(super) fn write_object<'a>(
    members: impl Iterator<Item = (&'a Text, &'a Value)>,
    write_value: impl Fn(&Text, &Value, &mut Vec<u8>),
    out: &mut Vec<u8>,
) {
    out.push(b'{');
    for (index, (name, value)) in members.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_text(name, out);
        out.push(b':');
        write_value(name, value, out);
    }
    out.push(b'}');
}

/// Appends the string, escaped like ECMAScript's `JSON.stringify`.
pub(super) fn write_text(text: &Text, out: &mut Vec<u8>) {
    out.push(b'"');
    match text.as_str() {
        Some(text) => write_escaped(text.as_bytes(), out),
        None => write_with_surrogates(text.as_wtf8(), out),
    }
    out.push(b'"');
}

fn write_escaped(mut rest: &[u8], out: &mut Vec<u8>) {
    loop {
        let (plain, special) = rest.split_at(plain_run(rest));
        out.extend_from_slice(plain);
        let Some((&byte, after)) = special.split_first() else {
            return;
        };
        write_special(byte, out);
        rest = after;
    }
}

fn write_special(byte: u8, out: &mut Vec<u8>) {
    let short = match byte {
        b'"' => b'"',
        b'\\' => b'\\',
        0x08 => b'b',
        0x09 => b't',
        0x0A => b'n',
        0x0C => b'f',
        0x0D => b'r',
        _ => return write_unit(u16::from(byte), out),
    };
    out.extend_from_slice(&[b'\\', short]);
}

/// In WTF-8, a sequence starts with `ED A0` to `ED BF` if and only if it is a lone surrogate.
fn write_with_surrogates(mut rest: &[u8], out: &mut Vec<u8>) {
    loop {
        let surrogate = rest
            .windows(3)
            .position(|window| window[0] == 0xED && window[1] >= 0xA0);
        let Some(index) = surrogate else {
            return write_escaped(rest, out);
        };
        write_escaped(&rest[..index], out);
        let unit =
            0xD000 | u16::from(rest[index + 1] & 0x3F) << 6 | u16::from(rest[index + 2] & 0x3F);
        write_unit(unit, out);
        rest = &rest[index + 3..];
    }
}

fn write_unit(unit: u16, out: &mut Vec<u8>) {
    out.extend_from_slice(b"\\u");
    for shift in [12, 8, 4, 0] {
        out.push(b"0123456789abcdef"[usize::from(unit >> shift & 0xF)]);
    }
}
