//! A non-recursive JSON parser with depth and size limits.

use thiserror::Error;

use super::number::parse_number;
use super::object::Member;
use super::scan::plain_run;
use super::text::TextBuilder;
use super::{Object, Text, Value};

/// Maximum nesting depth of a message (04 §2).
pub const MAX_MESSAGE_DEPTH: usize = 128;

/// Hard limit on nesting depth, whatever the caller requests. Dropping, comparing and serializing
/// values is recursive, and this limit prevents a stack overflow.
pub const MAX_PARSE_DEPTH: usize = 1024;

/// Maximum total elements in all unclosed arrays and, separately, total members in all unclosed
/// objects. This bounds the largest single allocation and exceeds what the largest version can
/// contain.
pub const MAX_OPEN_ITEMS: usize = 1 << 23;

/// A JSON parse error and its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{kind} (at byte {offset})")]
pub struct JsonError {
    /// The kind of error.
    pub kind: JsonErrorKind,
    /// The byte offset in the input.
    pub offset: usize,
}

/// The kind of a [`JsonError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JsonErrorKind {
    /// The input is not valid UTF-8. This includes encoded surrogates.
    #[error("invalid UTF-8")]
    NotUtf8,
    /// The input is empty or ends inside a value.
    #[error("unexpected end of input")]
    UnexpectedEnd,
    /// An unexpected byte.
    #[error("expected {expected}, found byte {found:#04x}")]
    Unexpected {
        /// A description of the expected input.
        expected: &'static str,
        /// The byte found.
        found: u8,
    },
    /// A number too large for binary64 (02 §1).
    #[error("number out of range for binary64")]
    NumberOverflow,
    /// Arrays and objects nested deeper than allowed.
    #[error("nested deeper than {allowed}")]
    TooDeep {
        /// The depth limit.
        allowed: usize,
    },
    /// The unclosed arrays or objects exceed [`MAX_OPEN_ITEMS`].
    #[error("more than {allowed} elements or members in the open arrays and objects")]
    TooMany {
        /// The limit.
        allowed: usize,
    },
    /// Non-whitespace input follows the value.
    #[error("trailing data after the value")]
    Trailing,
}

/// Parses one JSON value. For duplicate member names the last value wins (02 §1).
///
/// The nesting depth ([`Value::depth`]) is limited to `max_depth`, capped at [`MAX_PARSE_DEPTH`].
/// Unclosed arrays and objects are limited to [`MAX_OPEN_ITEMS`].
///
/// Time is linear in the input, or O(n log n) for an object with unsorted names. For adversarial
/// input such as `[0,0,0…]`, the result uses up to 16 bytes of memory per input byte, and up to 48
/// bytes during parsing. Typical messages use 2 to 4 bytes. Callers that parse concurrently must
/// budget for this.
///
/// # Errors
/// [`JsonError`] if the text is not JSON, or exceeds a limit.
pub fn from_slice(text: &[u8], max_depth: usize) -> Result<Value, JsonError> {
    let text = std::str::from_utf8(text).map_err(|error| JsonError {
        kind: JsonErrorKind::NotUtf8,
        offset: error.valid_up_to(),
    })?;
    let parser = Parser {
        text,
        bytes: text.as_bytes(),
        pos: 0,
        max_depth: max_depth.min(MAX_PARSE_DEPTH),
        open: Vec::new(),
        elements: Vec::new(),
        members: Vec::new(),
    };
    parser.parse()
}

/// An upper bound on the number of values and member names that [`from_slice`] builds from `text`,
/// which need not be valid. Does not allocate.
pub fn count_values(text: &[u8]) -> usize {
    let mut count = 1;
    let mut pos = 0;
    while let Some(byte) = text.get(pos) {
        pos += 1;
        match byte {
            b',' | b':' | b'[' | b'{' => count += 1,
            b'"' => loop {
                let rest = text.get(pos..).unwrap_or_default();
                let Some(offset) = memchr::memchr2(b'"', b'\\', rest) else {
                    return count;
                };
                pos += offset + 1;
                if rest[offset] == b'"' {
                    break;
                }
                pos += 1;
            },
            _ => {}
        }
    }
    count
}

