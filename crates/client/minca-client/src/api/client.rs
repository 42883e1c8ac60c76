//! [`Client`], one device of an account.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use tokio::sync::watch::Receiver;

use super::founding::ConstitutionDraft;
use super::handle::SpaceHandle;
use crate::account::mirror_registry;
use crate::api::components::Components;
use crate::folder::entry::SpaceEntry;
use crate::folder::{DataFolder, FolderError, MemberFolder};
use crate::model::identity::Account;
use crate::model::identity::randomness::SystemRandomness;
use crate::model::space::{Space, Visibility};
use crate::reports::{Events, Notice, Result, SyncOutcome};
use crate::sync::driver::Selection;

const ACCOUNT_NAME: &str = "Me";

/// One device of an account. The [crate's documentation](crate#where-to-start) lists its calls by
/// task.
///
/// Clones share all state, and any task or thread may use and drop them. An `async` call needs a
/// Tokio runtime. Every call can be cancelled, and repeated after a failure or a crash.
///
/// Dropping the last clone and the last [`SpaceHandle`] closes the connections and unlocks the
/// directory. Unsent writes stay on disk for the next sync.
///
/// ```no_run
/// use minca_client::{Client, ClientError, Event};
///
/// async fn print_notes(client: Client) -> Result<(), ClientError> {
///     let mut events = client.events();
///     client.start_syncing()?;
///     while let Some(event) = events.next().await {
///         match event {
///             Event::Changed { space, .. } => println!("{:?}", client.space(space)?.records("app.note")?),
///             Event::Disconnected { error, .. } => eprintln!("Offline: {error}"),
///             Event::Notice(notice) => eprintln!("{notice}"),
///             _ => {}
///         }
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    parts: Arc<Components>,
}

