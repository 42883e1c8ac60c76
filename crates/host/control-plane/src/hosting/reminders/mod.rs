//! Email reminders (08 §20).
//!
//! - `enrollment` handles the request, the confirmation and unsubscribing.
//! - `links` mails the links to a subscriber's pages.
//! - `requested` limits the mails of those two.
//! - `delivery` is the leader's job, which sends the reminders.
//! - `mailer` writes the mails.

mod delivery;
mod enrollment;
mod links;
mod mailer;
mod requested;

pub use delivery::Reminders;
pub(super) use delivery::spawn_delivery;
pub(super) use enrollment::{CONFIRM_PATH, STOP_PATH, request, serve_page};
pub(super) use links::request_links;
pub use mailer::Mailer;
pub(super) use requested::MAILS_PER_MAILBOX_AND_CLIENT;
