//! The progress line on standard error, which appears on a terminal after a second without output.
//!
//! Each piece of work holds a [`Progress`] while it runs, and the line shows the innermost one. A
//! thread redraws it, because many steps block or report nothing.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use units::describe_size;

const QUIET_PERIOD: Duration = Duration::from_secs(1);
const REDRAW_INTERVAL: Duration = Duration::from_millis(150);

/// The size in bytes from which the progress within one file is shown.
const LARGE_FILE_BYTES: u64 = 4 << 20;

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| !ProgressDrawTarget::stderr().is_hidden());

/// A process has one standard error.
static LINE: LazyLock<Mutex<Line>> = LazyLock::new(Mutex::default);

/// What a task counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Nothing,
    /// Things with this plural name.
    Items(&'static str),
    Bytes,
    /// The bytes of one file, on which another task is working.
    BytesOfFile,
}

struct Task {
    label: Box<dyn Fn() -> String + Send>,
    unit: Unit,
    started: Instant,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    done: AtomicU64,
    /// 0 while it is unknown.
    total: AtomicU64,
}

impl Task {
    /// The completed and the total count, once the total is known.
    fn fraction(&self) -> Option<(u64, u64)> {
        let total = self.counts.total.load(Relaxed);
        (total > 0).then(|| (self.counts.done.load(Relaxed).min(total), total))
    }

    fn describe_counts(&self) -> Option<String> {
        let done = self.counts.done.load(Relaxed);
        Some(match (self.fraction(), self.unit) {
            (Some((done, total)), Unit::Items(name)) => format!("{done} of {total} {name}"),
            (Some((done, total)), _) => {
                format!("{} of {}", describe_size(done), describe_size(total))
            }
            (None, Unit::Bytes) if done > 0 => describe_size(done),
            (None, _) => return None,
        })
    }

    /// Only bytes take about the same time each.
    fn describe_time_left(&self, now: Instant) -> Option<String> {
        let (done, total) = self.fraction().filter(|_| self.unit == Unit::Bytes)?;
        let seconds = (now - self.started).as_secs_f64() * (total - done) as f64 / done as f64;
        (done > 0).then(|| format!("{seconds:.0} s left"))
    }
}

#[derive(Default)]
struct Line {
    /// The running tasks, outermost first.
    tasks: Vec<Task>,
    /// The line, while it is on the screen.
    bar: Option<ProgressBar>,
    /// The number of running calls of [`suspend`].
    suspensions: usize,
    printed_at: Option<Instant>,
    has_thread: bool,
}

impl Line {
    #[expect(clippy::disallowed_methods, reason = "this runs on its own thread")]
    fn redraw_until_idle() {
        loop {
            thread::sleep(REDRAW_INTERVAL);
            let mut line = LINE.lock();
            if line.tasks.is_empty() {
                line.has_thread = false;
                return;
            }
            match line.content(Instant::now()) {
                Some((text, fraction)) => line.draw(text, fraction),
                None => line.clear(),
            }
        }
    }

    /// The text to show at `now`, and the fraction that the bar fills.
    fn content(&self, now: Instant) -> Option<(String, Option<(u64, u64)>)> {
        let started = self.tasks.first()?.started;
        let quiet_since = self.printed_at.map_or(started, |at| at.max(started));
        if self.suspensions > 0 || now - quiet_since < QUIET_PERIOD {
            return None;
        }

        let tasks = || self.tasks.iter();
        let file = tasks().find(|task| task.unit == Unit::BytesOfFile);
        let innermost = tasks().rfind(|task| match task.unit {
            Unit::Nothing => true,
            Unit::Items(_) | Unit::Bytes => task.describe_counts().is_some(),
            Unit::BytesOfFile => false,
        });
        let task = innermost.or(file)?;

        let counted = innermost.into_iter().chain(file);
        let mut parts: Vec<String> = counted.filter_map(Task::describe_counts).collect();
        let elapsed = || format!("{} s", (now - started).as_secs());
        parts.push(task.describe_time_left(now).unwrap_or_else(elapsed));
        let text = format!("{}: {}", (task.label)(), parts.join(", "));
        Some((text, file.unwrap_or(task).fraction()))
    }

