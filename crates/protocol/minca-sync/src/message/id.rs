//! Request and session ids.

use minca_record::json::Value;

/// The `id` of a request or session. Any JSON number is allowed, and replies echo it.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub struct RequestId(f64);

impl RequestId {
    /// Returns `None` for NaN and infinities, which JSON cannot represent.
    pub fn new(number: f64) -> Option<Self> {
        // Adding zero normalizes −0 to 0, which is how JSON serializes it.
        number.is_finite().then_some(Self(number + 0.0))
    }

    /// The id's numeric value.
    pub fn number(self) -> f64 {
        self.0
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        Value::Number(self.0).write_canonical(out);
    }
}

impl From<u32> for RequestId {
    fn from(number: u32) -> Self {
        Self(f64::from(number))
    }
}

// `new` excludes NaN and −0, so equality is reflexive and consistent with `Hash`.
impl Eq for RequestId {}

impl std::hash::Hash for RequestId {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.to_bits().hash(state);
    }
}
