//! Writes the mails, from the templates in `templates/mail/`.

use askama::Template;
use chrono::DateTime;
use minca_hosting::document::BucketSecret;
use minca_hosting::reminder::{CONFIRMATION_TTL_SECONDS, Reminder};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use tokio::sync::Semaphore;

use super::enrollment::{CONFIRM_PATH, STOP_PATH};
use crate::hosting::{Settings, SubscriptionService};
use crate::smtp::{Email, SmtpClient, SmtpError};
use bucket::Recipient;

/// The values of the `kind` label.
pub(in crate::hosting) const MAIL_KINDS: &[&str] =
    &["confirmation", "warning", "ran_out", "over_quota", "lapsed"];

/// The values of the `outcome` label.
pub(in crate::hosting) const MAIL_OUTCOMES: &[&str] = &["sent", "rejected", "failed"];

/// Enough of a space's id to tell one person's spaces apart.
const SPACE_PREFIX_CHARACTERS: usize = 8;

/// The SMTP connections that one process opens for confirmation mails at a time.
const MAX_CONFIRMATION_SESSIONS: usize = 8;

/// An SMTP server, and the host's name and address as mails show them.
pub struct Mailer {
    pub(super) smtp: SmtpClient,
    pub(super) confirmation_sessions: Semaphore,
    host_name: String,
    host_url: String,
}

/// The values that every template uses.
struct Common<'a> {
    host_name: &'a str,
    host_url: &'a str,
    /// The start of the space's id, or `None` for an account.
    space: Option<String>,
    unsubscribe_url: String,
}

#[derive(Template)]
#[template(path = "mail/confirmation.txt")]
struct ConfirmationBody<'a> {
    common: &'a Common<'a>,
    confirm_url: String,
    valid_hours: u64,
}

#[derive(Template)]
#[template(path = "mail/reminder.txt")]
struct ReminderBody<'a> {
    common: &'a Common<'a>,
    reminder: Reminder,
}

impl Mailer {
    /// `settings` must have a `url`, which the links in mails start with.
    pub fn new(smtp: SmtpClient, settings: &Settings) -> Mailer {
        Mailer {
            smtp,
            confirmation_sessions: Semaphore::new(MAX_CONFIRMATION_SESSIONS),
            host_name: settings.name.clone(),
            host_url: settings.url.clone(),
        }
    }

    /// The mail with the confirmation link for `token`.
    pub(super) fn confirmation(
        &self,
        recipient: &Recipient,
        token: &str,
        secret: &BucketSecret,
    ) -> askama::Result<Email> {
        let common = self.common(recipient, secret);
        let body = ConfirmationBody {
            common: &common,
            confirm_url: format!("{}{CONFIRM_PATH}?t={token}", self.host_url),
            valid_hours: CONFIRMATION_TTL_SECONDS / 3_600,
        };
        Ok(Email {
            to: recipient.address.clone(),
            id: message_id(token, secret),
            subject: format!("Confirm your reminders from {}", self.host_name),
            body: body.render()?,
            unsubscribe_url: common.unsubscribe_url,
        })
    }

    /// A reminder. Its `Message-ID` is the same for every attempt, because the recipient's revision
    /// changes only once the mail is recorded.
    pub(super) fn reminder(
        &self,
        id: &ContentId,
        recipient: &Recipient,
        reminder: Reminder,
        secret: &BucketSecret,
    ) -> askama::Result<Email> {
        let (common, host) = (self.common(recipient, secret), &self.host_name);
        let subject = match &reminder {
            Reminder::Warning { runs_out_at, .. } => {
                format!("Your paid time at {host} runs out on {}", date(runs_out_at))
            }
            Reminder::Grace { lapses_at } => {
                format!("Your hosting at {host} ends on {}", date(lapses_at))
            }
            Reminder::FreePlan { .. } => format!("You are back on the free plan at {host}"),
            Reminder::OverQuota { .. } => format!("You are over the free storage limit at {host}"),
            Reminder::Lapsed { .. } => format!("Your hosting at {host} has ended"),
        };
        let name = format!("{id} {} {}", recipient.revision, kind(&reminder));
        let body = ReminderBody {
            common: &common,
            reminder,
        };
        Ok(Email {
            to: recipient.address.clone(),
            id: message_id(&name, secret),
            subject,
            body: body.render()?,
            unsubscribe_url: common.unsubscribe_url,
        })
    }

    fn common(&self, recipient: &Recipient, secret: &BucketSecret) -> Common<'_> {
        let token = recipient.unsubscribe_token(secret);
        Common {
            host_name: &self.host_name,
            host_url: &self.host_url,
            space: match recipient.subscription {
                SubscriptionId::Account(_) => None,
                SubscriptionId::Space(space) => Some(
                    space
                        .to_string()
                        .chars()
                        .take(SPACE_PREFIX_CHARACTERS)
                        .collect(),
                ),
            },
            unsubscribe_url: format!("{}{STOP_PATH}?t={token}", self.host_url),
        }
    }
}

impl Common<'_> {
    /// The service that ends without payment. Members' accounts may still host a space afterwards.
    fn service(&self) -> &'static str {
        match self.space {
            Some(_) => "the space's own subscription",
            None => "hosting",
        }
    }

    /// The hosted data, as the object of a sentence.
    fn hosted(&self) -> String {
        match &self.space {
            Some(prefix) => format!("a shared space (its ID starts with {prefix})"),
            None => "your spaces".to_owned(),
        }
    }
}

impl SubscriptionService {
    /// Counts one attempt to send a mail.
    pub(super) fn count_mail(&self, kind: &str, result: &Result<(), SmtpError>) {
        let outcome = match result {
            Ok(()) => "sent",
            Err(SmtpError::RecipientRejected) => "rejected",
            Err(_) => "failed",
        };
        if let Some(metrics) = &self.metrics {
            metrics.record_mail(kind, outcome);
        }
    }
}

/// One of [`MAIL_KINDS`].
pub(super) fn kind(reminder: &Reminder) -> &'static str {
    match reminder {
        Reminder::Warning { .. } => "warning",
        Reminder::Grace { .. } | Reminder::FreePlan { .. } => "ran_out",
        Reminder::OverQuota { .. } => "over_quota",
        Reminder::Lapsed { .. } => "lapsed",
    }
}

fn message_id(name: &str, secret: &BucketSecret) -> String {
    minca_record::hex::encode(&secret.keyed_hash(&format!("message {name}"))[..16])
}

/// The day in UTC, such as `5 March 2027`.
fn date(seconds: &u64) -> String {
    let time = i64::try_from(*seconds).ok();
    let time = time.and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    time.map_or_else(
        || "a later date".to_owned(),
        |time| time.format("%-d %B %Y").to_string(),
    )
}
