//! File upload, storage and download (05 §16.6).

pub mod abuse;
pub mod transfer;
