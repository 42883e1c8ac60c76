//! Shows on a terminal that a command is working, once it has printed nothing for a second.
//!
//! A thread draws the line, because many calls block. The line has the library's counts, or a bar
//! while a [`Task`] knows its size.

use std::io::{self, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use minca_client::advanced::WorkDone;
use parking_lot::Mutex;
use units::{describe_size, plural};

const QUIET_PERIOD: Duration = Duration::from_secs(1);
const DRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_WIDTH: u64 = 30;

/// A process has one standard error. `None` while nothing may be drawn there.
static DISPLAY: Mutex<Option<Display>> = Mutex::new(None);

struct Display {
    started_at: Instant,
    printed_at: Instant,
    /// The number of running calls of [`suspend`].
    suspensions: usize,
    task: Option<TaskState>,
    /// The line, while it is on the screen.
    line: Option<ProgressBar>,
}

#[derive(Clone, Copy)]
struct TaskState {
    started_at: Instant,
    done_bytes: u64,
    total_bytes: u64,
}

impl Display {
    fn new(now: Instant) -> Display {
        Display {
            started_at: now,
            printed_at: now,
            suspensions: 0,
            task: None,
            line: None,
        }
    }

    /// Returns what to show at `now`, if anything.
    fn text(&self, now: Instant, work: WorkDone) -> Option<String> {
        if self.suspensions > 0 || now - self.printed_at < QUIET_PERIOD {
            return None;
        }
        Some(match self.task {
            Some(task) if task.total_bytes > 0 => describe_task(task, now),
            _ => describe_work(work, now - self.started_at),
        })
    }

    fn draw(&mut self) {
        let Some(text) = self.text(Instant::now(), WorkDone::now()) else {
            return;
        };
        let line = self.line.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{spinner} {wide_msg}");
            let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());
            ProgressBar::new_spinner().with_style(style)
        });
        line.set_message(text);
        line.tick();
    }

    fn clear(&mut self) {
        if let Some(line) = self.line.take() {
            line.finish_and_clear();
        }
    }
}

fn describe_work(work: WorkDone, elapsed: Duration) -> String {
    let versions = |count| plural(usize::try_from(count).unwrap_or(usize::MAX), "version");
    let mut parts = vec![format!("Working for {} s", elapsed.as_secs())];
    if work.stored_versions > 0 {
        parts.push(format!("{} stored", versions(work.stored_versions)));
    }
    if work.confirmed_versions > 0 {
        parts.push(format!("{} uploaded", versions(work.confirmed_versions)));
    }
    if work.stored_bytes > 0 {
        parts.push(format!("{} stored", describe_size(work.stored_bytes)));
    }
    if work.read_bytes > 0 {
        parts.push(format!("{} read", describe_size(work.read_bytes)));
    }
    parts.join(", ")
}

fn describe_task(task: TaskState, now: Instant) -> String {
    let done = task.done_bytes.min(task.total_bytes);
    let filled = done.saturating_mul(BAR_WIDTH) / task.total_bytes;
    let cell = |index| if index < filled { '#' } else { '-' };
    let bar: String = (0..BAR_WIDTH).map(cell).collect();
    let mut text = format!(
        "[{bar}] {} of {}",
        describe_size(done),
        describe_size(task.total_bytes)
    );
    if done > 0 {
        let elapsed = (now - task.started_at).as_secs_f64();
        let seconds = elapsed * (task.total_bytes - done) as f64 / done as f64;
        text += &format!(", {seconds:.0} s left");
    }
    text
}

fn update(change: impl FnOnce(&mut Display)) {
    if let Some(display) = &mut *DISPLAY.lock() {
        change(display);
    }
}

/// Shows the progress until it is dropped.
pub(super) struct Progress {
    /// Dropping this ends the thread.
    _stop: mpsc::SyncSender<()>,
}

impl Progress {
    /// Returns `None` without a terminal, or if the progress is shown already.
    pub(super) fn start() -> Option<Progress> {
        let mut display = DISPLAY.lock();
        if display.is_some() || ProgressDrawTarget::stderr().is_hidden() {
            return None;
        }
        let (stop, stopped) = mpsc::sync_channel(0);
        let draw = move || {
            while stopped.recv_timeout(DRAW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                update(Display::draw);
            }
        };
        thread::Builder::new().spawn(draw).ok()?;
        *display = Some(Display::new(Instant::now()));
        Some(Progress { _stop: stop })
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(mut display) = DISPLAY.lock().take() {
            display.clear();
        }
    }
}

/// Returns whether the progress is shown on a terminal.
pub(super) fn is_shown() -> bool {
    DISPLAY.lock().is_some()
}

/// Keeps the line off the screen during `action`, which prints or waits for the user.
pub(super) fn suspend<T>(action: impl FnOnce() -> T) -> T {
    update(|display| {
        display.suspensions += 1;
        display.clear();
    });
    let result = action();
    update(|display| {
        display.suspensions = display.suspensions.saturating_sub(1);
        display.printed_at = Instant::now();
    });
    result
}

/// A writer that [suspends](suspend) the line.
pub(super) struct Suspending<W>(pub(super) W);

impl<W: Write> Write for Suspending<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        suspend(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        suspend(|| self.0.flush())
    }
}

/// Returns the standard error, for messages.
pub(super) fn stderr() -> Suspending<io::Stderr> {
    Suspending(io::stderr())
}

/// A step whose size is known. It has a bar until it is dropped.
pub(super) struct Task(());

impl Task {
    pub(super) fn start(total_bytes: u64) -> Task {
        let task = TaskState {
            started_at: Instant::now(),
            done_bytes: 0,
            total_bytes,
        };
        update(|display| display.task = Some(task));
        Task(())
    }

    pub(super) fn advance(&self, bytes: u64) {
        update(|display| {
            if let Some(task) = &mut display.task {
                task.done_bytes += bytes;
            }
        });
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        update(|display| display.task = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_counts_or_a_bar_after_a_quiet_second_and_never_over_a_prompt() {
        let started_at = Instant::now();
        let after = |milliseconds| started_at + Duration::from_millis(milliseconds);
        let mut display = Display::new(started_at);
        let mut work = WorkDone::default();
        work.stored_versions = 12;
        work.stored_bytes = 26_000_000;

        assert_eq!(display.text(after(900), work), None);
        assert_eq!(
            display.text(after(2000), work).unwrap(),
            "Working for 2 s, 12 versions stored, 26 MB stored"
        );

        display.task = Some(TaskState {
            started_at,
            done_bytes: 26_000_000,
            total_bytes: 78_000_000,
        });
        assert_eq!(
            display.text(after(2000), work).unwrap(),
            "[##########--------------------] 26 MB of 78 MB, 4 s left"
        );

        display.suspensions = 1;
        assert_eq!(display.text(after(2000), work), None);
    }
}
