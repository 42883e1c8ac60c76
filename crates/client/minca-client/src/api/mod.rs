//! [`Member`], the high-level API: one device of an account, with its spaces and hosts.
//!
//! | Task | Call |
//! | --- | --- |
//! | Create a space | [`Member::found`] |
//! | Read and write records | [`Member::replica`] |
//! | Use a host | [`Member::subscribe`], [`Member::unsubscribe`] |
//! | Sync, including key changes and the account's list of spaces | [`Member::sync`], [`Member::sync_all`] |
//! | Stay in sync, and read and write meanwhile | [`Member::watch`] |
//! | Download an attached file | [`Member::download_file`] |
//! | Invite | [`Member::invite`], [`Member::invite_link`], [`Member::close_invite`] |
//! | Join and leave | [`Member::join`], [`Member::leave`] |
//! | Restore a lost account | [`Member::recover`] |
//!
//! `examples/share_notes.rs` shows them together.

mod addresses;
mod carry;
mod download;
mod error;
mod exclusive_files;
mod host_notices;
mod invites;
mod joining;
mod leaving;
mod notice;
mod opening;
mod registry;
mod session;
mod subscription;
mod succession;
mod sync;
mod unsubscribe;
mod watch;

pub use error::{MemberError, Subscriber};
pub use exclusive_files::{ExclusiveFiles, is_guest_at};
pub use host_notices::{HostNotice, Warning};
pub use invites::{Closing, CreatedInvite, DEFAULT_LINK_LIFETIME};
pub use joining::resolve_invite;
pub use notice::Notice;
pub use session::{Disconnection, Session, SessionEvent};
pub use subscription::HostInfo;
#[doc(hidden)]
pub use succession::{Admission, Successor};
pub use sync::{SyncOutcome, SyncStats, nodes_to_dial};
pub use unsubscribe::{Addresses, Unsubscribe, Unsubscribed};
pub use watch::{PausedWatch, Watch, WatchEvent};

use std::collections::HashSet;
use std::time::{Duration, Instant};

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::url::NodeUrl;
use tokio::sync::watch::{Receiver, Sender};

use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::identity::randomness::SystemRandomness;
use crate::replica::Replica;
use crate::space::{Space, Visibility};
use watch::WatchedSpaces;

type Result<T, E = MemberError> = std::result::Result<T, E>;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// One device of an account. The [crate's documentation](crate#where-to-start) lists its calls by task.
///
/// Every call can be repeated after a failure or a crash. Drop a space's [`Replica`] before the next
/// call, since calls open their own.
#[derive(Debug)]
pub struct Member {
    folder: MemberFolder,
    timeout: Duration,
    notices: Vec<Notice>,
    /// The hosts' recent warnings, and when each became a notice.
    warnings: Vec<(HostNotice, Instant)>,
    uploaded: Sender<(u64, u64)>,
    /// Set if the caller manages the files of its spaces.
    unawaited_files: Option<HashSet<FileId>>,
    watched: WatchedSpaces,
}

impl Member {
    /// Creates a member on an open folder.
    pub fn new(folder: MemberFolder) -> Member {
        Member {
            folder,
            timeout: DEFAULT_TIMEOUT,
            notices: Vec::new(),
            warnings: Vec::new(),
            uploaded: Sender::default(),
            unawaited_files: None,
            watched: WatchedSpaces::default(),
        }
    }

    /// Sets how long syncing one space with one host may take, and how long a download may wait for a
    /// host. The default is 60 s.
    pub fn with_timeout(mut self, timeout: Duration) -> Member {
        self.timeout = timeout;
        self
    }

    /// Declares that the caller knows which files it needs. A sync then does not look for files that this
    /// device lacks, and does not wait for the host to store the `unawaited` ones. It still serves them.
    #[doc(hidden)]
    pub fn manage_files(&mut self, unawaited: HashSet<FileId>) {
        self.unawaited_files = Some(unawaited);
    }

    /// Returns the folder, which has the account.
    pub fn folder(&self) -> &MemberFolder {
        &self.folder
    }

    /// Returns the side effects and non-fatal failures of the calls so far.
    pub fn notices(&self) -> &[Notice] {
        &self.notices
    }

    /// Takes the [`notices`](Member::notices).
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns the sent and the total bytes of the files that a sync is uploading to one host.
    pub fn upload_progress(&self) -> Receiver<(u64, u64)> {
        self.uploaded.subscribe()
    }

