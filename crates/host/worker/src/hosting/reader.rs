//! Decrypts and interprets the carry-space records that are addressed to the host.

use std::sync::Arc;

use engine::Judge;
use minca_hosting::attach::open_carry;
use minca_hosting::carry_space::{CarryEntry, CarrySpaceReader};
use minca_hosting::constants::{LINK_KEY_PREFIX, PASSES};
use minca_hosting::link::HostedLink;
use minca_hosting::pass::Pass;
use minca_hosting::subscription::Carry;
use minca_record::did::Did;
use minca_record::note::Note;
use minca_record::version::{VerifiedVersion, check_scope_in_own_space};
use rows::StoredVersion;

/// The readers that decrypt a carry space's records. There is one reader for each subscription that has
/// attached the carry space.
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
    /// The body cannot be decrypted or parsed, so the meaning is unknown. This is never treated as a
    /// deletion.
    Unreadable,
    /// The pass was deleted. The value is the timestamp of the deleting version, in Unix seconds.
    Deleted(u64),
    /// The record hosts nothing: its current version does not stand, was written by an account other than
    /// the one that attached the carry space, or is not in the collection of passes.
    Removed,
    /// A record whose key is reserved for a hosted link. The value is the link to serve, or `None` if the
    /// record has no valid link.
    Link(Option<HostedLink>),
}

impl OpenedCarrySpace {
    pub(super) fn new(judge: Judge, readers: Readers) -> OpenedCarrySpace {
        OpenedCarrySpace { judge, readers }
    }

    /// Interprets the current version of a record.
    pub(super) fn read(&mut self, current: &StoredVersion) -> PassRecord {
        let Some((current, stands)) = self.judge.judge_stored(current) else {
            return PassRecord::Unreadable;
        };
        // Anyone with a view-only invite to a shared space can attach that space as its founder's carry
        // space. The space's other members could then write records that look like the founder's passes. A
        // record by another account must therefore not count as a pass, not even as an unreadable one.
        let is_by_other = |reader: &CarrySpaceReader| reader.account() != current.root;
        if self.readers.first().is_some_and(is_by_other)
            && !current.version.key().starts_with(LINK_KEY_PREFIX)
        {
            return PassRecord::Removed;
        }
        // If the carry space is also an ordinary space, apps can write to it under notes of limited
        // scope. Such a version must not count as a pass or a hosted link, so require the account's own
        // authority.
        if !is_written_for_account(&current) {
            return if current.version.key().starts_with(LINK_KEY_PREFIX) {
                PassRecord::Link(None)
            } else {
                PassRecord::Unreadable
            };
        }
        if current.version.key().starts_with(LINK_KEY_PREFIX) {
            let link = self
                .readers
                .iter()
                .find_map(|reader| reader.read_link(&current));
            return PassRecord::Link(link.filter(|_| stands));
        }
        if !stands || current.version.collection() != PASSES {
            return PassRecord::Removed;
        }
        if current.version.deleted() {
            return PassRecord::Deleted(current.version.item().0);
        }
        for reader in self.readers.iter() {
            match reader.read(&current) {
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

/// Whether the version was written with the account's own authority: it has no note, or its note
/// covers the account's own spaces (08 §10.1).
fn is_written_for_account(
    VerifiedVersion {
        version, author, ..
    }: &VerifiedVersion,
) -> bool {
    let covers = |note| check_scope_in_own_space(version, &note).is_ok();
    version
        .proof()
        .is_none_or(|proof| Note::check(proof, author).is_ok_and(covers))
}
