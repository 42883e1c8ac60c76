//! The initiator role, which starts a session and learns the differences (05 §3.4).

use std::ops::Range;

use super::{
    Bound, FrameLimit, IdDiff, ItemSet, NegentropyError, NotLoaded,
    message::{VERSION, Writer},
    reconciler::{Progress, Reconciler, Role, validated_version},
    split::split,
};

/// Builds the first message of a session, which covers the whole set.
///
/// # Errors
/// Returns [`NotLoaded`] if items are needed. Load them without evicting others, then call again.
pub fn initiate(set: &impl ItemSet) -> Result<Vec<u8>, NotLoaded> {
    let mut out = Writer::new();
    split(&mut out, set, 0..set.len(), &Bound::END)?;
    Ok(out.into_bytes())
}

/// Processes one reply from the responder. Rounds are independent: the caller only needs to
/// accumulate the differences.
#[derive(Debug)]
pub struct Initiator {
    reconciler: Reconciler,
}

/// The result of [`Initiator::step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InitiatorStep {
    /// Load the items in these index ranges, keep them loaded, and call [`step`](Initiator::step)
    /// again.
    NeedsItems(Vec<Range<usize>>),
    /// A batch of differences. Call [`step`](Initiator::step) again for the rest.
    Found(IdDiff),
    /// The round is over.
    Done {
        /// Differences found since the last batch.
        diff: IdDiff,
        /// The next message to send, or `None` if the session is complete.
        next: Option<Vec<u8>>,
    },
}

impl Initiator {
    /// Validates the responder's `message` and starts a round.
    ///
    /// # Errors
    /// Returns [`NegentropyError`] if the message is malformed or has an unsupported version.
    pub fn new(message: Vec<u8>, limit: FrameLimit) -> Result<Self, NegentropyError> {
        let version = validated_version(&message)?;
        if version != VERSION {
            return Err(NegentropyError::UnsupportedVersion(version));
        }
        Ok(Self {
            reconciler: Reconciler::new(message, limit, Role::Initiator),
        })
    }

    /// Approximate memory use in bytes.
    pub fn memory_usage(&self) -> usize {
        self.reconciler.memory_usage()
    }

    /// Resumes the round. The set may change between calls. Do not call this again after
    /// [`InitiatorStep::Done`].
    pub fn step(&mut self, set: &impl ItemSet) -> InitiatorStep {
        match self.reconciler.run(set) {
            Progress::NeedsItems(ranges) => InitiatorStep::NeedsItems(ranges),
            Progress::Pause => InitiatorStep::Found(self.reconciler.take_diff()),
            Progress::Done => {
                let message = self.reconciler.take_output();
                InitiatorStep::Done {
                    diff: self.reconciler.take_diff(),
                    next: (message.len() > 1).then_some(message),
                }
            }
        }
    }
}
