//! Checks the queue against a naive model, and its fairness guarantees.

use super::*;
use minca_record::hash::sha256;
use proptest::prelude::*;

const LANES: [Lane; 3] = [Lane::Change, Lane::Live, Lane::Bulk];

/// A peer with an address of its own.
fn from(lane: Lane, space: u8, peer: u64) -> Submitter {
    from_address(lane, space, peer, peer)
}

fn from_address(lane: Lane, space: u8, address: u64, peer: u64) -> Submitter {
    Submitter {
        lane,
        space: ContentId::from_digest(sha256(&[space])),
        principal: Principal::Address(address),
        peer: PeerId(peer),
    }
}

#[derive(Clone, Debug)]
enum Step {
    Push(Submitter, u64),
    Pop,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let push = (0..LANES.len(), 0u8..3, 0u64..6, 0u64..20).prop_map(|(lane, space, peer, cost)| {
        Step::Push(from_address(LANES[lane], space, peer / 2, peer), cost)
    });
    prop::collection::vec(prop_oneof![push, Just(Step::Pop)], 0..200)
}

/// A node in the tree of lanes, spaces, principals and peers.
type Node = (Lane, Option<ContentId>, Option<Principal>, Option<PeerId>);

fn parent_of(node: &Node) -> Option<Node> {
    match *node {
        (_, None, ..) => None,
        (lane, _, None, _) => Some((lane, None, None, None)),
        (lane, space, _, None) => Some((lane, space, None, None)),
        (lane, space, principal, _) => Some((lane, space, principal, None)),
    }
}

/// The nodes from a submitter's lane down to its peer.
fn path(from: &Submitter) -> [Node; 4] {
    let space = Some(from.space);
    let principal = Some(from.principal);
    [
        (from.lane, None, None, None),
        (from.lane, space, None, None),
        (from.lane, space, principal, None),
        (from.lane, space, principal, Some(from.peer)),
    ]
}

/// Scans all items on each pop, and remembers a node's service until its parent is empty.
#[derive(Default)]
struct Model {
    waiting: Vec<(Submitter, usize, u64)>,
    /// The cost served to each node, and its position for breaking ties.
    service: HashMap<Node, (u64, usize)>,
    /// The current round among the children of each parent node.
    rounds: HashMap<Option<Node>, Round>,
    sequence: usize,
}

#[derive(Default)]
struct Round {
    virtual_time: u64,
    /// The model's sequence number when the round began.
    began: usize,
    costs: Vec<u64>,
}

impl Model {
    fn has_items_in(&self, node: Option<Node>) -> bool {
        let is_in = |from: &Submitter| node.is_none_or(|node| path(from).contains(&node));
        self.waiting.iter().any(|(from, ..)| is_in(from))
    }

    fn push(&mut self, from: Submitter, number: usize, cost: u64) {
        let mut parent = None;
        for node in path(&from) {
            if !self.has_items_in(Some(node)) {
                let virtual_time = self.rounds.entry(parent).or_default().virtual_time;
                let before = self.service.get(&node).map_or(0, |(service, _)| *service);
                self.service
                    .insert(node, (before.max(virtual_time), self.sequence));
            }
            parent = Some(node);
        }
        self.sequence += 1;
        self.waiting.push((from, number, cost));
    }

    fn pop(&mut self) -> Option<usize> {
        let priority = |from: &Submitter| path(from).map(|node| self.service[&node]);
        // `min_by_key` returns the first minimum, which is the submitter's oldest item.
        let index =
            (0..self.waiting.len()).min_by_key(|index| priority(&self.waiting[*index].0))?;
        let (from, number, cost) = self.waiting.remove(index);
        let mut parent = None;
        for node in path(&from) {
            let (service, queued) = self.service[&node];
            let round = self.rounds.entry(parent).or_default();
            if service > round.virtual_time || queued >= round.began {
                let lowest = round.costs.drain(..).min().unwrap_or_default();
                round.virtual_time = if service > round.virtual_time {
                    service
                } else {
                    round.virtual_time + lowest
                };
                round.began = self.sequence;
            }
            round.costs.push(cost.max(1));
            self.service
                .insert(node, (round.virtual_time + cost.max(1), self.sequence));
            if !self.has_items_in(parent) {
                self.service.retain(|node, _| parent_of(node) != parent);
            }
            parent = Some(node);
        }
        self.sequence += 1;
        Some(number)
    }
}

