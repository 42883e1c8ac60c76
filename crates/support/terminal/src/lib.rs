//! Makes untrusted text safe to print, also as part of a shell command, and asks for confirmation.

mod escape;
mod prompt;

pub use escape::{escape_control, escape_control_except, shell_word};
pub use prompt::confirm;
