//! The core of Negentropy, shared by both roles: computes the reply to one message (05 §3.4).
//!
//! The computation is resumable. It processes the message range by range, with a [`Cursor`] between
//! ranges. If a range needs items that are not loaded, it looks ahead to batch the loads for later
//! ranges, then rewinds the cursor.

use std::ops::Range;

use super::{
    Bound, FrameLimit, ItemSet, NotLoaded,
    id_list::IdListComparison,
    message::{self, Mark, RangePayload, Reader, WireRange, Writer},
    set::MissingRanges,
    split::split,
};

/// Lookahead stops after collecting this many missing ranges, which bounds how many items must be
/// in memory together. The last message range examined may overshoot the limit.
const MAX_LOAD_BATCH: usize = 64;

/// Number of local items compared with an id list between pauses.
const WINDOW: usize = 4096;

/// The differences found by an initiator, oldest first. The same id may be reported in several
/// rounds (05 §3.4).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IdDiff {
    /// Ids that we have and the peer lacks.
    pub have: Vec<[u8; 32]>,
    /// Ids that the peer has and we lack.
    pub need: Vec<[u8; 32]>,
}

/// The side of a session. The roles differ only in how they handle an id list: the initiator
/// compares it with its own items, and the responder replies with its own ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Initiator,
    Responder,
}

/// The result of [`Reconciler::run`].
pub(super) enum Progress {
    NeedsItems(Vec<Range<usize>>),
    /// The initiator has found a large batch of ids. The caller should drain it and resume.
    Pause,
    Done,
}

/// The reason that processing of a range was interrupted.
enum Halt {
    Missing(Vec<Range<usize>>),
    Pause,
}

impl From<NotLoaded> for Halt {
    fn from(not_loaded: NotLoaded) -> Self {
        Self::Missing(not_loaded.ranges)
    }
}

/// A position between two ranges of the incoming message.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    reader: Reader,
    /// The upper bound of the previous range.
    bound: Bound,
    /// The highest bound seen so far.
    max_bound: Bound,
    /// The item index of `max_bound`. `None` only during lookahead, if the items needed to compute
    /// it are not loaded.
    index: Option<usize>,
    /// Whether a skip range must be written before any other output.
    skip_pending: bool,
    /// The last bound written, and its item index.
    written: (Bound, usize),
}

impl Cursor {
    fn new() -> Self {
        Self {
            reader: Reader::new(),
            bound: Bound::START,
            max_bound: Bound::START,
            index: Some(0),
            skip_pending: false,
            written: (Bound::START, 0),
        }
    }
}

/// Resumable computation of the reply to one message.
#[derive(Debug)]
pub(super) struct Reconciler {
    /// The incoming message, already validated.
    message: Vec<u8>,
    limit: FrameLimit,
    out: Writer,
    cursor: Cursor,
    role: Role,
    /// Differences found so far. Always empty in a responder.
    diff: IdDiff,
    /// The initiator's interrupted id list comparison, if any.
    comparison: Option<IdListComparison>,
    /// The set generation for which the stored indices are valid.
    generation: Option<u64>,
    /// Ranges requested since the cursor last moved. Each new request repeats them, so the caller
    /// only needs to keep the latest request loaded.
    requested: Vec<Range<usize>>,
    is_finished: bool,
}

impl Reconciler {
    pub(super) fn new(message: Vec<u8>, limit: FrameLimit, role: Role) -> Self {
        Self {
            message,
            limit,
            out: Writer::new(),
            cursor: Cursor::new(),
            role,
            diff: IdDiff::default(),
            comparison: None,
            generation: None,
            requested: Vec::new(),
            is_finished: false,
        }
    }

    /// Approximate memory use in bytes: the message, a parsed id list of up to the same size, and
    /// the output.
    pub(super) fn memory_usage(&self) -> usize {
        2 * self.message.len() + self.out.len()
    }

    /// Makes as much progress as the loaded items allow.
    pub(super) fn run(&mut self, set: &impl ItemSet) -> Progress {
        if let Err(not_loaded) = self.refresh_indices(set) {
            return Progress::NeedsItems(not_loaded.ranges);
        }
        let message = std::mem::take(&mut self.message);
        let progress = self.process_ranges(set, &message);
        self.message = message;
        progress
    }

