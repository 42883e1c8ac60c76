//! Email reminders (08 §20).
//!
//! - `enrollment` handles the request, the confirmation and unsubscribing.
//! - `delivery` is the leader's job, which sends the reminders.
//! - `mailer` writes the mails.

mod delivery;
mod enrollment;
mod mailer;

pub use delivery::Reminders;
pub(super) use delivery::spawn_delivery;
pub(super) use enrollment::{CONFIRM_PATH, STOP_PATH, request, serve_page};
pub use mailer::Mailer;
