//! The writes, access changes and failures that a seed chooses.

use engine::Millis;
use link::ConnectionId;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::agenda::Step;
use super::device::{Device, DeviceInput};
use super::fixture::{Change, DEVICES, FOUNDER};
use super::front::FrontInput;
use super::worker::{QUIET_PERIOD, Worker, WorkerInput};
use super::world::Context;

pub const LEASE_TTL: Millis = 10_000;
const ACTIONS_PER_SEED: usize = 14;

/// The conditions that hold throughout one run.
#[derive(Debug)]
pub struct Profile {
    /// The longest delay of a link message, apart from stalls.
    pub link_delay: Millis,
    /// The longest delay of a verification, or of one direction of a call to the store.
    pub io_delay: Millis,
    /// The probability that a link fails instead of delivering a message.
    pub link_failure_rate: f64,
    /// Whether a storage ceiling may apply. The engine then reconciles differently.
    pub has_ceiling: bool,
}

impl Profile {
    pub fn random(rng: &mut StdRng) -> Profile {
        Profile {
            link_delay: *[4, 60, 400, 1_500].choose(rng).unwrap(),
            io_delay: *[2, 40, 300].choose(rng).unwrap(),
            link_failure_rate: *[0.0, 0.0, 0.01, 0.04].choose(rng).unwrap(),
            has_ceiling: rng.random_ratio(1, 3),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Write,
    /// A device writes, and exits at once or within a few round trips.
    WriteAndExit,
    /// A device exits, whatever it is doing.
    Exit(usize),
    ChangeAccess,
    HandOver,
    Crash,
    /// A crash, after which the shard has no owner for about as long as sockets wait, or longer.
    Outage,
    /// The owner stops for longer than its lease, and then resumes.
    Freeze,
    FailLinks,
    StallLinks,
    ToggleCeiling,
    LoseWakes,
    RollBack,
    /// A worker takes over the shard.
    Assign,
    FailLink(ConnectionId),
    /// Lifts the ceiling, and ends the random link failures and the loss of wake-ups.
    Calm,
}

const WEIGHTS: [(Action, u32); 12] = [
    (Action::Write, 12),
    (Action::WriteAndExit, 6),
    (Action::ChangeAccess, 6),
    (Action::HandOver, 4),
    (Action::Crash, 2),
    (Action::Outage, 1),
    (Action::Freeze, 2),
    (Action::FailLinks, 3),
    (Action::StallLinks, 2),
    (Action::ToggleCeiling, 3),
    (Action::LoseWakes, 1),
    (Action::RollBack, 3),
];

pub struct Scenario {
    changes_made: usize,
    /// The worker and term of the latest assignment.
    lease: Option<(usize, u64)>,
    /// When the last planned action or its direct consequence happens.
    ends_at: Millis,
}

impl Scenario {
    /// Schedules a run's actions. They come in bursts, so that failures interrupt exchanges, and
    /// with pauses in which sockets park.
    pub fn plan(context: &mut Context<'_>) -> Scenario {
        context.agenda.at(0, Step::Scenario(Action::Assign));
        for device in 0..DEVICES {
            let time = context.rng.random_range(0..2_000);
            context
                .agenda
                .at(time, Step::Device(device, DeviceInput::Start));
        }
        let round_trip = 2 * (context.profile.link_delay + context.profile.io_delay);
        let mut time = 1_000;
        for _ in 0..ACTIONS_PER_SEED {
            let pause = match context.rng.random_range(0..10) {
                0..5 => 0..round_trip,
                5..8 => 0..LEASE_TTL,
                8 => QUIET_PERIOD..QUIET_PERIOD + 3 * round_trip,
                _ => QUIET_PERIOD..2 * QUIET_PERIOD,
            };
            time += context.rng.random_range(pause);
            let choice = WEIGHTS.choose_weighted(&mut context.rng, |(_, weight)| *weight);
            context.agenda.at(time, Step::Scenario(choice.unwrap().0));
        }
        let device = context.rng.random_range(0..DEVICES);
        let exit_at = context.rng.random_range(0..time);
        context
            .agenda
            .at(exit_at, Step::Scenario(Action::Exit(device)));
        let ends_at = time + LEASE_TTL;
        context.agenda.at(ends_at, Step::Scenario(Action::Calm));
        Scenario {
            changes_made: 0,
            lease: None,
            ends_at,
        }
    }

    pub fn ends_at(&self) -> Millis {
        self.ends_at
    }

    pub fn perform(
        &mut self,
        action: Action,
        devices: &mut [Device],
        workers: &mut [Worker],
        context: &mut Context<'_>,
    ) {
        match action {
            Action::Write | Action::WriteAndExit => {
                let index = context.rng.random_range(0..DEVICES);
                if !devices[index].is_running() {
                    return;
                }
                devices[index].write_record(context);
                if let Action::WriteAndExit = action {
                    let round_trip = 2 * (context.profile.link_delay + context.profile.io_delay);
                    let longest = context.choose(&[0, 3 * round_trip]);
                    let delay = context.rng.random_range(0..=longest);
                    self.follow_up(delay, Step::Scenario(Action::Exit(index)), context);
                }
            }
            Action::Exit(index) => {
                devices[index].exit(context);
                // The founder always returns, because only it has every access change.
                if index == FOUNDER || context.rng.random_ratio(2, 3) {
                    let delay = context.rng.random_range(0..2 * LEASE_TTL);
                    self.follow_up(delay, Step::Device(index, DeviceInput::Start), context);
                }
            }
            Action::ChangeAccess => {
                let fixture = context.fixture;
                if let Some((change, version)) = fixture.changes.get(self.changes_made) {
                    self.changes_made += 1;
                    if let Change::Remove(device) = change {
                        context.checks.on_removal_written(*device);
                    }
                    devices[FOUNDER].write(version, context);
                }
            }
            Action::HandOver => {
                let gap = context.rng.random_range(0..2_000);
                if let Some(owner) = self.depose_owner(gap, context) {
                    workers[owner].hand_over(context);
                }
            }
            Action::Crash | Action::Outage => {
                let gap = match action {
                    Action::Outage => 4 * LEASE_TTL..10 * LEASE_TTL,
                    _ => 0..LEASE_TTL,
                };
                let gap = context.rng.random_range(gap);
                if let Some(owner) = self.depose_owner(gap, context) {
                    workers[owner].crash(context);
                }
            }
            Action::Freeze => {
                if let Some(owner) = self.depose_owner(LEASE_TTL, context) {
                    let longest = context.choose(&[2_000, 2 * LEASE_TTL]);
                    let overrun = context.rng.random_range(1..longest);
                    workers[owner].frozen_until = context.now() + LEASE_TTL + overrun;
                }
            }
            Action::FailLinks => {
                for connection in context.active_connections() {
                    if context.rng.random_ratio(2, 3) {
                        context.fail_link(connection);
                    }
                }
            }
            Action::StallLinks => self.stall_links(context),
            Action::FailLink(connection) => context.fail_link(connection),
            Action::ToggleCeiling if context.store.is_full => lift_ceiling(workers, context),
            Action::ToggleCeiling => context.store.is_full = context.profile.has_ceiling,
            Action::LoseWakes => context.wakes_lost_until = context.now() + 3 * QUIET_PERIOD,
            Action::RollBack => {
                let gap = context.rng.random_range(0..2 * LEASE_TTL);
                self.depose_owner(gap, context);
                for worker in workers {
                    worker.crash(context);
                }
                context.store.roll_back(context.rng.random_range(1..=4));
                context.checks.on_rolled_back(&context.store);
            }
            Action::Assign => self.assign(workers, context),
            Action::Calm => {
                context.profile.link_failure_rate = 0.0;
                context.wakes_lost_until = 0;
                if context.store.is_full {
                    lift_ceiling(workers, context);
                }
            }
        }
    }

    fn stall_links(&mut self, context: &mut Context<'_>) {
        let duration = context.rng.random_range(0..2 * LEASE_TTL);
        let until = context.now() + duration;
        for connection in context.active_connections() {
            if context.rng.random_ratio(1, 3) {
                continue;
            }
            let link = context.link(connection);
            link.stalled_until = link.stalled_until.max(until);
            if context.rng.random_ratio(1, 3) {
                let failure = Step::Scenario(Action::FailLink(connection));
                self.follow_up(duration.saturating_sub(1), failure, context);
            }
        }
        self.ends_at = self.ends_at.max(until);
    }

    /// Takes the owner out of the shard map, and assigns the shard again after `gap`. Returns the
    /// owner, or `None` if the shard is already moving.
    fn depose_owner(&mut self, gap: Millis, context: &mut Context<'_>) -> Option<usize> {
        let owner = context.store.owner.take()?;
        self.follow_up(gap, Step::Scenario(Action::Assign), context);
        Some(owner)
    }

    fn assign(&mut self, workers: &mut [Worker], context: &mut Context<'_>) {
        let owner = context.rng.random_range(0..workers.len());
        if workers[owner].frozen_until > context.now() {
            return self.follow_up(1, Step::Scenario(Action::Assign), context);
        }
        context.store.begin_term();
        context.store.owner = Some(owner);
        workers[owner].acquire(context);
        if let Some((former, term)) = self.lease.replace((owner, context.store.term())) {
            // A frozen worker first works through its backlog, and only then notices the new term.
            let awake_in = workers[former].frozen_until.saturating_sub(context.now());
            let delay = awake_in + context.rng.random_range(0..3_000);
            let resign = Step::Worker(former, WorkerInput::Resign { term });
            self.follow_up(delay, resign, context);
        }
        let longest = context.choose(&[100, 3_000]);
        let delay = context.rng.random_range(0..longest);
        self.follow_up(delay, Step::Front(FrontInput::RefreshMap), context);
    }

    fn follow_up(&mut self, delay: Millis, step: Step, context: &mut Context<'_>) {
        self.ends_at = self.ends_at.max(context.now() + delay);
        context.agenda.after(delay, step);
    }
}

fn lift_ceiling(workers: &[Worker], context: &mut Context<'_>) {
    context.store.is_full = false;
    for worker in 0..workers.len() {
        context
            .agenda
            .after(0, Step::Worker(worker, WorkerInput::RoomFreed));
    }
}
