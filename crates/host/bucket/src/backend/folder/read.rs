//! Streams an object, or a range of it, from its file.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream;
use object_store::path::Path;
use object_store::{Attributes, GetOptions, GetResult, GetResultPayload, Result};

use super::location::Location;
use super::staging::Folder;
use super::stat::object_meta;
use super::{FolderStore, STORE_NAME, blocking};

/// Bytes read per blocking task.
const READ_BUFFER_BYTES: u64 = 256 * 1024;

/// Opens an object's file; [`io::ErrorKind::NotFound`] if there is no such object.
pub(super) fn open(folder: &Folder, location: &Location) -> io::Result<File> {
    let not_found = || io::Error::from(io::ErrorKind::NotFound);
    let opened = location
        .open_directories(&folder.root)?
        .ok_or_else(not_found)?;
    let directory = opened.last().unwrap_or(&folder.root);
    directory
        .open_file(location.file_name())?
        .ok_or_else(not_found)
}

pub(super) async fn get(store: &FolderStore, key: &Path, options: GetOptions) -> Result<GetResult> {
    let location = store.locate(key)?;
    let folder = Arc::clone(&store.folder);
    let (file, stat) = blocking(key, move || {
        let file = open(&folder, &location)?;
        let stat = rustix::fs::fstat(&file)?;
        Ok((file, stat))
    })
    .await?;

    let meta = object_meta(key.clone(), &stat);
    options.check_preconditions(&meta)?;
    let range = match &options.range {
        Some(range) => range
            .as_range(meta.size)
            .map_err(|error| object_store::Error::Generic {
                store: STORE_NAME,
                source: error.into(),
            })?,
        None => 0..meta.size,
    };
    let wanted = if options.head { 0..0 } else { range.clone() };
    Ok(GetResult {
        payload: GetResultPayload::Stream(stream_range(file, key.clone(), wanted).boxed()),
        meta,
        range,
        attributes: Attributes::default(),
        extensions: Default::default(),
    })
}

fn stream_range(
    file: File,
    key: Path,
    range: Range<u64>,
) -> impl futures::Stream<Item = Result<Bytes>> {
    let file = Arc::new(file);
    stream::try_unfold(range, move |remaining| {
        let file = Arc::clone(&file);
        let key = key.clone();
        async move {
            if remaining.is_empty() {
                return Ok(None);
            }
            let length = READ_BUFFER_BYTES.min(remaining.end - remaining.start);
            let buffer = blocking(&key, move || {
                let mut buffer = vec![0; length as usize];
                file.read_exact_at(&mut buffer, remaining.start)?;
                Ok(Bytes::from(buffer))
            })
            .await?;
            Ok(Some((buffer, remaining.start + length..remaining.end)))
        }
    })
}
