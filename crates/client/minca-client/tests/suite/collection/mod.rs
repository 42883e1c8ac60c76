//! Tests of typed collections.

mod conflicts;
mod edits;
mod queries;
mod twins;

use minca_client::Collection;
use minca_client::files::SealedFile;
use serde::{Deserialize, Serialize};

use crate::support::folders::SharedFolder;
use crate::support::replicas::NOTES;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Note {
    count: i64,
    file: Option<SealedFile>,
}

fn note(count: i64) -> Note {
    Note { count, file: None }
}

fn open(folder: &SharedFolder, device: &str) -> Collection<Note> {
    folder.handle(device).collection(NOTES)
}
