//! File transfer with one peer (05 §16.6): downloads, uploads and probes.

mod download;
mod probe;
mod upload;

use minca_record::files::FileRef;
use minca_sync::files::FileFetch;
use minca_sync::message::{PartSelection, WantFile, write_want_file};

pub(super) use download::Downloads;
pub(crate) use probe::CONCLUSIVE_ANSWER_MS;
pub(super) use probe::Probes;
pub use upload::ServeMode;
pub(super) use upload::Uploads;

use super::context::Context;

/// Sends a `want-file` and returns the state that verifies its responses.
fn request_parts(reference: FileRef, selection: PartSelection, cx: &mut Context) -> FileFetch {
    let file = reference.id;
    let id = cx.request(|out, id| write_want_file(out, id, &file, &selection));
    cx.progress.note_file_request(id, cx.now);
    FileFetch::new(
        WantFile {
            id,
            file,
            selection,
        },
        reference.size,
    )
}
