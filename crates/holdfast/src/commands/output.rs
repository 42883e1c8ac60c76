//! Counts with a singular or plural noun, for command output.

use std::io::Write;

use anyhow::{Context, Result};

/// `1 space` or `2 spaces`. The noun must form its plural with `s`.
pub fn count(number: u64, noun: &str) -> String {
    let suffix = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{suffix}")
}

/// Writes a command's result to standard output.
pub fn print_output(text: &str) -> Result<()> {
    std::io::stdout()
        .write_all(text.as_bytes())
        .context("cannot write to standard output")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let counts = [0, 1, 2].map(|number| count(number, "space"));
        assert_eq!(counts, ["0 spaces", "1 space", "2 spaces"]);
    }
}