struct Parser<'a> {
    text: &'a str,
    bytes: &'a [u8],
    pos: usize,
    max_depth: usize,
    /// The stack of unclosed arrays and objects, outermost first.
    open: Vec<Container>,
    /// The elements parsed so far for all unclosed arrays, concatenated.
    elements: Vec<Value>,
    /// The members parsed so far for all unclosed objects, concatenated.
    members: Vec<Member>,
}

enum Container {
    Array { first_element: usize },
    Object { first_member: usize, name: Text },
}

/// The parser's state.
enum State {
    /// A value comes next.
    ExpectValue,
    /// A value is complete and must be added to its container.
    Parsed(Value),
}

impl<'a> Parser<'a> {
    fn parse(mut self) -> Result<Value, JsonError> {
        self.skip_whitespace();
        let mut state = State::ExpectValue;
        loop {
            state = match state {
                State::ExpectValue => self.begin_value()?,
                State::Parsed(value) => match self.open.pop() {
                    None => return self.finish(value),
                    Some(container) => self.after_value(container, value)?,
                },
            };
        }
    }

    fn finish(mut self, value: Value) -> Result<Value, JsonError> {
        self.skip_whitespace();
        if self.pos == self.bytes.len() {
            Ok(value)
        } else {
            Err(self.error(JsonErrorKind::Trailing))
        }
    }

    fn begin_value(&mut self) -> Result<State, JsonError> {
        let value = match self.peek()? {
            b'"' => Value::String(self.parse_string()?),
            b'{' => return self.begin_object(),
            b'[' => return self.begin_array(),
            b'-' | b'0'..=b'9' => self.parse_number()?,
            b't' => self.parse_literal("true", Value::Bool(true))?,
            b'f' => self.parse_literal("false", Value::Bool(false))?,
            b'n' => self.parse_literal("null", Value::Null)?,
            _ => return Err(self.unexpected("a value")),
        };
        Ok(State::Parsed(value))
    }

    fn begin_array(&mut self) -> Result<State, JsonError> {
        self.enter_container()?;
        if self.peek()? == b']' {
            self.pos += 1;
            return Ok(State::Parsed(Value::Array(Vec::new())));
        }
        self.open.push(Container::Array {
            first_element: self.elements.len(),
        });
        Ok(State::ExpectValue)
    }

    fn begin_object(&mut self) -> Result<State, JsonError> {
        self.enter_container()?;
        if self.peek()? == b'}' {
            self.pos += 1;
            return Ok(State::Parsed(Value::Object(Object::new())));
        }
        self.begin_member(self.members.len())
    }

    fn begin_member(&mut self, first_member: usize) -> Result<State, JsonError> {
        if self.peek()? != b'"' {
            return Err(self.unexpected("a name in double quotes"));
        }
        let name = self.parse_string()?;
        self.skip_whitespace();
        if self.peek()? != b':' {
            return Err(self.unexpected("':'"));
        }
        self.pos += 1;
        self.skip_whitespace();
        self.open.push(Container::Object { first_member, name });
        Ok(State::ExpectValue)
    }

    fn after_value(&mut self, container: Container, value: Value) -> Result<State, JsonError> {
        self.skip_whitespace();
        let byte = self.peek()?;
        match container {
            Container::Array { first_element } => {
                self.check_capacity(self.elements.len())?;
                self.elements.push(value);

                match byte {
                    b',' => {
                        self.pos += 1;
                        self.skip_whitespace();
                        self.open.push(Container::Array { first_element });
                        Ok(State::ExpectValue)
                    }
                    b']' => {
                        self.pos += 1;
                        Ok(State::Parsed(Value::Array(
                            self.elements.split_off(first_element),
                        )))
                    }
                    _ => Err(self.unexpected("',' or ']'")),
                }
            }
            Container::Object { first_member, name } => {
                self.check_capacity(self.members.len())?;
                self.members.push(Member {
                    name,
                    value,
                    position: self.members.len(),
                });

                match byte {
                    b',' => {
                        self.pos += 1;
                        self.skip_whitespace();
                        self.begin_member(first_member)
                    }
                    b'}' => {
                        self.pos += 1;
                        let members = self.members.split_off(first_member);
                        Ok(State::Parsed(Value::Object(Object::from_members(members))))
                    }
                    _ => Err(self.unexpected("',' or '}'")),
                }
            }
        }
    }