impl Client {
    /// Opens the account in `directory`, or creates an account there if it has none. This needs no
    /// network.
    ///
    /// The data folder is `directory/data`, and this device's state is in `directory/state`. The
    /// directory may be backed up, restored and copied. [`DataFolder`] supports other layouts,
    /// several accounts and recovery.
    ///
    /// A new account is encrypted with `passphrase`, which every later call then needs. If
    /// `passphrase` is `None` or empty, **anyone who can read `directory` controls the account**.
    /// This call does not change an existing account's passphrase; [`MemberFolder::set_passphrase`]
    /// does.
    ///
    /// # Errors
    /// [`ClientError::Folder`](crate::ClientError::Folder) if the passphrase is missing or wrong,
    /// another client has opened the account, the folder has several accounts, `data` lacks the
    /// account of `state`, or reading or writing fails.
    pub fn open_or_create(directory: impl AsRef<Path>, passphrase: Option<&str>) -> Result<Client> {
        let directory = directory.as_ref();
        let passphrase = passphrase.filter(|passphrase| !passphrase.is_empty());
        let data = DataFolder::new(&directory.join("data"), &directory.join("state"))?;
        let folder = match data.select(None) {
            Ok(summary) => data.open(&summary, data.unlock(&summary, passphrase)?)?,
            Err(FolderError::NoAccount(_)) => {
                data.check_state_is_unused()?;
                let account = Account::new(&mut SystemRandomness).map_err(FolderError::from)?;
                data.create(ACCOUNT_NAME, account, passphrase)?
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Client::new(folder))
    }

    /// Creates a new account that exists only in memory, for an app's tests. **Nothing is saved.**
    ///
    /// All in-memory clients of a process sync through a simulated host, without a disk or a
    /// network. They need no subscription. Invites, links, files, background sync and events work
    /// as they do with a real host.
    ///
    /// The calls that subscribe to a real host or recover from one fail with
    /// [`FolderError::InMemory`]. So do the calls that set a passphrase, add a mirror or open an
    /// exclusive replica.
    ///
    /// # Errors
    /// The random number generator failed.
    pub fn in_memory() -> Result<Client> {
        Client::in_memory_for(Account::new(&mut SystemRandomness)?)
    }

    /// Like [`in_memory`](Client::in_memory), for a further device of `account`. Its first sync
    /// adds the spaces that the account's other in-memory clients have synced.
    ///
    /// The simulated host forgets all spaces when the process has no in-memory client left.
    ///
    /// # Errors
    /// The random number generator failed.
    pub fn in_memory_for(account: Account) -> Result<Client> {
        Ok(Client::new(MemberFolder::in_memory(account)?))
    }

    /// Creates a client for an account that [`DataFolder`] has created or opened.
    pub fn new(folder: MemberFolder) -> Client {
        let parts = Arc::new(Components::new(folder));
        Client { parts }
    }

    /// Returns the account, which has the user's DID and recovery code.
    pub fn account(&self) -> &Account {
        self.folder().account()
    }

    /// Returns the account's folder, which has its passphrase and mirrors.
    pub fn folder(&self) -> &MemberFolder {
        self.parts.spaces.folder()
    }

    /// Returns how long a sync or a download may make no progress before it fails.
    pub fn timeout(&self) -> Duration {
        self.parts.transfers.timeout()
    }

    /// Sets how long a sync or a download may make no progress before it fails. The default is 60
    /// s.
    pub fn set_timeout(&self, timeout: Duration) {
        self.parts.transfers.set_timeout(timeout);
    }

    /// Founds a space with one role, `editor`, which can also edit and delete other members'
    /// records. The next sync uploads it to the account's hosts.
    ///
    /// # Errors
    /// [`ClientError::Space`](crate::ClientError::Space) for a name over 100 code points, or a
    /// local failure.
    pub fn found(&self, name: &str, visibility: Visibility) -> Result<SpaceHandle> {
        let founder = self.account().did().to_string();
        let now = UnixTime::now();
        let space = Space::found(name, visibility, &founder, now, &mut SystemRandomness)?;
        self.add_founded(space)
    }

    /// Founds a space with any founders and roles. **This account is a member only if
    /// `constitution` names it.**
    ///
    /// The other accounts that it names are members at once, but lack the space and its key. Send
    /// each a view-only [link](crate::Members::invite_link) to [`join`](Client::join) with.
    ///
    /// # Errors
    /// [`ClientError::Space`](crate::ClientError::Space) if the constitution has no member or
    /// exceeds a limit, or a local failure.
    pub fn found_with(&self, constitution: &ConstitutionDraft) -> Result<SpaceHandle> {
        let fields = constitution.to_json();
        let visibility = constitution.visibility();
        let space = Space::found_with(fields, visibility, UnixTime::now(), &mut SystemRandomness)?;
        self.add_founded(space)
    }

    fn add_founded(&self, space: Space) -> Result<SpaceHandle> {
        let id = space.id();
        self.folder()
            .add_space(&SpaceEntry::new(space, Vec::new()))?;
        let handle = self.space(id)?;
        self.refresh_spaces();
        Ok(handle)
    }

    /// Tells the mirrors and the background sync about new spaces.
    pub(super) fn refresh_spaces(&self) {
        mirror_registry(&self.parts.spaces);
        self.parts.background.refresh();
    }

    /// Joins a space with an invite or a short link, and syncs that space.
    ///
    /// # Errors
    /// An invalid or expired invite or an unreachable mailbox, which change nothing, a sync error,
    /// or [`ClientError::NotJoined`](crate::ClientError::NotJoined). Unless the invite is closed, a
    /// later sync completes the join.
    pub async fn join(&self, invite: &str) -> Result<SpaceHandle> {
        let joined = Box::pin(self.parts.joining.join(invite)).await;
        self.parts.background.refresh();
        self.space(joined?)
    }

    /// Lists the spaces that the account has founded or joined, without opening them. A sync adds
    /// those from its other devices.
    ///
    /// # Errors
    /// [`ClientError::Folder`](crate::ClientError::Folder) if the list cannot be read.
    pub fn spaces(&self) -> Result<Vec<Space>> {
        let entries = self.parts.spaces.user_spaces()?;
        Ok(entries.into_iter().map(|entry| entry.space).collect())
    }

    /// Returns a handle to a space. The first handle loads the space, so keep one while the space
    /// is in use.
    ///
    /// # Errors
    /// [`ClientError::Folder`](crate::ClientError::Folder) if the space is unknown or cannot be
    /// read.
    pub fn space(&self, id: ContentId) -> Result<SpaceHandle> {
        SpaceHandle::open(id, Arc::clone(&self.parts))
    }

    /// Syncs every space once, as [`SpaceHandle::sync`] does. That includes the spaces that the
    /// account's other devices added.
    ///
    /// Up to eight spaces sync at once. Those that lose their connections or time out are then
    /// tried again, one at a time. The outcomes are in the order of [`spaces`](Client::spaces).
    ///
    /// # Errors
    /// [`ClientError::SyncFailed`](crate::ClientError::SyncFailed) if a space completed with none
    /// of its hosts, or a local failure. The call tries every space first. Lost access and the lack
    /// of a host appear only in the outcomes. If the account subscribes, every space has a host,
    /// even before its first upload.
    pub async fn sync(&self) -> Result<Vec<SyncOutcome>> {
        Box::pin(self.parts.syncer.sync_all()).await
    }

    /// Keeps all spaces in sync in the background, including those that are added later. This needs
    /// no network to succeed. All other calls keep working.
    ///
    /// Each space is connected to one host. After a failure the client reconnects with backoff, to
    /// the space's next host if there is one. The other hosts get new changes about every 20 s. The
    /// client also picks up other processes' writes to the data folder, and does a member's upkeep,
    /// such as key changes. It uploads attached files, and downloads them
    /// [on request](SpaceHandle::download_file).
    ///
    /// The client pulls from each other host every 3 to 5 minutes, and carries versions and files
    /// between the hosts. A device with a [mirror](MemberFolder::add_mirror) downloads every file.
    ///
    /// # Errors
    /// [`ClientError::Folder`](crate::ClientError::Folder) if the spaces cannot be listed, or
    /// [`ClientError::NoRuntime`](crate::ClientError::NoRuntime). The task runs on the runtime of
    /// the first call.
    pub fn start_syncing(&self) -> Result<()> {
        self.parts.background.start(Selection::All)
    }

    /// Like [`start_syncing`](Client::start_syncing), for these spaces only. It stops syncing the
    /// others.
    ///
    /// # Errors
    /// [`ClientError::Folder`](crate::ClientError::Folder) if one of the spaces is unknown, or the
    /// errors of `start_syncing`.
    pub fn start_syncing_only(&self, spaces: &[ContentId]) -> Result<()> {
        for space in spaces {
            self.parts.spaces.user_space(*space)?;
        }
        let selection = Selection::Only(spaces.iter().copied().collect());
        self.parts.background.start(selection)
    }

    /// Closes the background connections. Reading, writing and syncing once keep working.
    pub fn stop_syncing(&self) {
        self.parts.background.stop();
    }

    /// Replaces the background connections at once, without backoff. Call this after a suspend, or
    /// when the network has changed. Without it, the client reconnects within 20 s after a
    /// suspend or the loss of its address, and replaces any other dead connection within a minute.
    pub fn reconnect(&self) {
        self.parts.background.reconnect();
    }

    /// Returns a new stream of the events from now on.
    pub fn events(&self) -> Events {
        self.parts.spaces.subscribers().subscribe()
    }

    /// Takes the messages for the user that arose while no [`Events`] stream existed. At most 256
    /// are kept.
    pub fn take_notices(&self) -> Vec<Notice> {
        self.parts.spaces.subscribers().take_notices()
    }

    /// Returns whether [`take_notices`](Client::take_notices) would return a
    /// [failure](crate::NoticeKind::Failure).
    pub fn has_failure_notice(&self) -> bool {
        self.parts.spaces.subscribers().has_unread_failure()
    }

    /// Returns the sent and the total bytes of the files that single syncs are uploading. The
    /// uploads of spaces that sync at the same time are summed.
    pub fn upload_progress(&self) -> Receiver<(u64, u64)> {
        self.parts.transfers.watch_uploads()
    }

    pub(crate) fn parts(&self) -> &Components {
        &self.parts
    }
}
