//! The options of a sync.

use std::time::Duration;

use minca_client::HostInfo;

/// The options of an exchange with the hosts.
#[derive(Clone)]
pub(crate) struct SyncOptions {
    /// A host to subscribe to first.
    pub(crate) host: Option<HostInfo>,
    /// How long to wait for a host that makes no progress.
    pub(crate) timeout: Duration,
    /// Whether to record the deletion of most files, or of files that a changed mount point hides.
    pub(crate) confirm_deletions: bool,
    /// The hosts that get new copies of the current files that they lack. A host that this sync adds gets
    /// them even with [`Repair::NoHost`].
    pub(crate) repair: Repair,
}

impl Default for SyncOptions {
    fn default() -> SyncOptions {
        SyncOptions {
            host: None,
            timeout: Duration::from_secs(60),
            confirm_deletions: false,
            repair: Repair::NoHost,
        }
    }
}

/// The hosts to repair during a sync. To repair a host is to upload the current file contents that it
/// lacks, as new copies if necessary.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Repair {
    #[default]
    NoHost,
    /// A host that the user has just added, by its node URL.
    Host(String),
    AllHosts,
}
