//! The settings of the binary that mounts these commands: its name in advice, and its default
//! space.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

static PROGRAM: OnceLock<&'static str> = OnceLock::new();
static DEFAULT_SPACE: OnceLock<String> = OnceLock::new();
static WORKING_STATE: OnceLock<PathBuf> = OnceLock::new();

/// The prefix of every command.
pub(super) const MEMBER: Advice = Advice("holdfast member");

/// Makes printed advice say `PROGRAM member`. Only the first call has an effect. Most errors say
/// `holdfast member`, and the caller adapts them.
pub fn set_program(program: &'static str) {
    PROGRAM.get_or_init(|| program);
}

/// Selects the space of the commands that need one and have no `--space`. Only the first call has
/// an effect.
pub fn set_default_space(id: String) {
    DEFAULT_SPACE.get_or_init(|| id);
}

pub(super) fn default_space() -> Option<&'static String> {
    DEFAULT_SPACE.get()
}

/// Names the state directory of the current working directory, whose own device key `access` then
/// shows. Only the first call has an effect.
pub fn set_working_state(path: PathBuf) {
    WORKING_STATE.get_or_init(|| path);
}

pub(super) fn working_state() -> Option<&'static Path> {
    WORKING_STATE.get().map(PathBuf::as_path)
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
