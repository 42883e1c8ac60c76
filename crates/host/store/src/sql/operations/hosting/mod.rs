//! Hosting as a service: subscriptions, passes, quotas, billing, reminders and the relay mailbox.

pub(crate) mod attachments;
pub(crate) mod ceiling;
pub(crate) mod hosting_state;
pub(crate) mod ledger;
pub(crate) mod mailbox;
pub(crate) mod offline;
pub(crate) mod passes;
pub(crate) mod payers;
pub(crate) mod queued_mails;
pub(crate) mod quota;
pub(crate) mod recipients;
pub(crate) mod references;
pub(crate) mod reviews;
pub(crate) mod shared_space_limit;
pub(crate) mod subscription_row;
pub(crate) mod subscriptions;
pub(crate) mod wallet;
