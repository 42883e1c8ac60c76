//! Restores an account from a directory in the standard blob store layout (05 §16.2), without a
//! host.

use std::collections::BTreeSet;
use std::path::Path;

use clock::UnixTime;
use minca_record::content_id::ContentId;

use super::client::Client;
use crate::account::Spaces;
use crate::folder::FolderError;
use crate::folder::entry::SpaceEntry;
use crate::model::identity::Account;
use crate::model::space::Space;
use crate::network::hosting::registry::has_carrier;
use crate::network::hosting::{account_spaces, memberships, retirements};
use crate::replica::Replica;
use crate::replica::mirrors::{Cards, Import, Problems, RestoreProblem, check_answers, unmarked};
use crate::reports::{ClientError, Result};
use crate::storage::directory::Directory;

/// A directory with data of one account: a mirror, a copy of a host's bucket, or a hub drive.
/// [`Client::restore`] reads it.
#[derive(Debug)]
pub struct Backup {
    root: Directory,
    account: Account,
    has_registry: bool,
    /// The spaces that the account's sealed cards open.
    opened: Vec<Space>,
    /// The other spaces in the directory.
    unopened: Vec<ContentId>,
}

impl Backup {
    /// Looks for `account` in `directory`, and writes nothing. Call this before you create a data
    /// folder, because a mistyped recovery code gives another account. The directory needs no
    /// marker file.
    ///
    /// # Errors
    /// [`ClientError::AccountNotInBackup`], or [`ClientError::Folder`] if the directory cannot be
    /// listed.
    pub fn open(directory: impl AsRef<Path>, account: &Account) -> Result<Backup> {
        let directory = directory.as_ref();
        check_answers(directory)?;
        let registry = account_spaces::registry(account)?.id();
        let mut backup = Backup {
            root: unmarked(directory),
            account: account.clone(),
            has_registry: false,
            opened: Vec::new(),
            unopened: Vec::new(),
        };
        for cards in Cards::of_all_spaces(&backup.root)? {
            backup.has_registry |= cards.space() == registry;
            match cards.open(account) {
                Some(space) => backup.opened.push(space),
                None => backup.unopened.push(cards.space()),
            }
        }
        if !backup.has_registry && backup.opened.is_empty() {
            return Err(ClientError::AccountNotInBackup(directory.to_owned()));
        }
        Ok(backup)
    }
}

/// The result of [`Client::restore`].
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "a restore can be incomplete"]
pub struct RestoreReport {
    /// The problems of the account registry. If there are any, `spaces` may omit some of the
    /// account's spaces.
    pub registry_problems: Vec<RestoreProblem>,
    /// The account's spaces, sorted by id.
    pub spaces: Vec<RestoredSpace>,
    /// The other spaces in the directory. They do not make the restore incomplete.
    pub skipped: Vec<(ContentId, SkipReason)>,
}

/// Why a restore has skipped a space in its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The account has left the space, or a successor has replaced it.
    Ended,
    /// Neither the registry nor an intact card has a key for the space. It may belong to another
    /// account.
    NoKey,
}

impl RestoreReport {
    /// Returns whether no problem was found. A backup that lacks only the newest writes looks
    /// complete.
    pub fn is_complete(&self) -> bool {
        self.registry_problems.is_empty()
            && self.spaces.iter().all(|space| space.problems.is_empty())
    }
}

/// What this device has of one space after a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoredSpace {
    /// The space.
    pub id: ContentId,
    /// The number of stored versions.
    pub versions: usize,
    /// The number of intact files.
    pub files: usize,
    /// Empty if the space is complete.
    pub problems: Vec<RestoreProblem>,
    /// What the device that wrote the backup lacked too, at its last verification, and any files
    /// without a record. The space still counts as complete.
    pub known_problems: Vec<RestoreProblem>,
}

