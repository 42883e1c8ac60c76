//! Names the binary that mounted these commands in the advice that they print.

use std::fmt;
use std::sync::OnceLock;

static PROGRAM: OnceLock<&'static str> = OnceLock::new();

/// The prefix of every command.
pub(super) const MEMBER: Advice = Advice("holdfast member");

/// Makes printed advice say `PROGRAM member`. Only the first call has an effect. Most errors say
/// `holdfast member`, and the caller adapts them.
pub fn set_program(program: &'static str) {
    PROGRAM.get_or_init(|| program);
}

/// Text that mentions `holdfast member`.
pub(super) struct Advice<'a>(pub(super) &'a str);

impl fmt::Display for Advice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = PROGRAM.get().unwrap_or(&"holdfast");
        f.write_str(
            &self
                .0
                .replace("holdfast member", &format!("{program} member")),
        )
    }
}
