//! Files: references in versions, chunking and encryption (02 §12, 05 §16.6).

mod chunks;
mod reference;
mod seal;

pub use chunks::{
    CHUNK_SIZE, ChunkList, ChunkListError, FileId, MAX_FILE_CHUNKS, MAX_FILE_SIZE, chunk_count,
    chunk_len,
};
pub use reference::{FileRef, MAX_FILES, file_refs};
pub use seal::{
    FileKey, FileOpenError, RECORD_CONTENT_SIZE, RecordTooLongError, open_file, open_record,
    seal_file, seal_record, sealed_size,
};