    /// Founds a space with one role, `editor`, which can also edit and delete other members' records. The next
    /// sync uploads it to the account's hosts.
    ///
    /// # Errors
    /// [`MemberError::Space`] for a name over 100 code points, or [`MemberError::Folder`].
    pub fn found(&mut self, name: &str, visibility: Visibility) -> Result<ContentId> {
        let founder = self.folder.account().did().to_string();
        let now = UnixTime::now();
        let space = Space::found(name, visibility, &founder, now, &mut SystemRandomness)?;
        let entry = SpaceEntry::new(space, Vec::new());
        self.folder.add_space(&entry)?;
        Ok(entry.space.id())
    }

    /// Returns the spaces that the account has founded or joined. A sync adds those from its other
    /// devices.
    ///
    /// # Errors
    /// [`MemberError::Folder`] if the list cannot be read.
    pub fn spaces(&self) -> Result<Vec<Space>> {
        let entries = self.user_spaces()?;
        Ok(entries.into_iter().map(|entry| entry.space).collect())
    }

    /// Opens a space for reading and writing.
    ///
    /// # Errors
    /// [`MemberError::Folder`] if the space is unknown or cannot be read.
    pub fn replica(&mut self, space: ContentId) -> Result<Replica> {
        self.open(&self.folder.space(space)?)
    }

    fn open(&mut self, entry: &SpaceEntry) -> Result<Replica> {
        let mut replica = self.folder.replica(entry)?;
        self.replace_reused_key(&mut replica)?;
        Ok(replica)
    }

    /// Switches to a new device key if a copy of this device, such as a restored backup, has signed
    /// with the current one. The replica must not be connected.
    #[doc(hidden)]
    pub fn replace_reused_key(&mut self, replica: &mut Replica) -> Result<()> {
        if replica.needs_key_rotation() {
            self.replace_device_key(replica)?;
            self.notices.push(Notice::DeviceKeyReplaced);
        }
        Ok(())
    }

    /// Switches to a new device key, for example because the current one was revoked. The replica
    /// must not be connected.
    #[doc(hidden)]
    pub fn replace_device_key(&mut self, replica: &mut Replica) -> Result<()> {
        self.folder.rotate_device_key(&mut SystemRandomness)?;
        replica.set_device(self.folder.device());
        Ok(())
    }

    fn entry(&self, space: ContentId) -> Result<Option<SpaceEntry>> {
        match self.folder.space(space) {
            Err(FolderError::NoSpace(_)) => Ok(None),
            entry => Ok(Some(entry?)),
        }
    }

    /// Applies `change` to an entry and to the folder's copy, which another client may have changed.
    fn update_entry(&self, entry: &mut SpaceEntry, change: impl Fn(&mut SpaceEntry)) -> Result<()> {
        change(entry);
        Ok(self.folder.update_space(entry.space.id(), change)?)
    }

    /// Returns the entry of an account space, adding it to the folder if necessary.
    fn account_entry(&self, space: Space, purpose: Purpose) -> Result<SpaceEntry> {
        if let Some(mut entry) = self.entry(space.id())? {
            // The key is derived, so it does not depend on the folder's copy.
            entry.space = space;
            return Ok(entry);
        }
        let mut entry = SpaceEntry::new(space, Vec::new());
        entry.purpose = purpose;
        self.folder.add_space(&entry)?;
        Ok(entry)
    }

    /// Returns the spaces other than the account's own.
    fn user_spaces(&self) -> Result<Vec<SpaceEntry>> {
        let mut entries = self.folder.spaces()?;
        entries.retain(|entry| entry.purpose == Purpose::Records);
        Ok(entries)
    }

    fn user_space(&self, space: ContentId) -> Result<SpaceEntry> {
        let entry = self.folder.space(space)?;
        match entry.purpose {
            Purpose::Records => Ok(entry),
            Purpose::Registry | Purpose::Carry => Err(MemberError::AccountSpace),
        }
    }
}

/// Parses a node URL entered by the user.
///
/// # Errors
/// [`MemberError::InvalidNodeUrl`].
pub fn parse_node_url(text: &str) -> Result<NodeUrl> {
    NodeUrl::parse_user_input(text).map_err(|source| MemberError::InvalidNodeUrl {
        url: text.to_owned(),
        source,
    })
}
