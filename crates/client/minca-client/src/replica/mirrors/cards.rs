//! Sealed space cards, which let an account open a space in a mirror that has no registry.
//!
//! Segments contain neither the constitution nor the first key. A store writer therefore adds the
//! file `<space id>/<store writer id>/card`, which other readers ignore (05 §16.3). It names no
//! account, host or other space. Its key is derived from the account's seed, so there is no
//! passphrase to guess.

use minca_record::content_id::ContentId;
use zeroize::Zeroizing;

use crate::model::identity::Account;
use crate::model::space::Space;
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::registry::{LocalKey, parse_object};

const FILE: &str = "card";
const MAX_CARD_BYTES: u64 = 4 << 20;

/// The cards of one space in one mirror.
pub(crate) struct Cards {
    space: ContentId,
    writers: Directory,
}

impl Cards {
    pub(super) fn new(root: &Directory, space: ContentId) -> Cards {
        let writers = root.join(space);
        Cards { space, writers }
    }

    /// Returns one value for each space in the blob store `root`.
    pub(crate) fn of_all_spaces(root: &Directory) -> Result<Vec<Cards>, StorageError> {
        let names = root.subdirectories()?;
        let ids = names.iter().filter_map(|name| ContentId::parse(name).ok());
        Ok(ids.map(|id| Cards::new(root, id)).collect())
    }

    pub(crate) fn space(&self) -> ContentId {
        self.space
    }

    /// Returns whether any account has a card.
    pub(crate) fn exist(&self) -> bool {
        self.sealed().next().is_some()
    }

    /// Returns the space with the keys of all intact cards of `account`.
    pub(crate) fn open(&self, account: &Account) -> Option<Space> {
        let key = LocalKey::new(account);
        let spaces = self.sealed().filter_map(|sealed| {
            let card = parse_object(&key.open(&self.entry(), &sealed)?)?;
            Space::from_card(&card).ok()
        });
        spaces.reduce(|mut merged, other| {
            for key in other.space_keys() {
                merged.add_key(key.clone());
            }
            merged
        })
    }

    /// Writes the card of `writer`, unless the account's cards already have all keys of `space`.
    pub(super) fn save(
        &self,
        writer: &str,
        account: &Account,
        space: &Space,
    ) -> Result<(), StorageError> {
        if let Some(saved) = self.open(account)
            && space
                .key_ids()
                .iter()
                .all(|id| saved.key_by_id(id).is_some())
        {
            return Ok(());
        }
        let own = self.writers.join(writer);
        let card = Zeroizing::new(space.to_card().canonical());
        let sealed = LocalKey::new(account).seal(&self.entry(), &card);
        own.write(FILE, &sealed.map_err(StorageError::at(&own.path(FILE)))?)
    }

    fn sealed(&self) -> impl Iterator<Item = Vec<u8>> {
        let writers = self.writers.subdirectories().unwrap_or_default();
        writers
            .into_iter()
            .filter_map(|writer| self.writers.join(writer).read(FILE, MAX_CARD_BYTES).ok()?)
    }

    /// Returns the associated data, which binds a card to its space.
    fn entry(&self) -> String {
        format!("holdfast-card:{}", self.space)
    }
}
