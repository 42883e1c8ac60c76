//! The status line that an operator's command shows on a terminal after a second of work.
//!
//! A process has one terminal, so the line is global. Without a terminal, these functions do
//! nothing.

use std::io::{self, IsTerminal, Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use units::describe_size;

const DELAY: Duration = Duration::from_secs(1);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

static LINE: Mutex<Option<Line>> = Mutex::new(None);

struct Line {
    bar: ProgressBar,
    text: Box<dyn Fn() -> String + Send>,
}

/// Removes the status line when it is dropped.
pub struct StatusLine(());

impl StatusLine {
    /// Starts the status line, if standard error is a terminal.
    pub fn start() -> StatusLine {
        if io::stderr().is_terminal() && !ProgressDrawTarget::stderr().is_hidden() {
            let style = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}");
            let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());
            *LINE.lock() = Some(Line {
                bar: ProgressBar::hidden().with_style(style),
                text: Box::new(|| "Working".to_owned()),
            });
            // A thread draws, because some commands block their task. They also work without it.
            let _ = std::thread::Builder::new().spawn(draw);
        }
        StatusLine(())
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        stop();
    }
}

#[allow(clippy::disallowed_methods, reason = "runs on its own thread")]
fn draw() {
    std::thread::sleep(DELAY);
    loop {
        match &*LINE.lock() {
            Some(line) => {
                if line.bar.is_hidden() {
                    line.bar.set_draw_target(ProgressDrawTarget::stderr());
                }
                line.bar.set_message((line.text)());
                line.bar.tick();
            }
            None => return,
        }
        std::thread::sleep(REDRAW_INTERVAL);
    }
}

/// Removes the status line for good.
pub(super) fn stop() {
    if let Some(line) = LINE.lock().take() {
        line.bar.finish_and_clear();
    }
}

/// Whether there is a status line, which replaces a command's periodic lines of progress.
pub(super) fn is_shown() -> bool {
    LINE.lock().is_some()
}

/// Shows what `text` returns at each redraw, until something else is shown.
pub(super) fn follow(text: impl Fn() -> String + Send + 'static) {
    if let Some(line) = &mut *LINE.lock() {
        line.text = Box::new(text);
    }
}

/// Shows `text` until something else is shown.
pub(super) fn show(text: impl Into<String>) {
    let text = text.into();
    follow(move || text.clone());
}

/// Hides the status line while `use_terminal` runs, which must not call this module.
pub(super) fn suspend<T>(use_terminal: impl FnOnce() -> T) -> T {
    match &*LINE.lock() {
        Some(line) => line.bar.suspend(use_terminal),
        None => use_terminal(),
    }
}

/// The position in a stream that a command reads or writes.
#[derive(Default)]
pub(super) struct ByteCounter(Arc<AtomicU64>);

/// A stream that updates a [`ByteCounter`].
pub(super) struct Counted<S> {
    stream: S,
    position: Arc<AtomicU64>,
}

impl ByteCounter {
    pub(super) fn count<S>(&self, stream: S) -> Counted<S> {
        let position = Arc::clone(&self.0);
        Counted { stream, position }
    }

    /// Begins a pass over the stream, and shows its position. `total` is the stream's length.
    pub(super) fn show(&self, action: &'static str, total: Option<u64>) {
        let position = Arc::clone(&self.0);
        position.store(0, Relaxed);
        follow(move || {
            let done = describe_size(position.load(Relaxed));
            match total {
                Some(total) => format!("{action}: {done} of {}", describe_size(total)),
                None => format!("{action}: {done}"),
            }
        });
    }
}

impl<S: Read> Read for Counted<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.stream.read(buffer)?;
        self.position.fetch_add(bytes as u64, Relaxed);
        Ok(bytes)
    }
}

impl<S: Write> Write for Counted<S> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let bytes = self.stream.write(buffer)?;
        self.position.fetch_add(bytes as u64, Relaxed);
        Ok(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl<S: Seek> Seek for Counted<S> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = self.stream.seek(to)?;
        self.position.store(position, Relaxed);
        Ok(position)
    }
}