    pub(super) fn take_diff(&mut self) -> IdDiff {
        std::mem::take(&mut self.diff)
    }

    /// Takes the reply. Call this once, after [`Progress::Done`].
    pub(super) fn take_output(&mut self) -> Vec<u8> {
        std::mem::replace(&mut self.out, Writer::new()).into_bytes()
    }

    /// Recomputes the stored indices from their bounds if the set has changed.
    ///
    /// Output for earlier ranges is kept. A reply may be out of date on arrival anyway, and
    /// restarting would never finish if the set changes faster than it can be loaded.
    fn refresh_indices(&mut self, set: &impl ItemSet) -> Result<(), NotLoaded> {
        let current = set.generation();
        if self.generation.is_some_and(|previous| previous != current) {
            let mut missing = MissingRanges::default();
            let index = missing.record(set.lower_bound(&self.cursor.max_bound));
            let written = missing.record(set.lower_bound(&self.cursor.written.0));
            let remaining = self
                .comparison
                .as_ref()
                .map(IdListComparison::remaining_bounds);
            let remaining = remaining.map(|(from, to)| {
                let from = missing.record(set.lower_bound(&from));
                let to = missing.record(set.lower_bound(&to));
                from.zip(to)
            });
            missing.into_result()?;
            self.cursor.index = index;
            self.cursor.written.1 = written.unwrap_or_default();
            if let Some((comparison, (from, to))) =
                self.comparison.as_mut().zip(remaining.flatten())
            {
                comparison.set_remaining(from..to.max(from));
            }
            self.requested.clear();
        }
        self.generation = Some(current);
        Ok(())
    }

    fn process_ranges(&mut self, set: &impl ItemSet, message: &[u8]) -> Progress {
        let mut missing = MissingRanges::default();
        let mut rewind_to: Option<(Cursor, Mark)> = None;
        while !self.is_finished {
            let before = (self.cursor, self.out.mark());
            let looking_ahead = rewind_to.is_some();
            match self.process_range(set, message, looking_ahead) {
                Ok(()) if looking_ahead => {}
                Ok(()) => self.requested.clear(),
                Err(Halt::Pause) => return Progress::Pause,
                Err(Halt::Missing(ranges)) => {
                    missing.add(ranges);
                    if self.comparison.is_some() {
                        break;
                    }
                    rewind_to.get_or_insert(before);
                    self.out.rewind(before.1);
                    if missing.count() >= MAX_LOAD_BATCH {
                        break;
                    }
                }
            }
        }
        if let Some((cursor, mark)) = rewind_to {
            self.cursor = cursor;
            self.out.rewind(mark);
            self.is_finished = false;
        }
        if missing.is_empty() {
            return Progress::Done;
        }
        missing.add(std::mem::take(&mut self.requested));
        self.requested = missing.into_ranges();
        Progress::NeedsItems(self.requested.clone())
    }

    /// Processes the next range. The cursor advances even if this fails.
    fn process_range(
        &mut self,
        set: &impl ItemSet,
        message: &[u8],
        looking_ahead: bool,
    ) -> Result<(), Halt> {
        if let Some(comparison) = self.comparison.take() {
            return self.compare(set, comparison);
        }
        // The message was validated, so this fails only at the end of the message.
        let Ok(Some(range)) = self.cursor.reader.next(message) else {
            self.is_finished = true;
            return Ok(());
        };
        let lower = self.cursor.index;
        self.cursor.index = None;
        let bound = std::mem::replace(&mut self.cursor.bound, range.bound);
        let max_bound = self.cursor.max_bound;
        self.cursor.max_bound = max_bound.max(range.bound);
        let upper = set.lower_bound(&range.bound)?;
        // During lookahead, the start index may be unknown. Record the end index and move on.
        let Some(lower) = lower else {
            self.cursor.index = Some(upper);
            return Ok(());
        };
        // A bound below the previous one describes an empty range.
        let upper = upper.max(lower);
        self.cursor.index = Some(upper);
        self.reply_to_range(set, &range, (bound, max_bound), lower..upper, looking_ahead)
    }

