//! Makes untrusted text safe to print, also as part of a shell command, asks for confirmation, and
//! shows progress.

mod escape;
pub mod progress;
mod prompt;

pub use escape::{escape_control, escape_control_except, shell_word};
pub use prompt::confirm;
