//! The responder role, which replies to each message statelessly (05 §3.4).

use std::ops::Range;

use super::{
    FrameLimit, ItemSet, NegentropyError,
    message::VERSION,
    reconciler::{Progress, Reconciler, Role, validated_version},
};

/// Computes the reply to one message. A responder keeps no state between messages.
///
/// ```
/// use minca_sync::negentropy::{FrameLimit, Responder, ResponderStep, SortedItems};
///
/// let mut responder = Responder::new(vec![0x61, 0, 0, 2, 0], FrameLimit::SYNC)?;
/// match responder.step(&SortedItems::new()) {
///     ResponderStep::Done(message) => assert_eq!(message, [0x61, 0, 0, 2, 0]),
///     ResponderStep::NeedsItems(ranges) => unreachable!("{ranges:?} is in memory"),
/// }
/// # Ok::<(), minca_sync::negentropy::NegentropyError>(())
/// ```
#[derive(Debug)]
pub struct Responder {
    /// `None` if the message has an unsupported version.
    reconciler: Option<Reconciler>,
}

/// The result of [`Responder::step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResponderStep {
    /// Load the items in these index ranges, keep them loaded, and call [`step`](Responder::step)
    /// again.
    NeedsItems(Vec<Range<usize>>),
    /// The message to send back.
    Done(Vec<u8>),
}

impl Responder {
    /// Validates `message` and starts computing the reply.
    ///
    /// # Errors
    /// Returns [`NegentropyError`] if the message is malformed. An unsupported version is not an
    /// error: the reply then consists of the supported version byte.
    pub fn new(message: Vec<u8>, limit: FrameLimit) -> Result<Self, NegentropyError> {
        let version = validated_version(&message)?;
        Ok(Self {
            reconciler: (version == VERSION)
                .then(|| Reconciler::new(message, limit, Role::Responder)),
        })
    }

    /// Approximate memory use in bytes.
    pub fn memory_usage(&self) -> usize {
        self.reconciler.as_ref().map_or(0, Reconciler::memory_usage)
    }

    /// Resumes the computation. The set may change between calls. Do not call this again after
    /// [`ResponderStep::Done`].
    pub fn step(&mut self, set: &impl ItemSet) -> ResponderStep {
        let Some(reconciler) = &mut self.reconciler else {
            return ResponderStep::Done(vec![VERSION]);
        };
        match reconciler.run(set) {
            Progress::NeedsItems(ranges) => ResponderStep::NeedsItems(ranges),
            // Only an initiator pauses.
            Progress::Pause | Progress::Done => ResponderStep::Done(reconciler.take_output()),
        }
    }
}