    fn draw(&mut self, text: String, fraction: Option<(u64, u64)>) {
        let template = match fraction {
            Some(_) => "{bar:20} {wide_msg}",
            None => "{spinner} {wide_msg}",
        };
        let Ok(style) = ProgressStyle::with_template(template) else {
            return;
        };

        let (done, total) = fraction.unwrap_or_default();
        let bar = self.bar.get_or_insert_with(|| ProgressBar::new(total));
        bar.set_style(style);
        bar.set_message(text);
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
pub struct Progress(Option<Arc<Counts>>);

impl Progress {
    /// Starts work that has nothing to count.
    pub fn activity(label: &'static str) -> Progress {
        Progress::start(label, Unit::Nothing)
    }

    /// Starts work that counts files. It is shown once [`set`](Self::set) has given their number.
    pub fn files(label: &'static str) -> Progress {
        Progress::start(label, Unit::Items("files"))
    }

    /// Like [`files`](Self::files), for records.
    pub fn records(label: &'static str) -> Progress {
        Progress::start(label, Unit::Items("records"))
    }

    /// Starts work that counts bytes. It is shown once it has counted any, or has a total.
    pub fn bytes(label: &'static str) -> Progress {
        Progress::start(label, Unit::Bytes)
    }

    /// Starts a pass over a file of `size` bytes, which is shown only if the file is large.
    pub fn within_file(size: u64) -> Progress {
        if size < LARGE_FILE_BYTES {
            return Progress(None);
        }
        Progress::start("Reading", Unit::BytesOfFile).of(size)
    }

    fn start(label: &'static str, unit: Unit) -> Progress {
        if !*IS_TERMINAL {
            return Progress(None);
        }

        let counts = Arc::default();
        let mut line = LINE.lock();
        line.tasks.push(Task {
            label: Box::new(|| label.to_owned()),
            unit,
            started: Instant::now(),
            counts: Arc::clone(&counts),
        });
        if !line.has_thread {
            let spawned = thread::Builder::new().spawn(Line::redraw_until_idle);
            line.has_thread = spawned.is_ok();
        }
        Progress(Some(counts))
    }

    /// Gives the work its total.
    #[must_use]
    pub fn of(self, total: u64) -> Progress {
        self.set(0, total);
        self
    }

    /// Sets both counts.
    pub fn set(&self, done: u64, total: u64) {
        if let Some(counts) = &self.0 {
            counts.total.store(total, Relaxed);
            counts.done.store(done, Relaxed);
        }
    }

    /// Adds to the completed count.
    pub fn advance(&self, count: u64) {
        if let Some(counts) = &self.0 {
            counts.done.fetch_add(count, Relaxed);
        }
    }

    /// Makes the work follow the position in `stream`, and end with it.
    pub fn counting<S>(self, stream: S) -> Counted<S> {
        Counted(stream, self)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(counts) = &self.0 {
            let mut line = LINE.lock();
            line.tasks.retain(|task| !Arc::ptr_eq(&task.counts, counts));
            if line.tasks.is_empty() {
                line.clear();
            }
        }
    }
}

/// Whether a terminal shows the progress of some work, which then needs no plain lines.
pub fn is_shown() -> bool {
    !LINE.lock().tasks.is_empty()
}

/// Labels the innermost work with what `label` returns at each redraw. It must not call this module.
pub fn follow(label: impl Fn() -> String + Send + 'static) {
    if let Some(task) = LINE.lock().tasks.last_mut() {
        task.label = Box::new(label);
    }
}

/// Gives the innermost work a new label.
pub fn show(label: impl Into<String>) {
    let label = label.into();
    follow(move || label.clone());
}

/// Removes the line for good, because another program may now write to the terminal.
pub fn stop() {
    let mut line = LINE.lock();
    line.suspensions += 1;
    line.clear();
}

/// Keeps the line off the screen during `action`, which prints or waits for the user.
pub fn suspend<T>(action: impl FnOnce() -> T) -> T {
    stop();
    let result = action();
    let mut line = LINE.lock();
    line.suspensions -= 1;
    line.printed_at = Some(Instant::now());
    result
}

/// Standard error, for messages.
pub fn stderr() -> Suspending<io::Stderr> {
    Suspending(io::stderr())
}

/// A writer that [suspends](suspend) the line.
pub struct Suspending<W>(pub W);

impl<W: Write> Write for Suspending<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        suspend(|| self.0.write(bytes))
    }

    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        suspend(|| self.0.write_fmt(text))
    }

    fn flush(&mut self) -> io::Result<()> {
        suspend(|| self.0.flush())
    }
}

/// A stream whose position is the progress of some work.
pub struct Counted<S>(S, Progress);

impl<S: Read> Read for Counted<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.advance(count as u64);
        Ok(count)
    }
}

impl<S: Write> Write for Counted<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.0.write(bytes)?;
        self.1.advance(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<S: Seek> Seek for Counted<S> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = self.0.seek(to)?;
        if let Some(counts) = &self.1.0 {
            counts.done.store(position, Relaxed);
        }
        Ok(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_the_innermost_work_after_a_quiet_second_and_never_over_a_prompt() {
        let started = Instant::now();
        let task = |label: &'static str, unit, done: u64, total: u64| Task {
            label: Box::new(|| label.to_owned()),
            unit,
            started,
            counts: Arc::new(Counts {
                done: done.into(),
                total: total.into(),
            }),
        };
        let after = |milliseconds| started + Duration::from_millis(milliseconds);
        let text = |line: &Line| line.content(after(2_000)).map(|(text, _)| text);

        let mut line = Line::default();
        for (next, expected) in [
            (task("Working", Unit::Nothing, 0, 0), "Working: 2 s"),
            (task("Uploading", Unit::Bytes, 0, 0), "Working: 2 s"),
            (
                task("Exporting", Unit::Bytes, 26_000_000, 0),
                "Exporting: 26 MB, 2 s",
            ),
            (
                task("Checking", Unit::Bytes, 26_000_000, 78_000_000),
                "Checking: 26 MB of 78 MB, 4 s left",
            ),
            (
                task("Recording", Unit::Items("files"), 1, 3),
                "Recording: 1 of 3 files, 2 s",
            ),
            (
                task("Reading", Unit::BytesOfFile, 5_000_000, 9_000_000),
                "Recording: 1 of 3 files, 5 MB of 9 MB, 2 s",
            ),
        ] {
            line.tasks.push(next);
            assert_eq!(text(&line).unwrap(), expected);
        }

        assert_eq!(line.content(after(900)), None);
        line.printed_at = Some(after(1_500));
        assert_eq!(text(&line), None);
        line.printed_at = None;
        line.suspensions = 1;
        assert_eq!(text(&line), None);
    }
}
