//! Follows the progress of a file transfer: prints it as a bar or as plain lines, and decides
//! whether to reconnect.

use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use minca_client::ClientError;
use minca_client::advanced::connection::{ConnectionError, DisconnectReason, ReconnectBackoff};
use minca_record::files::CHUNK_SIZE;
use terminal::escape_control;

use crate::member::output::Output;

/// Number of progress lines printed over a whole transfer.
const PROGRESS_LINES: u64 = 10;

/// Reports the progress of one file transfer.
pub(super) struct FileProgress<'a> {
    out: Output<'a>,
    json: bool,
    bar: ProgressBar,
    /// The file's encrypted size in bytes.
    size: u64,
    /// Progress lines printed so far, or `None` if they are disabled.
    lines_printed: Option<u64>,
    /// Chunks transferred on the current connection.
    connection_chunks: usize,
    backoff: ReconnectBackoff,
    last_progress_at: Instant,
}

impl<'a> FileProgress<'a> {
    /// Creates a reporter for a file of `size` bytes. Lines are written to `out` unless `json` is
    /// set.
    pub(super) fn new(size: u64, json: bool, out: Output<'a>) -> FileProgress<'a> {
        FileProgress::with_draw_target(size, json, out, ProgressDrawTarget::stderr())
    }

    fn with_draw_target(
        size: u64,
        json: bool,
        out: Output<'a>,
        target: ProgressDrawTarget,
    ) -> FileProgress<'a> {
        let bar = ProgressBar::with_draw_target(Some(size), target);
        let style = ProgressStyle::with_template("  {bar:40} {bytes} of {total_bytes}, {eta} left");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        let lines_printed = (bar.is_hidden() && !json).then_some(0);
        FileProgress {
            out,
            json,
            bar,
            size,
            lines_printed,
            connection_chunks: 0,
            backoff: ReconnectBackoff::default(),
            last_progress_at: Instant::now(),
        }
    }

    /// Records that `chunks` chunks have been transferred on the current connection. A new one
    /// starts at zero.
    pub(super) fn update(&mut self, chunks: usize) {
        let added = chunks.saturating_sub(std::mem::replace(&mut self.connection_chunks, chunks));
        if added == 0 {
            return;
        }
        self.last_progress_at = Instant::now();
        self.backoff.reset();
        let position = (self.bar.position() + added as u64 * CHUNK_SIZE).min(self.size);
        self.bar.set_position(position);
        let lines = position * PROGRESS_LINES / self.size.max(1);
        if self.lines_printed.is_some_and(|printed| printed < lines) {
            self.lines_printed = Some(lines);
            let position = HumanBytes(position);
            let size = HumanBytes(self.size);
            // Ignore write errors for progress lines. Printing the final result reports them.
            let _ = writeln!(self.out, "  {position} of {size}");
        }
    }

    /// Waits for the next attempt after `error`. Returns `false` at once if the error is not a lost
    /// connection, or if the transfer would by then have made no progress for `timeout`.
    pub(super) async fn wait_to_reconnect(
        &mut self,
        error: &ClientError,
        timeout: Duration,
    ) -> std::io::Result<bool> {
        let Some((lost, reason)) = lost_connection(error) else {
            return Ok(false);
        };
        let delay = self.backoff.next_delay(reason);
        if self.last_progress_at.elapsed() + delay > timeout {
            return Ok(false);
        }
        let line = format!("{lost}; reconnecting in {:.0} s", delay.as_secs_f64());
        self.println(&escape_control(&line))?;
        tokio::time::sleep(delay).await;
        Ok(true)
    }

    /// Prints a line above the bar, unless the output is JSON.
    fn println(&mut self, line: &str) -> std::io::Result<()> {
        if self.json {
            Ok(())
        } else {
            self.bar.suspend(|| writeln!(self.out, "{line}"))
        }
    }
}

/// Returns the first failure in `error` that a new connection may overcome.
fn lost_connection(error: &ClientError) -> Option<(&ClientError, DisconnectReason)> {
    match error {
        ClientError::FileUnavailable(failures) => failures
            .iter()
            .find_map(|(_, error)| lost_connection(error)),
        ClientError::Sync {
            source: ConnectionError::TimedOut { .. },
            ..
        } => None,
        _ => match error.disconnect_reason()? {
            DisconnectReason::UntrustedNode => None,
            reason => Some((error, reason)),
        },
    }
}

impl Drop for FileProgress<'_> {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_progress_lines_without_a_terminal() {
        let render = |json| {
            let mut out = Vec::new();
            let hidden = ProgressDrawTarget::hidden();
            let mut progress =
                FileProgress::with_draw_target(99 * CHUNK_SIZE + 1, json, &mut out, hidden);
            (0..=50).for_each(|chunks| progress.update(chunks));
            progress.println("Lost").unwrap();
            (0..=50).for_each(|chunks| progress.update(chunks));
            drop(progress);
            String::from_utf8(out).unwrap()
        };
        let lines = render(false);
        let lines: Vec<&str> = lines.lines().collect();
        assert_eq!(lines.len(), 11);
        assert_eq!((lines[4], lines[5]), ("  12.50 MiB of 24.75 MiB", "Lost"));
        assert_eq!(lines[10], "  24.75 MiB of 24.75 MiB");
        assert_eq!(render(true), "");
    }
}
