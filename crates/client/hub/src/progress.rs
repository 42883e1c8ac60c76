//! The progress line on standard error, which appears only on a terminal.
//!
//! Each piece of work holds a [`Progress`] while it runs. The line shows the innermost one. A thread
//! redraws it, so that it also moves during a step that reports nothing.

use std::io::{self, IsTerminal, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use units::describe_size;

/// The line appears once work has run for this long.
const DELAY: Duration = Duration::from_millis(300);
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// The size in bytes from which the progress within one file is shown.
const LARGE_FILE_BYTES: u64 = 4 << 20;

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stderr().is_terminal());
static LINE: Mutex<Line> = Mutex::new(Line {
    tasks: Vec::new(),
    bar: None,
    has_thread: false,
});

/// What a task counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    /// Only the elapsed time.
    Nothing,
    Files,
    Bytes,
    /// The bytes of one file, on which another task is working.
    BytesOfFile,
}

struct Task {
    label: &'static str,
    unit: Unit,
    started: Instant,
    done: AtomicU64,
    total: AtomicU64,
}

impl Task {
    /// Returns the completed and the total count, once the total is known.
    fn counts(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (self.done.load(Ordering::Relaxed).min(total), total))
    }

    fn describe_counts(&self) -> Option<String> {
        let (done, total) = self.counts()?;
        Some(match self.unit {
            Unit::Files => format!("{done} of {total} files"),
            _ => format!("{} of {}", describe_size(done), describe_size(total)),
        })
    }
}

struct Line {
    /// The running tasks, outermost first.
    tasks: Vec<Arc<Task>>,
    bar: Option<ProgressBar>,
    has_thread: bool,
}

impl Line {
    fn lock() -> MutexGuard<'static, Line> {
        LINE.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[expect(clippy::disallowed_methods, reason = "this runs on its own thread")]
    fn redraw_until_idle() {
        loop {
            thread::sleep(REDRAW_INTERVAL);
            let mut line = Line::lock();
            let Some(outermost) = line.tasks.first() else {
                line.has_thread = false;
                return;
            };
            let elapsed = outermost.started.elapsed();
            if elapsed >= DELAY {
                line.draw(elapsed);
            }
        }
    }

    fn draw(&mut self, elapsed: Duration) {
        let file = self
            .tasks
            .iter()
            .find(|task| task.unit == Unit::BytesOfFile);
        let innermost = self.tasks.iter().rfind(|task| match task.unit {
            Unit::Nothing => true,
            Unit::Files | Unit::Bytes => task.counts().is_some(),
            Unit::BytesOfFile => false,
        });
        let Some(task) = innermost.or(file) else {
            return self.clear();
        };

        let mut parts: Vec<String> = innermost
            .into_iter()
            .chain(file)
            .filter_map(|task| task.describe_counts())
            .collect();
        parts.push(format!("{} s", elapsed.as_secs()));
        let counts = file.unwrap_or(task).counts();
        let template = match counts {
            Some(_) => "{prefix} {bar:20} {wide_msg}",
            None => "{prefix} {spinner} {wide_msg}",
        };
        let Ok(style) = ProgressStyle::with_template(template) else {
            return;
        };

        let (done, total) = counts.unwrap_or_default();
        let bar = self.bar.get_or_insert_with(|| ProgressBar::new(total));
        bar.set_style(style);
        bar.set_prefix(task.label);
        bar.set_message(parts.join(", "));
        bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
    }

    fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

/// A piece of work, which ends when this value is dropped.
pub(crate) struct Progress(Option<Arc<Task>>);

impl Progress {
    /// Starts work that has nothing to count.
    pub(crate) fn activity(label: &'static str) -> Progress {
        Progress::start(label, Unit::Nothing)
    }

    /// Starts work that counts files. It is shown once [`set`](Self::set) has given their number.
    pub(crate) fn files(label: &'static str) -> Progress {
        Progress::start(label, Unit::Files)
    }

    /// Like [`files`](Self::files), for bytes.
    pub(crate) fn bytes(label: &'static str) -> Progress {
        Progress::start(label, Unit::Bytes)
    }

    /// Starts a pass over a file of `size` bytes, which is shown only if the file is large.
    pub(crate) fn within_file(size: u64) -> Progress {
        if size < LARGE_FILE_BYTES {
            return Progress(None);
        }
        let progress = Progress::start("Reading", Unit::BytesOfFile);
        progress.set(0, size);
        progress
    }

    fn start(label: &'static str, unit: Unit) -> Progress {
        if !*IS_TERMINAL {
            return Progress(None);
        }
        let task = Arc::new(Task {
            label,
            unit,
            started: Instant::now(),
            done: AtomicU64::new(0),
            total: AtomicU64::new(0),
        });

        let mut line = Line::lock();
        line.tasks.push(Arc::clone(&task));
        if !line.has_thread {
            line.has_thread = thread::Builder::new()
                .spawn(Line::redraw_until_idle)
                .is_ok();
        }
        Progress(Some(task))
    }

    pub(crate) fn set(&self, done: u64, total: u64) {
        if let Some(task) = &self.0 {
            task.total.store(total, Ordering::Relaxed);
            task.done.store(done, Ordering::Relaxed);
        }
    }

    pub(crate) fn advance(&self, count: u64) {
        if let Some(task) = &self.0 {
            task.done.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Returns a reader that advances this progress by the bytes that it reads from `inner`.
    pub(crate) fn counting(self, inner: impl Read) -> impl Read {
        CountingReader {
            inner,
            progress: self,
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let Some(task) = &self.0 else {
            return;
        };
        let mut line = Line::lock();
        line.tasks.retain(|other| !Arc::ptr_eq(other, task));
        if line.tasks.is_empty() {
            line.clear();
        }
    }
}

struct CountingReader<R> {
    inner: R,
    progress: Progress,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.progress.advance(count as u64);
        Ok(count)
    }
}

/// Takes the line off the terminal while `print` runs, which must not start or end a [`Progress`].
pub(crate) fn suspend<T>(print: impl FnOnce() -> T) -> T {
    let mut line = Line::lock();
    line.clear();
    print()
}
