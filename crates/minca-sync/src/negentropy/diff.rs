//! The result of reconciliation: ids that only one side has.

/// The differences found by an initiator, oldest first. The same id may be reported in several
/// rounds (05 §3.4).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IdDiff {
    /// Ids that we have and the peer lacks.
    pub have: Vec<[u8; 32]>,
    /// Ids that the peer has and we lack.
    pub need: Vec<[u8; 32]>,
}