impl Client {
    /// Copies the account's spaces, keys and files from `backup` to this device. This needs no
    /// network, and does not write to the backup. Versions are validated like those from a host.
    ///
    /// The call merges, so it can be repeated after a crash, or with another backup. It blocks the
    /// thread until everything is copied.
    ///
    /// ```no_run
    /// use minca_client::restore::Backup;
    /// use minca_client::{Account, Client, DataFolder};
    ///
    /// fn restore(code: &str, data: &DataFolder) -> Result<bool, Box<dyn std::error::Error>> {
    ///     let account = Account::from_recovery_code(code)?;
    ///     let backup = Backup::open("/media/usb/minca", &account)?;
    ///     let client = Client::new(data.create("Me", account, None)?);
    ///     Ok(client.restore(&backup)?.is_complete())
    /// }
    /// ```
    ///
    /// # Errors
    /// [`FolderError::WrongSecret`] if `backup` was opened for another account, or a local failure.
    /// **Missing and damaged data is not an error, and is listed in the report.**
    pub fn restore(&self, backup: &Backup) -> Result<RestoreReport> {
        if backup.account.did() != self.account().did() {
            return Err(FolderError::WrongSecret.into());
        }
        let spaces = &*self.parts().spaces;
        let mut report = RestoreReport::default();
        if backup.has_registry {
            report.registry_problems = spaces.open_registry()?.write(|registry| {
                let mut import = Import::new(&backup.root, registry);
                import.copy_versions()?;
                import.finish().map(|problems| problems.lost)
            })?;
        }
        let mut ids = BTreeSet::new();
        for entry in list_spaces(spaces, backup)? {
            ids.insert(entry.space.id());
            spaces.add_or_merge(entry)?;
        }
        // Otherwise the spaces would count as having no host until one answers.
        let addresses = &self.parts().addresses;
        for host in addresses.active_hosts()? {
            if let Ok(node) = addresses.endpoint(&host) {
                addresses.add_node_to_spaces(&node)?;
            }
        }
        for &id in &ids {
            let replica = spaces.open(&spaces.user_space(id)?)?;
            match replica.write(|replica| restore_space(backup, replica))? {
                Some(restored) => report.spaces.push(restored),
                None => {
                    spaces.folder().retire_space(id)?;
                    report.skipped.push((id, SkipReason::Ended));
                }
            }
        }
        report.skipped.extend(list_skipped(spaces, backup, &ids)?);
        self.refresh_spaces();
        Ok(report)
    }
}

/// Returns the spaces to restore, except those that the account has left or retired. A space may
/// occur twice.
fn list_spaces(spaces: &Spaces, backup: &Backup) -> Result<Vec<SpaceEntry>> {
    let opened = backup.opened.iter().cloned();
    let mut entries: Vec<SpaceEntry> = opened
        .map(|space| SpaceEntry::new(space, Vec::new()))
        .collect();
    // Upstream's apps derive this space, so the registry does not list it (03 §13.1).
    let contacts = account_spaces::derive(&backup.account, "minca/contacts", "", "Contacts")?;
    if backup.unopened.contains(&contacts.id()) {
        entries.push(SpaceEntry::new(contacts, Vec::new()));
    }
    spaces.read_registry(|registry| {
        let ended = ended_spaces(registry);
        entries.retain(|entry| !ended.contains(&entry.space.id()));
        if !backup.has_registry {
            return;
        }
        for mut listed in memberships::list(registry, UnixTime::now()) {
            // The newest key comes last.
            let mut keys = memberships::other_keys(registry, listed.space.id());
            keys.extend(listed.space.space_keys().cloned());
            listed.space = Space::with_keys(listed.space.constitution().clone(), keys);
            entries.push(listed);
        }
    })?;
    Ok(entries)
}

/// Returns the backup's spaces other than the `listed` ones, the registry and the carry spaces.
fn list_skipped(
    spaces: &Spaces,
    backup: &Backup,
    listed: &BTreeSet<ContentId>,
) -> Result<Vec<(ContentId, SkipReason)>> {
    let opened = backup.opened.iter().map(Space::id);
    let mut found: Vec<ContentId> = opened.chain(backup.unopened.iter().copied()).collect();
    found.retain(|id| !listed.contains(id));
    let ended = spaces.read_registry(|registry| {
        found.retain(|id| *id != registry.space().id() && !has_carrier(registry, id));
        ended_spaces(registry)
    })?;
    let with_reason = |id| {
        if ended.contains(&id) {
            (id, SkipReason::Ended)
        } else {
            (id, SkipReason::NoKey)
        }
    };
    Ok(found.into_iter().map(with_reason).collect())
}

/// Returns the spaces that the account has left or retired.
fn ended_spaces(registry: &Replica) -> BTreeSet<ContentId> {
    let mut ended = retirements::list(registry);
    ended.extend(memberships::departures(registry).iter().map(|(id, _)| *id));
    ended
}

/// Returns `None` for a space that a successor on the same drive has replaced.
fn restore_space(backup: &Backup, replica: &mut Replica) -> Result<Option<RestoredSpace>> {
    let id = replica.space().id();
    // A space that was already open learns the restored keys from the folder.
    replica.sync_mirrors()?;
    let mut import = Import::new(&backup.root, replica);
    import.copy_versions()?;
    let is_successor = |other: &Space| import.replica().is_succeeded_by(other.constitution());
    if backup.opened.iter().any(is_successor) {
        return Ok(None);
    }
    let files = import.copy_files()?;
    let Problems { lost, expected } = import.finish()?;
    let versions = replica.store().len();
    Ok(Some(RestoredSpace {
        id,
        versions,
        files,
        problems: lost,
        known_problems: expected,
    }))
}
