//! The protocol's JSON (02 §1): a value type that can hold lone surrogates, a non-recursive parser,
//! the canonical serialization used for all hashes and signatures, and the ordered serialization
//! used for bodies.

mod canonical;
mod number;
mod object;
mod ordered;
mod parser;
mod pretty;
mod scan;
mod text;
mod value;

pub use object::{IntoMembers, Object};
pub use parser::{
    JsonError, JsonErrorKind, MAX_MESSAGE_DEPTH, MAX_OPEN_ITEMS, MAX_PARSE_DEPTH, count_values,
    from_slice,
};
pub use pretty::{compact, pretty};
pub use text::Text;
pub use value::{MAX_SAFE_INTEGER, Value};