    fn check_capacity(&self, len: usize) -> Result<(), JsonError> {
        if len < MAX_OPEN_ITEMS {
            Ok(())
        } else {
            Err(self.error(JsonErrorKind::TooMany {
                allowed: MAX_OPEN_ITEMS,
            }))
        }
    }

    /// Checks the depth limit, then skips the opening bracket and any whitespace.
    fn enter_container(&mut self) -> Result<(), JsonError> {
        if self.open.len() >= self.max_depth {
            return Err(self.error(JsonErrorKind::TooDeep {
                allowed: self.max_depth,
            }));
        }
        self.pos += 1;
        self.skip_whitespace();
        Ok(())
    }

    fn parse_literal(&mut self, literal: &'static str, value: Value) -> Result<Value, JsonError> {
        for expected in literal.bytes() {
            if self.peek()? != expected {
                return Err(self.unexpected(literal));
            }
            self.pos += 1;
        }
        Ok(value)
    }

    fn parse_number(&mut self) -> Result<Value, JsonError> {
        match parse_number(&self.text[self.pos..]) {
            Ok((number, length)) => {
                self.pos += length;
                Ok(Value::Number(number))
            }
            Err((offset, kind)) => Err(JsonError {
                kind,
                offset: self.pos + offset,
            }),
        }
    }

    /// Parses a string, starting at its opening quote.
    fn parse_string(&mut self) -> Result<Text, JsonError> {
        self.pos += 1;
        let first_run = self.take_plain_run();
        if self.peek()? == b'"' {
            self.pos += 1;
            return Ok(Text::from(first_run));
        }

        let mut builder = TextBuilder::default();
        builder.push_str(first_run);
        loop {
            match self.peek()? {
                b'"' => {
                    self.pos += 1;
                    return Ok(builder.finish());
                }
                b'\\' => {
                    self.pos += 1;
                    let unit = self.parse_escape()?;
                    builder.push_unit(unit);
                }
                _ => return Err(self.unexpected("control characters to be escaped")),
            }
            builder.push_str(self.take_plain_run());
        }
    }

    fn take_plain_run(&mut self) -> &'a str {
        let start = self.pos;
        self.pos += plain_run(&self.bytes[start..]);
        &self.text[start..self.pos]
    }

    /// Parses the escape sequence after a backslash.
    fn parse_escape(&mut self) -> Result<u16, JsonError> {
        let unit = match self.peek()? {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 0x08,
            b't' => 0x09,
            b'n' => 0x0A,
            b'f' => 0x0C,
            b'r' => 0x0D,
            b'u' => {
                self.pos += 1;
                return self.parse_hex_unit();
            }
            _ => return Err(self.unexpected("one of \" \\ / b t n f r u after a backslash")),
        };
        self.pos += 1;
        Ok(u16::from(unit))
    }

    fn parse_hex_unit(&mut self) -> Result<u16, JsonError> {
        let mut unit = 0;
        for _ in 0..4 {
            let digit = char::from(self.peek()?).to_digit(16);
            unit = unit << 4 | digit.ok_or_else(|| self.unexpected("a hex digit"))? as u16;
            self.pos += 1;
        }
        Ok(unit)
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.bytes.get(self.pos) {
            self.pos += 1;
        }
    }

    fn peek(&self) -> Result<u8, JsonError> {
        self.bytes
            .get(self.pos)
            .copied()
            .ok_or_else(|| self.error(JsonErrorKind::UnexpectedEnd))
    }

    fn unexpected(&self, expected: &'static str) -> JsonError {
        match self.bytes.get(self.pos) {
            Some(&found) => self.error(JsonErrorKind::Unexpected { expected, found }),
            None => self.error(JsonErrorKind::UnexpectedEnd),
        }
    }

    fn error(&self, kind: JsonErrorKind) -> JsonError {
        JsonError {
            kind,
            offset: self.pos,
        }
    }
}