    /// Writes the reply to one range, whose local items are `local`. On the wire the range starts
    /// at `from`, but its items start at `max_bound`, which may be higher.
    fn reply_to_range(
        &mut self,
        set: &impl ItemSet,
        range: &WireRange<'_>,
        (from, max_bound): (Bound, Bound),
        local: Range<usize>,
        looking_ahead: bool,
    ) -> Result<(), Halt> {
        let mut mark = self.out.mark();
        let upper = local.end;
        match range.payload {
            RangePayload::Skip => self.cursor.skip_pending = true,
            RangePayload::Fingerprint(theirs) => {
                if set.sum(local.clone())?.fingerprint() == theirs {
                    self.cursor.skip_pending = true;
                } else {
                    self.flush_skip(&from);
                    split(&mut self.out, set, local, &range.bound)?;
                }
            }
            RangePayload::Ids(theirs) if self.role == Role::Initiator => {
                self.cursor.skip_pending = true;
                if looking_ahead {
                    return Ok(());
                }
                let bounds = (max_bound, self.cursor.max_bound);
                return self.compare(set, IdListComparison::new(theirs, bounds, local));
            }
            RangePayload::Ids(_) => {
                self.write_local_ids(set, &from, local, &range.bound)?;
                // The id list is kept even if it crosses the frame limit.
                mark = self.out.mark();
            }
        }
        self.enforce_frame_limit(set, mark, upper)
    }

    /// Writes the responder's own ids, truncated at the frame limit.
    fn write_local_ids(
        &mut self,
        set: &impl ItemSet,
        from: &Bound,
        local: Range<usize>,
        bound: &Bound,
    ) -> Result<(), NotLoaded> {
        // Neither the pending skip nor the list header counts towards the limit.
        let count = self.limit.id_capacity(self.out.len()).min(local.len());
        let end = local.start + count;
        let is_truncated = end < local.end;
        let bound = if is_truncated {
            Bound::before(&set.item(end)?)
        } else {
            *bound
        };
        self.flush_skip(from);
        let out = &mut self.out;
        out.id_list(&bound, count);
        set.for_each(local.start..end, &mut |item| out.id(&item.id))?;
        self.cursor.index = Some(end);
        self.cursor.written = (bound, end);
        Ok(())
    }

    fn flush_skip(&mut self, from: &Bound) {
        if std::mem::take(&mut self.cursor.skip_pending) {
            self.out.skip(from);
        }
    }

    /// Ends the reply if it has reached the frame limit. Output after `mark` is replaced by one
    /// fingerprint for all remaining items. That range starts at the last bound written, because
    /// the peer will decode it that way.
    fn enforce_frame_limit(
        &mut self,
        set: &impl ItemSet,
        mark: Mark,
        upper: usize,
    ) -> Result<(), Halt> {
        if self.limit.is_reached(self.out.len()) {
            let rest = set.sum(self.cursor.written.1..set.len())?.fingerprint();
            self.out.rewind(mark);
            self.out.fingerprint(&Bound::END, rest);
            self.is_finished = true;
        } else if self.out.is_past(mark) {
            self.cursor.written = (self.cursor.max_bound, upper);
        }
        Ok(())
    }

    /// Compares the responder's id list with the initiator's items, one window at a time.
    fn compare(
        &mut self,
        set: &impl ItemSet,
        mut comparison: IdListComparison,
    ) -> Result<(), Halt> {
        let diff = &mut self.diff;
        loop {
            let window = comparison.window(WINDOW);
            if window.is_empty() {
                break;
            }
            let mut last = None;
            let compared = set.for_each(window, &mut |item| {
                if !comparison.mark_matched(&item.id) {
                    diff.have.push(item.id);
                }
                last = Some(*item);
            });
            if let Err(not_loaded) = compared {
                self.comparison = Some(comparison);
                return Err(not_loaded.into());
            }
            comparison.advance(WINDOW, last);
            self.requested.clear();
            if diff.have.len() >= WINDOW {
                self.comparison = Some(comparison);
                return Err(Halt::Pause);
            }
        }
        diff.need.extend(comparison.into_unmatched());
        Ok(())
    }
}

/// Returns the message's version byte. Also validates the body if the version is supported.
pub(super) fn validated_version(bytes: &[u8]) -> Result<u8, message::NegentropyError> {
    let version = message::version(bytes)?;
    if version == message::VERSION {
        message::validate(bytes)?;
    }
    Ok(version)
}
