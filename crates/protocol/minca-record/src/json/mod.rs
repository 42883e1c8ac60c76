//! The protocol's JSON (02 §1): a value type that can hold lone surrogates, a non-recursive parser,
//! and the canonical serialization used for all hashes and signatures.

mod canonical;
mod number;
mod object;
mod parser;
mod pretty;
mod scan;
mod text;
mod value;

pub use object::Object;
pub use parser::{
    JsonError, JsonErrorKind, MAX_MESSAGE_DEPTH, MAX_OPEN_ITEMS, MAX_PARSE_DEPTH, count_values,
    from_slice,
};
pub use pretty::{compact, pretty};
pub use text::Text;
pub use value::{MAX_SAFE_INTEGER, Value};
