//! Helpers for the text that commands print.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use anyhow::{Context, Result};
use terminal::progress;

/// Standard output, for text that must not mix with the progress line.
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if progress::is_shown() && !io::stdout().is_terminal() {
            // The reader, such as a pager, may write to the terminal from now on.
            progress::stop();
        }
        progress::suspend(|| io::stdout().write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// Writes a command's result to standard output.
///
/// # Errors
/// Standard output is closed.
pub fn print(text: &str) -> Result<()> {
    Stdout
        .write_all(text.as_bytes())
        .context("cannot write to standard output")
}

/// Like [`print()`], with a trailing newline.
pub(super) fn print_line(line: impl Display) -> Result<()> {
    print(&format!("{line}\n"))
}

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that is closed.
pub fn eprint_line(line: impl Display) {
    let _ = writeln!(progress::stderr(), "{line}");
}

/// Joins an error and its causes with colons, skipping a cause that the message already ends with.
pub fn format_error(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
