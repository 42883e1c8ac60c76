//! File upload, storage and download (05 §16.6).

mod abuse;
mod apps;
mod transfer;
