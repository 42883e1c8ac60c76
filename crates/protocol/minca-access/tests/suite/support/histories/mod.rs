//! Generates random histories: a constitution, events in arrival order, and records to judge.
//!
//! A history is built from a list of small steps, so that proptest can shrink a failure by dropping
//! steps. In each step, a device with some view of the earlier events writes a change that it is
//! usually allowed to make.

mod changes;
mod debug;
mod generator;
mod identities;
mod records;
mod rng;
mod samples;
mod space;

use minca_access::Event;
use minca_access::case::Probe;
use minca_record::constitution::Constitution;
use minca_record::json::Text;
use proptest::prelude::*;

pub use identities::{accounts, invite_keys};
use rng::TestRng;

/// A generated history.
#[derive(Clone)]
pub struct RandomHistory {
    pub constitution: Constitution,
    /// The events in write order. Each follows its ancestors, unless it is waiting.
    pub written: Vec<Event>,
    /// The events in arrival order: shuffled, with some duplicates.
    pub events: Vec<Event>,
    pub probes: Vec<Probe>,
}

/// The random choices that produce one event.
#[derive(Clone, Debug)]
struct Step {
    /// Selects the author among the accounts that the history names.
    account: u8,
    /// Selects one of the account's keys.
    device: u8,
    /// Selects the writer's view.
    view: u8,
    /// Selects the kind of change.
    kind: u8,
    /// Seeds all remaining choices.
    seed: u64,
}

/// Histories with at most `max_events` events and `max_probes` records to judge.
pub fn histories(max_events: usize, max_probes: usize) -> impl Strategy<Value = RandomHistory> {
    histories_with_sizes(0..=max_events, 0..=max_probes)
}

/// Histories whose numbers of events and records lie in the given ranges.
pub fn histories_with_sizes(
    events: impl Into<prop::collection::SizeRange>,
    probes: impl Into<prop::collection::SizeRange>,
) -> impl Strategy<Value = RandomHistory> {
    let step = (0..100u8, 0..3u8, 0..100u8, 0..100u8, any::<u64>()).prop_map(
        |(account, device, view, kind, seed)| Step {
            account,
            device,
            view,
            kind,
            seed,
        },
    );
    let steps = prop::collection::vec(step, events);
    let probes = prop::collection::vec(any::<u64>(), probes);
    (space::spaces(), steps, probes, any::<u64>()).prop_map(
        |(constitution, steps, probes, order)| {
            let mut generator = generator::Generator::new(&constitution);
            for step in &steps {
                generator.write(step);
            }
            let probes = probes.iter().map(|seed| records::probe(&generator, *seed));
            let probes = probes.collect();
            let written = generator.into_events();
            RandomHistory {
                constitution,
                events: arrival_order(&written, order),
                written,
                probes,
            }
        },
    )
}

/// Shuffles the events and duplicates some. An `order` of 0 leaves them unchanged.
pub fn arrival_order(written: &[Event], order: u64) -> Vec<Event> {
    let mut events = written.to_vec();
    if order == 0 {
        return events;
    }
    let mut rng = TestRng::new(order);
    for event in written {
        if rng.chance(4) {
            events.push(event.clone());
        }
    }
    for index in (1..events.len()).rev() {
        events.swap(index, rng.below(index + 1));
    }
    events
}

/// The DIDs of all accounts and all invites that a history can mention.
pub fn accounts_and_invites() -> (Vec<Text>, Vec<Text>) {
    let texts = |dids: &[minca_record::did::Did]| -> Vec<Text> {
        dids.iter().map(|did| did.to_string().into()).collect()
    };
    (texts(accounts()), texts(invite_keys()))
}
