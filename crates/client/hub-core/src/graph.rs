//! Reachability in the dependency graph. Ops are numbered in insertion order, which is topological.
//!
//! The ops are partitioned greedily into chains, each totally ordered by causality. A chain is
//! reused once its last op is an ancestor of a new op, so the number of chains follows the number
//! of concurrent authors, not of replica ids. Vector clocks cover the first [`CLOCK_CHAINS`] chains
//! and answer queries in constant time. Ops on further chains are found by a search, which keeps
//! memory linear for any graph.

use std::collections::{BinaryHeap, HashMap, HashSet};

const CLOCK_CHAINS: usize = 32;
const MAX_WITNESS_HOPS: usize = 8;

/// For each chain, one more than the number of its last included op, or 0 if none is included.
type Clock = [u32; CLOCK_CHAINS];

/// Consecutively numbered ops, each of which depends only on the previous one.
#[derive(Clone, Debug)]
struct Segment {
    start: usize,
    chain: usize,
    /// The dependencies of the first op.
    deps: Vec<usize>,
    /// The ancestors of the first op.
    clock: Clock,
    /// For a segment outside the clocks: an op on an older chain that descends from the whole
    /// segment. It answers most queries about old ops without a long search.
    witness: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Graph {
    segments: Vec<Segment>,
    segment_of: Vec<usize>,
    /// The last op of each chain.
    tails: Vec<usize>,
}

impl Graph {
    /// Adds the next op.
    pub(crate) fn push(&mut self, deps: &[usize]) {
        let op = self.segment_of.len();
        if let ([dep], Some(last)) = (deps, self.segments.last())
            && dep + 1 == op
        {
            self.tails[last.chain] = op;
            self.segment_of.push(self.segments.len() - 1);
            return;
        }
        let clock = self.closure(deps.iter().copied()).clock;
        let mut clocked = clock.iter().zip(&self.tails);
        let reusable = clocked.position(|(&end, &tail)| end as usize > tail);
        let chain = reusable.unwrap_or_else(|| {
            let extended = deps.iter().map(|&dep| (self.segment(dep).chain, dep));
            let extended = extended.filter(|&(chain, dep)| self.tails[chain] == dep);
            extended.min().map_or(self.tails.len(), |(chain, _)| chain)
        });
        match self.tails.get_mut(chain) {
            Some(tail) => *tail = op,
            None => self.tails.push(op),
        }
        self.segment_of.push(self.segments.len());
        self.segments.push(Segment {
            start: op,
            chain,
            deps: deps.to_vec(),
            clock,
            witness: None,
        });
        self.set_witness(op, deps.to_vec());
    }

    fn set_witness(&mut self, witness: usize, mut ancestors: Vec<usize>) {
        let first_chain = CLOCK_CHAINS.max(self.segment(witness).chain + 1);
        while let Some(op) = ancestors.pop() {
            let ends_segment = self.segment_of[op + 1] != self.segment_of[op];
            let segment = &mut self.segments[self.segment_of[op]];
            if ends_segment && segment.chain >= first_chain && segment.witness.is_none() {
                segment.witness = Some(witness);
                ancestors.extend(&segment.deps);
            }
        }
    }

    fn segment(&self, op: usize) -> &Segment {
        &self.segments[self.segment_of[op]]
    }

    /// The set of `ops` and all their ancestors.
    pub(crate) fn closure(&self, ops: impl IntoIterator<Item = usize>) -> Closure<'_> {
        let mut closure = Closure {
            graph: self,
            clock: [0; CLOCK_CHAINS],
            queue: BinaryHeap::new(),
            expanded: HashSet::new(),
            reached: HashMap::new(),
        };
        for op in ops {
            closure.add(op);
        }
        closure
    }

    /// Whether `ancestor` is `op` or one of its ancestors.
    pub(crate) fn reaches(&self, op: usize, ancestor: usize) -> bool {
        ancestor <= op
            && (self.segment(op).chain == self.segment(ancestor).chain
                || self.closure([op]).contains(ancestor))
    }

    /// The members of `ops` that are not ancestors of other members, without duplicates.
    pub(crate) fn maximal(&self, mut ops: Vec<usize>) -> Vec<usize> {
        ops.sort_unstable_by(|a, b| b.cmp(a));
        let mut covered = self.closure([]);
        ops.retain(|&op| {
            let maximal = !covered.contains(op);
            if maximal {
                covered.add(op);
            }
            maximal
        });
        ops
    }

    /// Walks from `heads` towards the roots, stopping at the closure of `known`. Returns the ops
    /// outside that closure, in descending order, and the ops at which the walk stopped.
    pub(crate) fn difference(&self, heads: Vec<usize>, known: Vec<usize>) -> [Vec<usize>; 2] {
        let mut known = self.closure(known);
        let mut queue = BinaryHeap::from(heads);
        let mut outside = Vec::new();
        let mut boundary = Vec::new();
        let mut previous = None;
        while let Some(op) = queue.pop() {
            if previous.replace(op) == Some(op) {
                continue;
            }
            if known.contains(op) {
                boundary.push(op);
                continue;
            }
            outside.push(op);
            match self.segment(op) {
                segment if segment.start == op => queue.extend(&segment.deps),
                _ => queue.push(op - 1),
            }
        }
        [outside, boundary]
    }
}

/// A causally closed set of ops. Its search is lazy, and is shared by all queries.
pub(crate) struct Closure<'a> {
    graph: &'a Graph,
    clock: Clock,
    /// Members that the search has yet to visit.
    queue: BinaryHeap<usize>,
    /// The starts of the segments whose dependencies have been queued.
    expanded: HashSet<usize>,
    /// The last visited op of each chain.
    reached: HashMap<usize, usize>,
}

impl Closure<'_> {
    fn add(&mut self, op: usize) {
        let segment = self.graph.segment(op);
        for (end, other) in self.clock.iter_mut().zip(segment.clock) {
            *end = other.max(*end);
        }
        if let Some(end) = self.clock.get_mut(segment.chain) {
            *end = (op as u32 + 1).max(*end);
        }
        if self.graph.tails.len() > CLOCK_CHAINS {
            self.queue.push(op);
        }
    }

    pub(crate) fn contains(&mut self, op: usize) -> bool {
        let witness = |&op: &usize| self.graph.segment(op).witness;
        let witnesses = std::iter::successors(witness(&op), witness);
        let last = witnesses.take(MAX_WITNESS_HOPS).last();
        last.is_some_and(|witness| self.search(witness)) || self.search(op)
    }

    fn search(&mut self, op: usize) -> bool {
        let target = self.graph.segment(op);
        if let Some(&end) = self.clock.get(target.chain) {
            return end as usize > op;
        }
        while self.reached.get(&target.chain) < Some(&op) {
            let Some(&next) = self.queue.peek().filter(|&&next| next >= op) else {
                return false;
            };
            self.queue.pop();
            let segment = self.graph.segment(next);
            let reached = self.reached.entry(segment.chain).or_insert(next);
            *reached = next.max(*reached);
            if self.expanded.insert(segment.start) {
                self.queue.extend(&segment.deps);
            }
        }
        true
    }
}
