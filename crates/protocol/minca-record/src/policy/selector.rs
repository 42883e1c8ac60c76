//! Parses and evaluates selectors, which pick a value out of a command's arguments (01 §7.4).

use std::rc::Rc;

use thiserror::Error;

use crate::json::{self, Object, Text, Value};

/// A syntax error in a selector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected {expected} (at byte {offset} of the selector)")]
pub struct SelectorError {
    /// A description of the expected input.
    pub expected: &'static str,
    /// The byte offset in the selector.
    pub offset: usize,
}

/// A path into the arguments. `.` selects the arguments themselves.
#[derive(Clone, Debug, PartialEq)]
pub struct Selector {
    segments: Vec<Segment>,
}

#[derive(Clone, Debug, PartialEq)]
struct Segment {
    step: Step,
    /// Set by a `?` suffix: the segment yields `null` instead of no data.
    or_null: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Member(Text),
    Element(i64),
    Slice { from: Option<i64>, to: Option<i64> },
    Elements,
}

/// The result of a selector, borrowed from the arguments where possible.
#[derive(Clone, Debug)]
pub(super) enum Selection<'a> {
    Scalar(&'a Value),
    Object(&'a Object),
    Array(&'a [Value]),
    /// A synthesized array, produced by `[]`.
    Values(Rc<[Selection<'a>]>),
}

static NULL: Value = Value::Null;

impl Selector {
    /// Parses a selector.
    ///
    /// # Errors
    /// [`SelectorError`] if the text is not a valid selector.
    pub fn parse(text: &str) -> Result<Selector, SelectorError> {
        Parser { text, pos: 0 }.parse()
    }

    /// Evaluates the selector on `arguments`. `None` means no data.
    pub fn select(&self, arguments: &Object) -> Option<Value> {
        self.find(Selection::Object(arguments))
            .map(|selection| selection.to_value())
    }

    pub(super) fn find<'a>(&self, start: Selection<'a>) -> Option<Selection<'a>> {
        resolve(&self.segments, start)
    }

    /// The number of steps.
    pub(super) fn steps(&self) -> usize {
        self.segments.len()
    }

    /// Whether the selector reads the argument `name` or all of the arguments.
    pub(super) fn reads(&self, name: &str) -> bool {
        match self.segments.first() {
            None => true,
            Some(Segment {
                step: Step::Elements,
                ..
            }) => true,
            Some(Segment {
                step: Step::Member(member),
                ..
            }) => member == name,
            Some(_) => false,
        }
    }
}

/// Applies `segments` in order. The segments after a `[]` apply to each element; that recursion
/// descends into the data, so the data's depth bounds it.
fn resolve<'a>(mut segments: &[Segment], mut selection: Selection<'a>) -> Option<Selection<'a>> {
    while let [segment, rest @ ..] = segments {
        selection = match step(selection, &segment.step) {
            Some(list) if segment.step == Step::Elements && !rest.is_empty() => {
                let elements = list.elements()?;
                let results = elements
                    .iter()
                    .map(|element| resolve(rest, element.clone()));
                return results.collect::<Option<_>>().map(Selection::Values);
            }
            Some(next) => next,
            None if segment.or_null => Selection::Scalar(&NULL),
            None => return None,
        };
        segments = rest;
    }
    Some(selection)
}

fn step<'a>(selection: Selection<'a>, step: &Step) -> Option<Selection<'a>> {
    match (step, selection) {
        (Step::Member(name), Selection::Object(object)) => {
            Some(object.get_text(name).unwrap_or(&NULL).into())
        }
        (Step::Element(index), Selection::Array(elements)) => {
            let position = element_position(*index, elements.len())?;
            Some((&elements[position]).into())
        }
        (Step::Element(index), Selection::Values(values)) => {
            let position = element_position(*index, values.len())?;
            Some(values[position].clone())
        }
        (Step::Slice { from, to }, Selection::Array(elements)) => {
            let range = slice_range(*from, *to, elements.len());
            Some(Selection::Array(&elements[range]))
        }
        (Step::Slice { from, to }, Selection::Values(values)) => {
            let range = slice_range(*from, *to, values.len());
            Some(Selection::Values(values[range].into()))
        }
        (Step::Elements, Selection::Object(object)) => Some(Selection::Values(
            object.iter().map(|(_, value)| value.into()).collect(),
        )),
        (Step::Elements, selection @ (Selection::Array(_) | Selection::Values(_))) => {
            Some(selection)
        }
        _ => None,
    }
}

/// Resolves `index` to a position. A negative index counts from the end.
fn element_position(index: i64, length: usize) -> Option<usize> {
    let from_end = usize::try_from(index.unsigned_abs()).ok()?;
    if index < 0 {
        length.checked_sub(from_end)
    } else {
        (from_end < length).then_some(from_end)
    }
}

fn slice_range(from: Option<i64>, to: Option<i64>, length: usize) -> std::ops::Range<usize> {
    let clamped = |end: i64| {
        let distance = usize::try_from(end.unsigned_abs()).unwrap_or(usize::MAX);
        if end < 0 {
            length.saturating_sub(distance)
        } else {
            distance.min(length)
        }
    };
    let from = from.map_or(0, clamped);
    let to = to.map_or(length, clamped);
    from..to.max(from)
}

impl<'a> From<&'a Value> for Selection<'a> {
    fn from(value: &'a Value) -> Selection<'a> {
        match value {
            Value::Object(object) => Selection::Object(object),
            Value::Array(elements) => Selection::Array(elements),
            scalar => Selection::Scalar(scalar),
        }
    }
}

