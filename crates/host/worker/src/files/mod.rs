//! File transfer between an engine and the bucket (05 §16.6).

mod cache;
mod download;
mod upload;

pub(crate) use cache::FileCache;
pub(crate) use download::{Download, Downloader};
pub(crate) use upload::{SpaceUploads, Uploader};
