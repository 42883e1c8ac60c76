//! Composes, limits and sends mail (08 §20). The leader's job `reminders` decides which reminders
//! are due.

mod limits;
mod mailer;
mod queue;
mod requested;

pub(crate) use self::limits::{MAILS_PER_MAILBOX_AND_CLIENT, TIMEOUT};
pub use mailer::Mailer;
pub(crate) use mailer::{Origin, ReminderContent, kind};
pub use queue::MailQueue;
pub(crate) use requested::MailRequest;
