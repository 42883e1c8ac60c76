//! What the repository has to tell the user while it works. It prints nothing itself.

use std::fmt::Display;
use std::sync::Arc;

use crate::disks::Disks;

/// Receives the repository's notices.
pub(crate) trait Listener: Send + Sync {
    /// Takes one or more lines for the user.
    fn notify(&self, message: &str);

    /// Describes an error with its causes and its remedy.
    fn explain(&self, error: anyhow::Error) -> String;

    /// Adds the remedy to a message, if that is about a full disk.
    fn add_disk_advice(&self, message: String) -> String;

    /// Learns where the working directory and its account are, which remedies mention.
    /// `member_flags` select that account in a `hub member` command.
    fn locate(&self, disks: Disks, member_flags: String);
}

/// A shared [`Listener`].
#[derive(Clone)]
pub(crate) struct Notices(Arc<dyn Listener>);

impl Notices {
    pub(crate) fn new(listener: impl Listener + 'static) -> Notices {
        Notices(Arc::new(listener))
    }

    pub(crate) fn warn(&self, message: impl Display) {
        self.notify(&format!("warning: {message}"));
    }

    /// Warns of an error, with its causes and its remedy.
    pub(crate) fn warn_of(&self, error: anyhow::Error) {
        self.warn(self.explain(error));
    }
}

impl std::ops::Deref for Notices {
    type Target = dyn Listener;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}
