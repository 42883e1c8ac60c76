//! Text encodings of bytes, file names and times.

pub mod base64url;
pub mod file_name;
pub mod hex;
pub mod time;
