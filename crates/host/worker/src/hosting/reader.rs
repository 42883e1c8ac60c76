//! Decrypts and interprets the carry-space records that are addressed to the host.

use std::collections::HashMap;
use std::sync::Arc;

use engine::Judge;
use minca_hosting::attach::open_carry;
use minca_hosting::carry_space::{CarryEntry, CarrySpaceReader};
use minca_hosting::constants::{LINK_KEY_PREFIX, PASSES};
use minca_hosting::link::HostedLink;
use minca_hosting::pass::Pass;
use minca_hosting::subscription::Carry;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::note::Note;
use minca_record::requirement::required_for_account;
use minca_record::version::{VerifiedVersion, supersedes};
use rows::StoredVersion;

/// The readers that decrypt a carry space's records. There is one reader for each subscription that
/// has attached the carry space.
pub(super) type Readers = Arc<[CarrySpaceReader]>;

/// Builds a reader for each attachment of a carry space. An attachment holds an invite to the carry
/// space, and is skipped if that invite is no longer valid.
pub(super) fn build_readers(attached: &[Carry]) -> Readers {
    let readers = attached.iter().filter_map(|carry| open_carry(carry).ok());
    readers.map(|invited| invited.reader).collect()
}

/// A carry space's access state and decryption keys, which together interpret its records.
pub(super) struct OpenedCarrySpace {
    judge: Judge,
    readers: Readers,
}

/// What a record of a carry space asks the host to do.
pub(super) enum PassRecord {
    /// A request to host a space.
    Pass(Box<Pass>),
    /// An account has closed the carry space. The fields are that account and the timestamp of the
    /// closing version, in Unix seconds.
    Closed(Did, u64),
    /// The body cannot be decrypted or parsed, so the meaning is unknown. This is never treated as
    /// a deletion.
    Unreadable,
    /// The pass was deleted. The value is the timestamp of the deleting version, in Unix seconds.
    Deleted(u64),
    /// The record hosts nothing: the version does not stand, or is not in the collection of passes.
    Removed,
    /// The version lacks the authority of the account that attached the carry space. It can neither
    /// add nor remove a pass, so the account's own latest version decides ([`OwnVersions`]).
    Unauthorized,
    /// A record whose key is reserved for a hosted link. The value is the link to serve, or `None`
    /// if the record has no valid link.
    Link(Option<HostedLink>),
}

impl OpenedCarrySpace {
    pub(super) fn new(judge: Judge, readers: Readers) -> OpenedCarrySpace {
        OpenedCarrySpace { judge, readers }
    }

    /// Interprets a version of a record.
    pub(super) fn read(&mut self, stored: &StoredVersion) -> PassRecord {
        match self.judge.judge_stored(stored) {
            Some((version, stands)) => self.interpret(&version, stands),
            None => PassRecord::Unreadable,
        }
    }

    /// Interprets the versions that have the account's authority, and keeps the latest of each
    /// record in `own`.
    pub(super) fn read_own(&mut self, versions: &[StoredVersion], own: &mut OwnVersions) {
        for stored in versions {
            if let Some((verified, stands)) = self.judge.judge_stored(stored)
                && self.has_authority(&verified)
            {
                own.add(&verified, self.interpret(&verified, stands));
            }
        }
    }

    /// Whether the attached account wrote the version, either without a note or under a note that
    /// covers the account's own spaces (08 §10.1).
    ///
    /// Anyone with a view-only invite to an ordinary space can attach that space as its founder's
    /// carry space. The space's other members, and apps with notes of limited scope, can then write
    /// records that look like the founder's passes.
    fn has_authority(&self, verified: &VerifiedVersion) -> bool {
        let is_by_other = |reader: &CarrySpaceReader| reader.account() != verified.root;
        let covers_account = |note: Note| note.grants(&required_for_account());
        !self.readers.first().is_some_and(is_by_other)
            && verified
                .version
                .proof()
                .is_none_or(|proof| Note::check(proof, &verified.author).is_ok_and(covers_account))
    }

    fn interpret(&self, current: &VerifiedVersion, stands: bool) -> PassRecord {
        if !self.has_authority(current) {
            return if current.version.key().starts_with(LINK_KEY_PREFIX) {
                PassRecord::Link(None)
            } else {
                PassRecord::Unauthorized
            };
        }
        if current.version.key().starts_with(LINK_KEY_PREFIX) {
            let link = self
                .readers
                .iter()
                .find_map(|reader| reader.read_link(current));
            return PassRecord::Link(link.filter(|_| stands));
        }
        if !stands || current.version.collection() != PASSES {
            return PassRecord::Removed;
        }
        if current.version.deleted() {
            return PassRecord::Deleted(current.version.item().0);
        }
        for reader in self.readers.iter() {
            match reader.read(current) {
                Ok(CarryEntry::Pass(pass)) => return PassRecord::Pass(pass),
                Ok(CarryEntry::Closed) => {
                    return PassRecord::Closed(reader.account(), current.version.item().0);
                }
                Err(_) => {}
            }
        }
        PassRecord::Unreadable
    }
}

/// The latest version with the account's authority of each of some records.
#[derive(Default)]
pub(super) struct OwnVersions {
    by_key: HashMap<String, OwnVersion>,
}

struct OwnVersion {
    seq: u64,
    id: ContentId,
    record: PassRecord,
}

impl OwnVersions {
    /// Keeps a version unless an earlier call added one that supersedes it (02 §4.3).
    fn add(&mut self, verified: &VerifiedVersion, record: PassRecord) {
        let key = verified.version.key();
        let seq = verified.version.seq();
        let id = verified.version.id();
        let kept = self.by_key.get(key);
        if kept.is_none_or(|kept| supersedes(seq, id, kept.seq, kept.id)) {
            self.by_key
                .insert(key.to_owned(), OwnVersion { seq, id, record });
        }
    }

    /// Removes and returns the meaning of the record `key`. A record that the account never wrote
    /// hosts nothing. A superseded pass has usually lost its body, and is then
    /// [`PassRecord::Unreadable`].
    pub(super) fn take(&mut self, key: &str) -> PassRecord {
        let own = self.by_key.remove(key);
        own.map_or(PassRecord::Removed, |own| own.record)
    }
}