impl<'a> Selection<'a> {
    pub(super) fn equals(&self, other: &Value) -> bool {
        match (self, other) {
            (Selection::Scalar(value), other) => *value == other,
            (Selection::Object(object), Value::Object(other)) => *object == other,
            (Selection::Array(elements), Value::Array(other)) => *elements == other.as_slice(),
            (Selection::Values(values), Value::Array(other)) => {
                values.len() == other.len()
                    && values
                        .iter()
                        .zip(other)
                        .all(|(element, other)| element.equals(other))
            }
            _ => false,
        }
    }

    pub(super) fn scalar(&self) -> Option<&'a Value> {
        match self {
            Selection::Scalar(value) => Some(value),
            _ => None,
        }
    }

    /// The elements of an array or the values of an object; `None` for a scalar.
    pub(super) fn elements(&self) -> Option<Rc<[Selection<'a>]>> {
        match self {
            Selection::Scalar(_) => None,
            Selection::Object(object) => {
                Some(object.iter().map(|(_, value)| value.into()).collect())
            }
            Selection::Array(elements) => Some(elements.iter().map(Selection::from).collect()),
            Selection::Values(values) => Some(Rc::clone(values)),
        }
    }

    fn to_value(&self) -> Value {
        match self {
            Selection::Scalar(value) => (*value).clone(),
            Selection::Object(object) => Value::Object((*object).clone()),
            Selection::Array(elements) => Value::Array(elements.to_vec()),
            Selection::Values(values) => {
                Value::Array(values.iter().map(Selection::to_value).collect())
            }
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    pos: usize,
}

impl Parser<'_> {
    fn parse(mut self) -> Result<Selector, SelectorError> {
        self.expect(b'.', "'.'")?;
        let mut segments: Vec<Segment> = Vec::new();
        let mut after_dot = true;
        while let Some(byte) = self.peek() {
            match byte {
                b'[' => segments.push(self.segment_in_brackets()?),
                b'.' if !after_dot => self.pos += 1,
                // The identity selector cannot fail, so `?` on it has no effect.
                b'?' if segments.is_empty() => self.pos += 1,
                _ if after_dot => segments.push(self.segment_by_name()?),
                _ => return Err(self.error("'.', '[', '?' or the end")),
            }
            after_dot = byte == b'.';
        }
        if after_dot && !segments.is_empty() {
            return Err(self.error("a name or '['"));
        }
        Ok(Selector { segments })
    }

    fn segment_by_name(&mut self) -> Result<Segment, SelectorError> {
        let rest = &self.text.as_bytes()[self.pos..];
        if !matches!(rest.first(), Some(b'A'..=b'Z' | b'a'..=b'z' | b'_')) {
            return Err(self.error("a letter or '_'"));
        }
        let in_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        let length = rest
            .iter()
            .position(|byte| !in_name(byte))
            .unwrap_or(rest.len());
        let name = Text::from(&self.text[self.pos..self.pos + length]);
        self.pos += length;
        Ok(self.with_question_marks(Step::Member(name)))
    }

    fn segment_in_brackets(&mut self) -> Result<Segment, SelectorError> {
        self.expect(b'[', "'['")?;
        let step = match self.peek() {
            Some(b']') => Step::Elements,
            Some(b'"') => Step::Member(self.json_string()?),
            Some(b':') => self.slice(None)?,
            _ => self.element_or_slice()?,
        };
        self.expect(b']', "']'")?;
        Ok(self.with_question_marks(step))
    }

    fn element_or_slice(&mut self) -> Result<Step, SelectorError> {
        let first = self.integer()?;
        if self.peek() != Some(b':') {
            return Ok(Step::Element(first));
        }
        self.slice(Some(first))
    }

    /// Parses a slice, starting at its colon.
    fn slice(&mut self, from: Option<i64>) -> Result<Step, SelectorError> {
        self.pos += 1;
        let to = match self.peek() {
            Some(b']') => None,
            _ => Some(self.integer()?),
        };
        Ok(Step::Slice { from, to })
    }

    fn integer(&mut self) -> Result<i64, SelectorError> {
        let start = self.pos;
        let negative = self.peek() == Some(b'-');
        self.pos += usize::from(negative);
        let digits_start = self.pos;
        while let Some(b'0'..=b'9') = self.peek() {
            self.pos += 1;
        }
        let digits = &self.text[digits_start..self.pos];
        if digits.is_empty() || digits.starts_with('0') && digits != "0" {
            self.pos = start;
            return Err(self.error("an integer without leading zeros"));
        }
        // Saturation does not change the result, because no array is that long.
        let magnitude = digits.parse().unwrap_or(i64::MAX);
        Ok(if negative { -magnitude } else { magnitude })
    }

    fn json_string(&mut self) -> Result<Text, SelectorError> {
        let rest = &self.text.as_bytes()[self.pos..];
        let mut end = 1;
        loop {
            match rest.get(end) {
                Some(b'"') => break,
                Some(b'\\') => end += 2,
                Some(_) => end += 1,
                None => return Err(self.error("a JSON string")),
            }
        }
        let text = match json::from_slice(&rest[..=end], 0) {
            Ok(Value::String(text)) => text,
            _ => return Err(self.error("a JSON string")),
        };
        self.pos += end + 1;
        Ok(text)
    }

    fn with_question_marks(&mut self, step: Step) -> Segment {
        let start = self.pos;
        while self.peek() == Some(b'?') {
            self.pos += 1;
        }
        Segment {
            step,
            or_null: self.pos > start,
        }
    }

    fn expect(&mut self, byte: u8, expected: &'static str) -> Result<(), SelectorError> {
        if self.peek() != Some(byte) {
            return Err(self.error(expected));
        }
        self.pos += 1;
        Ok(())
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.pos).copied()
    }

    fn error(&self, expected: &'static str) -> SelectorError {
        SelectorError {
            expected,
            offset: self.pos,
        }
    }
}
