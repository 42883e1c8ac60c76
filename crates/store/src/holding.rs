//! Whether a space is held, and what of it is taken in, by who asks for it (08 §11).
//!
//! Both kinds of store read whom a space is [`HeldFor`] in the transaction that changed that, and
//! write the [`Holding`] that follows into its row.

use engine::rows::{IngestMode, IngestPolicy};
use hosting::quota::QuotaLevel;
use hosting::references::MAX_CARRY_SPACE_BYTES;
use minca_record::content_id::ContentId;

use crate::{StoreError, codec};

/// `takes` of a row that takes in all versions.
const ALL: i16 = 0;
/// Those of `sys.*`: of a carry space held for nothing else.
const SYSTEM: i16 = 1;
/// Those of `sys.*`: it is frozen.
const FROZEN: i16 = 2;
/// All, and no new files: whoever has it carried takes all they may.
const ALL_BUT_FILES: i16 = 3;

/// What follows from a space's reasons, as its row has it.
#[derive(Clone, Debug, PartialEq, Eq, sqlx::FromRow)]
pub(crate) struct Holding {
    /// Whether it is held.
    pub(crate) carried: bool,
    /// Whether it is attached as a carry space, held or not.
    pub(crate) is_carry_space: bool,
    /// Which versions are taken in.
    pub(crate) takes: i16,
    /// Whether it is held since a restore, and nobody turned out yet to ask for it.
    pub(crate) is_unexplained: bool,
    /// When it may be deleted, or, where it is held for its `sys.*` alone, all else of it; in seconds
    /// since 1970. `None` while anybody asks for that, and where nobody said when.
    pub(crate) delete_at: Option<i64>,
}

/// For whom a space is held, or would be.
#[derive(Clone, Debug, PartialEq, Eq, sqlx::FromRow)]
pub(crate) struct HeldFor {
    /// The number of its row.
    pub(crate) space: i64,
    id: Vec<u8>,
    /// What followed when this was last worked out.
    #[sqlx(flatten)]
    pub(crate) before: Holding,
    /// The operator says so.
    pub(crate) by_operator: bool,
    /// The operator suspended it.
    pub(crate) is_suspended: bool,
    /// All that is stored of it is being deleted: it can be held again once that is done.
    pub(crate) is_being_deleted: bool,
    /// Whether it is attached as the carry space of an account that isn't suspended; `None` where it
    /// isn't attached.
    pub(crate) is_attached: Option<bool>,
    /// Whether there is a pass for it that doesn't wait for room.
    pub(crate) is_passed: bool,
    /// Which versions are taken in for such passes of accounts that aren't suspended: the most that the
    /// carry space of any has room for. `None` where there is no pass.
    pub(crate) takes_by_pass: Option<i16>,
    /// Until when it is kept for those who ask for it no more, in seconds since 1970.
    pub(crate) keep_until: Option<i64>,
}

impl HeldFor {
    /// What follows from them.
    pub(crate) fn holding(&self) -> Holding {
        let is_asked_for = self.is_attached.is_some() || self.is_passed;
        let is_unexplained = self.before.is_unexplained && !is_asked_for;
        let by_carry_space = || (self.is_attached == Some(true)).then_some(SYSTEM);
        let takes = match self.by_operator || is_unexplained {
            true => Some(ALL),
            false => self.takes_by_pass.or_else(by_carry_space),
        };
        // What the suspended asked for comes back with them.
        let is_kept = is_asked_for || is_unexplained || self.by_operator || self.is_suspended;
        let may_be_deleted = !is_kept && !self.is_being_deleted;
        let carried = takes.is_some() && !self.is_suspended && !self.is_being_deleted;
        // What the accounts of its passes asked for comes back with them too.
        let may_be_narrowed = carried && takes == Some(SYSTEM) && !self.is_passed;
        Holding {
            carried,
            is_carry_space: self.is_attached.is_some(),
            takes: takes.unwrap_or(ALL),
            is_unexplained,
            delete_at: self
                .keep_until
                .filter(|_| may_be_deleted || may_be_narrowed),
        }
    }
}

impl Holding {
    /// Whether those who serve the space, or the bucket's record of it, have to learn of what is
    /// another than in `before`.
    pub(crate) fn is_news_after(&self, before: &Holding) -> bool {
        let said = |it: &Holding| (it.carried, it.is_carry_space, it.takes);
        said(self) != said(before)
    }
}

/// The spaces whose owners must learn of their new state.
pub(crate) fn spaces_to_notify(
    changed: &[(&HeldFor, Holding)],
) -> Result<Vec<ContentId>, StoreError> {
    let changed = changed
        .iter()
        .filter(|(row, new)| new.is_news_after(&row.before));
    changed.map(|(row, _)| codec::id(&row.id)).collect()
}

/// How much a carry space's subscriptions take, as its row has it.
pub(crate) fn by_number(fullness: QuotaLevel) -> i16 {
    match fullness {
        QuotaLevel::Under => 0,
        QuotaLevel::Full => 1,
        QuotaLevel::FarOver => 2,
    }
}

/// What is taken in of a space that has `bytes` of versions.
pub(crate) fn terms(is_carry_space: bool, takes: i16, bytes: u64) -> IngestPolicy {
    let takes = match takes {
        SYSTEM => IngestMode::SystemOnly {
            max_bytes: MAX_CARRY_SPACE_BYTES,
            used_bytes: bytes,
        },
        FROZEN => IngestMode::Frozen,
        ALL_BUT_FILES => IngestMode::NoNewFiles,
        _ => IngestMode::All,
    };
    IngestPolicy {
        is_carry_space,
        mode: takes,
    }
}
