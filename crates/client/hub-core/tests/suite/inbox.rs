//! The test replicas' causal buffer, which delivers ops to a history in any order (hub §4.4, §4.5).

use std::collections::{BTreeSet, HashMap};

use hub_core::{History, Op, OpId, Payload, Rejection};

const DEFAULT_CAPACITY_BYTES: usize = 64 << 20;
const MAX_WARNINGS: usize = 1024;

/// The outcome of receiving an op.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Receipt {
    /// The op was added to the history, along with the buffered ops that waited for it.
    Applied,
    /// The op is already in the history or the buffer.
    Duplicate,
    /// The op waits for a dependency.
    Buffered,
    /// The op lacks a dependency and the buffer is full. It must be delivered again.
    Dropped,
    /// The op was discarded with a warning.
    Rejected(Rejection),
}

/// A local record of a rejected op or message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Warning {
    pub(crate) peer: String,
    /// The rejected op, or `None` for a malformed message.
    pub(crate) op: Option<OpId>,
    pub(crate) reason: Rejection,
}

#[derive(Clone, Debug)]
struct Pending {
    op: Op,
    missing: usize,
}

/// Feeds one [`History`] with ops that arrive in any order. All ops of that history must be added
/// through the inbox while it has buffered ops.
#[derive(Clone, Debug)]
pub(crate) struct Inbox {
    pending: HashMap<OpId, Pending>,
    /// The buffered ops that directly depend on each missing op.
    dependents: HashMap<OpId, Vec<OpId>>,
    used_bytes: usize,
    capacity_bytes: usize,
    warnings: Vec<Warning>,
}

impl Default for Inbox {
    fn default() -> Self {
        Self::with_capacity(DEFAULT_CAPACITY_BYTES)
    }
}

impl Inbox {
    /// An inbox that buffers ops with a total size of about `capacity_bytes`.
    pub(crate) fn with_capacity(capacity_bytes: usize) -> Self {
        Self {
            pending: HashMap::new(),
            dependents: HashMap::new(),
            used_bytes: 0,
            capacity_bytes,
            warnings: Vec::new(),
        }
    }

    /// Checks an op from `peer`, and adds it to `history` once its dependencies are there. Of two
    /// different ops with one id, the first is kept.
    pub(crate) fn receive(&mut self, history: &mut History, op: Op, peer: &str) -> Receipt {
        let id = op.id;
        self.admit(history, op).unwrap_or_else(|reason| {
            self.warn(peer, Some(id), reason.clone());
            Receipt::Rejected(reason)
        })
    }

    /// Records that `peer` sent a message that could not be decoded.
    pub(crate) fn report_malformed(&mut self, peer: &str, detail: &str) {
        self.warn(peer, None, Rejection::Malformed(detail.to_owned()));
    }

    /// The number of buffered ops.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The ops to request: dependencies that are neither applied nor buffered.
    pub(crate) fn needed(&self) -> BTreeSet<OpId> {
        let missing = self.dependents.keys().copied();
        missing
            .filter(|id| !self.pending.contains_key(id))
            .collect()
    }

    /// The first 1,024 warnings, one per peer and op.
    pub(crate) fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// The buffered ops that wait for the rejected op, directly or not.
    pub(crate) fn stuck(&self, warning: &Warning) -> BTreeSet<OpId> {
        let mut stuck = BTreeSet::new();
        let mut queue: Vec<_> = warning.op.into_iter().collect();
        while let Some(id) = queue.pop() {
            let dependents = self.dependents.get(&id).into_iter().flatten();
            queue.extend(dependents.filter(|&&dependent| stuck.insert(dependent)));
        }
        stuck
    }

    fn admit(&mut self, history: &mut History, op: Op) -> Result<Receipt, Rejection> {
        let buffered = self.pending.get(&op.id).map(|pending| &pending.op);
        match buffered.or_else(|| history.get(op.id)) {
            Some(known) if *known == op => return Ok(Receipt::Duplicate),
            Some(_) => return Err(Rejection::Equivocation),
            None => op.check()?,
        }
        if !history.has_version(&op.deps) {
            return Ok(self.buffer(history, op));
        }
        let mut ready = vec![op];
        while let Some(op) = ready.pop() {
            let dependents = self.dependents.remove(&op.id);
            history.insert(op)?;
            ready.extend(
                dependents
                    .into_iter()
                    .flatten()
                    .filter_map(|id| self.release(id)),
            );
        }
        Ok(Receipt::Applied)
    }

    fn buffer(&mut self, history: &History, op: Op) -> Receipt {
        if self.used_bytes + size(&op) > self.capacity_bytes {
            return Receipt::Dropped;
        }
        self.used_bytes += size(&op);
        let mut missing = 0;
        for &dep in op.deps.iter().filter(|&&dep| !history.contains(dep)) {
            self.dependents.entry(dep).or_default().push(op.id);
            missing += 1;
        }
        self.pending.insert(op.id, Pending { op, missing });
        Receipt::Buffered
    }

    /// Counts the arrival of one dependency of `id`, and returns the op if it was the last.
    fn release(&mut self, id: OpId) -> Option<Op> {
        let pending = self.pending.get_mut(&id)?;
        pending.missing -= 1;
        if pending.missing > 0 {
            return None;
        }
        let op = self.pending.remove(&id)?.op;
        self.used_bytes -= size(&op);
        Some(op)
    }

    fn warn(&mut self, peer: &str, op: Option<OpId>, reason: Rejection) {
        let same = |warning: &Warning| warning.op == op && warning.peer == peer;
        if self.warnings.len() < MAX_WARNINGS && !self.warnings.iter().any(same) {
            let peer = peer.to_owned();
            self.warnings.push(Warning { peer, op, reason });
        }
    }
}

/// The approximate memory use of a buffered op, in bytes.
fn size(op: &Op) -> usize {
    let name = match &op.payload {
        Payload::Create { name, .. } | Payload::Move { name, .. } => name.len(),
        Payload::SetContent { replaces, .. } => size_of_val(&replaces[..]),
        _ => 0,
    };
    size_of::<Pending>() + name + op.deps.len() * 4 * size_of::<OpId>()
}
