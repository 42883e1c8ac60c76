//! What reads the records of a carry space that are for the host.

use std::sync::Arc;

use engine::Judge;
use engine::rows::{OpenedSpace, StoredVersion};
use hosting::attach::open_carry;
use hosting::carry_space::{CarrySpace, Entry};
use hosting::names::PASSES;
use hosting::pass::Pass;
use hosting::subscription::Carry;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::space::read_constitution;

/// Keys to a carry space's records: one for each subscription that has it attached.
pub(super) type Readers = Arc<[CarrySpace]>;

/// Makes the readers of a carry space that is attached so. One whose invite isn't good by the rules
/// of now has its passes read by nobody.
pub(super) fn readers(attached: &[Carry]) -> Readers {
    let readers = attached.iter().filter_map(|carry| open_carry(carry).ok());
    readers.map(|invited| invited.reader).collect()
}

/// A carry space at one moment.
pub(super) struct OpenedCarrySpace {
    judge: Judge,
    readers: Readers,
}

/// What a record of a carry space asks for.
pub(super) enum PassRecord {
    /// That a space be held.
    Pass(Box<Pass>),
    /// That nothing be held for it any more, by this account.
    Closed(Did),
    /// Unknown: the body cannot be opened or parsed. This is never evidence of deletion.
    Unreadable,
    /// Nothing: the pass was deleted or withdrawn.
    Removed,
}

impl OpenedCarrySpace {
    /// Replays its history. `None` where what is stored of it can't be read.
    pub(super) fn open(
        space: ContentId,
        opened: &OpenedSpace,
        readers: Readers,
    ) -> Option<OpenedCarrySpace> {
        let constitution = read_constitution(space, &opened.constitution)?;
        let judge = Judge::open(constitution, &opened.access).ok()?;
        Some(OpenedCarrySpace { judge, readers })
    }

    /// Reads a record by its current version. One that was withdrawn says nothing.
    pub(super) fn read(&mut self, current: &StoredVersion) -> PassRecord {
        let Some((current, stands)) = self.judge.judge_stored(current) else {
            return PassRecord::Unreadable;
        };
        if !stands || current.version.deleted() || current.version.collection() != PASSES {
            return PassRecord::Removed;
        }
        for reader in self.readers.iter() {
            match reader.read(&current) {
                Ok(Entry::Pass(pass)) => return PassRecord::Pass(pass),
                Ok(Entry::Closed) => return PassRecord::Closed(reader.account()),
                Err(_) => {}
            }
        }
        PassRecord::Unreadable
    }
}
