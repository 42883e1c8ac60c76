//! The question before a command deletes something.

use std::io::{self, Write};

/// Asks on standard error, and returns whether the next line of standard input is `yes`.
///
/// # Errors
/// Standard input cannot be read.
pub fn confirm() -> io::Result<bool> {
    // A closed standard error must not fail the command.
    let _ = writeln!(io::stderr(), "Type `yes` to continue:");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}
