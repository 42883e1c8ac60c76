//! Prints the progress of a file transfer, as a bar or as plain lines.

use minca_record::files::CHUNK_SIZE;
use terminal::progress::{self, Progress};
use units::describe_size;

use crate::member::output::Output;

/// Number of progress lines printed over a whole transfer.
const PROGRESS_LINES: u64 = 10;

/// Reports the progress of one file transfer.
pub struct FileProgress<'a> {
    out: Output<'a>,
    task: Progress,
    /// The bytes transferred so far.
    position: u64,
    /// The file's encrypted size in bytes.
    size: u64,
    /// Progress lines printed so far, or `None` if they are disabled.
    lines_printed: Option<u64>,
    /// Chunks transferred on the current connection.
    connection_chunks: usize,
}

impl<'a> FileProgress<'a> {
    /// Creates a reporter for a file of `size` bytes. Lines are written to `out` unless `json` is
    /// set.
    pub fn new(size: u64, json: bool, out: Output<'a>) -> FileProgress<'a> {
        let lines_printed = (!progress::is_shown() && !json).then_some(0);
        FileProgress {
            out,
            task: Progress::bytes("Transferring").of(size),
            position: 0,
            size,
            lines_printed,
            connection_chunks: 0,
        }
    }

    /// Records that `chunks` chunks have been transferred on the current connection. A new one
    /// starts at zero.
    pub fn update(&mut self, chunks: usize) {
        let added = chunks.saturating_sub(std::mem::replace(&mut self.connection_chunks, chunks));
        if added == 0 {
            return;
        }
        let position = (self.position + added as u64 * CHUNK_SIZE).min(self.size);
        self.task.advance(position - self.position);
        self.position = position;
        let lines = position * PROGRESS_LINES / self.size.max(1);
        if self.lines_printed.is_some_and(|printed| printed < lines) {
            self.lines_printed = Some(lines);
            let position = describe_size(position);
            let size = describe_size(self.size);
            // Ignore write errors for progress lines. Printing the final result reports them.
            let _ = writeln!(self.out, "  {position} of {size}");
        }
    }
}