proptest! {
    #[test]
    fn matches_the_model(steps in steps()) {
        let mut queue = FairQueue::new(PayerIndex::default());
        let mut model = Model::default();
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Push(from, cost) => {
                    queue.push(from, number, cost);
                    model.push(from, number, cost);
                }
                Step::Pop => prop_assert_eq!(queue.pop(), model.pop()),
            }
        }
        while let Some(number) = model.pop() {
            prop_assert_eq!(queue.pop(), Some(number));
        }
        prop_assert_eq!(queue.pop(), None);
        prop_assert!(queue.peers.is_empty() && queue.waiting.is_empty());
    }

    #[test]
    fn everything_comes_out_once_and_in_its_submitters_order(steps in steps()) {
        let mut queue = FairQueue::new(PayerIndex::default());
        let mut push: HashMap<Submitter, Vec<usize>> = HashMap::new();
        let mut popped: HashMap<Submitter, Vec<usize>> = HashMap::new();
        let mut record = |next: Option<(Submitter, usize)>| {
            next.map(|(from, number)| popped.entry(from).or_default().push(number))
        };
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Push(from, cost) => {
                    queue.push(from, (from, number), cost);
                    push.entry(from).or_default().push(number);
                }
                Step::Pop => {
                    record(queue.pop());
                }
            }
        }
        while record(queue.pop()).is_some() {}
        prop_assert_eq!(push, popped);
    }

    #[test]
    fn a_newcomer_is_served_before_any_rival_is_served_twice(
        steps in steps(),
        lane in 0..LANES.len(),
        in_a_new_space in any::<bool>(),
        cost in 0u64..1_000,
    ) {
        let mut queue = FairQueue::new(PayerIndex::default());
        for step in steps {
            match step {
                Step::Push(from, cost) => queue.push(from, from, cost),
                Step::Pop => {
                    queue.pop();
                }
            }
        }
        let newcomer = from(LANES[lane], if in_a_new_space { 9 } else { 0 }, 9);
        queue.push(newcomer, newcomer, cost);
        let mut spaces = Vec::new();
        let mut principals = Vec::new();
        while let Some(served) = queue.pop().filter(|served| *served != newcomer) {
            if served.lane == newcomer.lane {
                spaces.push(served.space);
            }
            if (served.lane, served.space) == (newcomer.lane, newcomer.space) {
                principals.push(served.principal);
            }
        }
        let turns = if in_a_new_space { spaces.len() } else { principals.len() };
        spaces.sort_unstable();
        spaces.dedup();
        principals.sort_unstable();
        principals.dedup();
        let others = if in_a_new_space { spaces.len() } else { principals.len() };
        prop_assert_eq!(turns, others);
    }

    #[test]
    fn backlogged_peers_get_equal_service_within_one_item(
        costs in prop::collection::vec((0u64..4, 1u64..50), 1..200),
    ) {
        let mut queue = FairQueue::new(PayerIndex::default());
        for peer in 0..4 {
            for (_, cost) in costs.iter().filter(|(of, _)| *of == peer) {
                queue.push(from(Lane::Bulk, 0, peer), (peer, *cost), *cost);
            }
        }
        let mut left = [0; 4];
        costs.iter().for_each(|(peer, _)| left[*peer as usize] += 1);
        let mut service = [0; 4];
        while left.iter().all(|left| *left > 0) {
            let (peer, cost) = queue.pop().unwrap();
            left[peer as usize] -= 1;
            service[peer as usize] += cost;
            let min = service.iter().min().unwrap();
            let max = service.iter().max().unwrap();
            prop_assert!(max - min < 50, "{service:?}");
        }
    }
}

#[test]
fn the_change_lane_gets_half_the_capacity_during_a_flood() {
    let mut queue = FairQueue::new(PayerIndex::default());
    for lane in [Lane::Change, Lane::Live] {
        (0..100).for_each(|_| queue.push(from(lane, 0, 0), lane, 5));
    }
    let served = (0..100).map(|_| queue.pop().unwrap());
    assert_eq!(served.filter(|lane| *lane == Lane::Change).count(), 50);
}

#[test]
fn submitting_costly_items_one_at_a_time_gains_no_advantage() {
    let mut queue = FairQueue::new(PayerIndex::default());
    (0..1_000).for_each(|_| queue.push(from(Lane::Live, 0, 1), 1, 1));
    let mut costly = 0;
    for _ in 0..500 {
        if !queue.waiting.contains_key(&from(Lane::Live, 0, 2)) {
            queue.push(from(Lane::Live, 0, 2), 2, 100);
        }
        costly += usize::from(queue.pop() == Some(2));
    }
    assert_eq!(costly, 5);
}

#[test]
fn sockets_of_one_address_split_one_share() {
    let mut queue = FairQueue::new(PayerIndex::default());
    for peer in 0..100 {
        (0..10).for_each(|_| queue.push(from_address(Lane::Live, 0, 1, peer), peer, 1));
    }
    (0..10).for_each(|_| queue.push(from_address(Lane::Live, 0, 2, 200), 200, 1));
    let served: Vec<u64> = (0..120).map(|_| queue.pop().unwrap()).collect();
    let alone = served[..20].iter().filter(|peer| **peer == 200).count();
    assert_eq!(alone, 10, "every other turn");
    let mut shared: Vec<u64> = served.into_iter().filter(|peer| *peer != 200).collect();
    shared.truncate(100);
    shared.sort_unstable();
    shared.dedup();
    assert_eq!(shared.len(), 100, "no socket is served twice in a round");
}

#[test]
fn spaces_of_one_payer_split_one_share() {
    let index = PayerIndex::default();
    let mut queue = FairQueue::new(index.clone());
    for space in 0..100 {
        let from = from(Lane::Bulk, space, 1);
        let _entry = index.insert(from.space, PayerId(1));
        queue.push(from, false, 10);
    }
    for _ in 0..10 {
        queue.push(from(Lane::Bulk, 200, 2), true, 10);
    }
    let served = (0..20).filter(|_| queue.pop().unwrap());
    assert_eq!(served.count(), 10);
}
