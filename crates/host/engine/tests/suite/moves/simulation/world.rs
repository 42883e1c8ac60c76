//! One run of the simulation: its components, and the loop that passes each step to one of them.

use std::time::{Duration, Instant};

use engine::{Event, Millis};
use link::{ConnectionId, SocketId};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::agenda::{Agenda, Step};
use super::checks::{Checks, Coverage, Milestone, Violation};
use super::device::Device;
use super::fixture::{DEVICES, Fixture};
use super::front::Front;
use super::network::Link;
use super::scenario::{Profile, Scenario};
use super::store::{Commit, Store};
use super::worker::{RECHECK_INTERVAL, Worker, WorkerInput};

const WORKERS: usize = 3;

/// How soon after the last failure every device must be level or closed. The slowest recovery is
/// that from a lost wake-up.
const RECOVERY_TIME: Millis = RECHECK_INTERVAL + 60_000;
const RECOVERY_CHECK_INTERVAL: Millis = 20_000;

/// A deliberate defect, which shows that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A new owner lets a peer with a ticket read, even if its account has been removed.
    NoAccessCheck,
    /// The ticket or withdrawal that arrives last counts.
    UnnumberedTickets,
    /// The front-end drops a socket's held writes when its device leaves.
    NoDeliveryAfterExit,
}

/// Everything that the devices, the front-end and the workers share.
pub struct Context<'a> {
    pub fixture: &'a Fixture,
    pub fault: Option<Fault>,
    pub profile: Profile,
    pub rng: StdRng,
    pub agenda: Agenda,
    pub store: Store,
    /// By connection id.
    pub links: Vec<Link>,
    pub checks: Checks<'a>,
    /// Until this time, admissions and commits wake no parked socket.
    pub wakes_lost_until: Millis,
    sockets_dialled: u64,
    start: Instant,
}

impl Context<'_> {
    pub fn now(&self) -> Millis {
        self.agenda.now()
    }

    /// A simulated time in the form that a relay takes.
    pub fn instant(&self, time: Millis) -> Instant {
        self.start + Duration::from_millis(time)
    }

    pub fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.rng).unwrap()
    }

    pub fn next_socket_id(&mut self) -> SocketId {
        self.sockets_dialled += 1;
        SocketId(self.sockets_dialled)
    }
}

pub struct World<'a> {
    context: Context<'a>,
    scenario: Scenario,
    devices: Vec<Device>,
    front: Front,
    workers: Vec<Worker>,
    is_traced: bool,
}

impl<'a> World<'a> {
    pub fn new(seed: u64, fixtures: &'a [Fixture], fault: Option<Fault>) -> World<'a> {
        let mut rng = StdRng::seed_from_u64(seed);
        let fixture = fixtures.choose(&mut rng).unwrap();
        let mut context = Context {
            fixture,
            fault,
            profile: Profile::random(&mut rng),
            rng,
            agenda: Agenda::default(),
            store: Store::new(fixture.space.read_key().copied()),
            links: Vec::new(),
            checks: Checks::new(fixture),
            wakes_lost_until: 0,
            sockets_dialled: 0,
            start: Instant::now(),
        };
        World {
            scenario: Scenario::plan(&mut context),
            devices: (0..DEVICES)
                .map(|index| Device::new(index, &mut context))
                .collect(),
            front: Front::default(),
            workers: (0..WORKERS).map(Worker::new).collect(),
            is_traced: false,
            context,
        }
    }

    /// Makes the run print each step.
    pub fn traced(mut self) -> World<'a> {
        self.is_traced = true;
        self
    }

    /// Runs the scenario, and then waits for the devices to recover.
    pub fn run(mut self) -> Result<Coverage, Violation> {
        while self.context.now() < self.scenario.ends_at() {
            self.run_until(self.scenario.ends_at())?;
        }
        let deadline = self.context.now() + RECOVERY_TIME;
        loop {
            self.run_until(self.context.now() + RECOVERY_CHECK_INTERVAL)?;
            match self.check_settled() {
                Ok(()) => return Ok(self.context.checks.into_coverage()),
                Err(violation) if self.context.now() >= deadline => return Err(violation),
                Err(_) => {}
            }
        }
    }

    fn check_settled(&self) -> Result<(), Violation> {
        self.front.check_replies(&self.context)?;
        self.context.checks.check_writes()?;
        self.devices
            .iter()
            .try_for_each(|device| device.check_settled(&self.context))
    }

    #[allow(clippy::print_stdout, reason = "the trace of a selected seed")]
    fn run_until(&mut self, limit: Millis) -> Result<(), Violation> {
        while let Some((slot, step)) = self.context.agenda.advance(limit) {
            let ready_at = self.ready_at(&step);
            if ready_at > self.context.now() {
                self.context.agenda.postpone(slot, ready_at, step);
                continue;
            }
            if self.is_traced {
                println!("{:>7} {:.400}", self.context.now(), format!("{step:?}"));
            }
            self.perform(step);
            if let Some(violation) = self.context.checks.take_violation() {
                return Err(violation);
            }
        }
        Ok(())
    }

    /// When the stall or freeze ends that holds up a step.
    fn ready_at(&mut self, step: &Step) -> Millis {
        match step {
            Step::Worker(worker, _) => self.workers[*worker].frozen_until,
            Step::Uplink(connection, _) => {
                let link = self.context.link(*connection);
                link.stalled_until
                    .max(self.workers[link.worker].frozen_until)
            }
            Step::Downlink(connection, _) => self.context.link(*connection).stalled_until,
            Step::Scenario(_) | Step::Device(..) | Step::Front(_) | Step::Commit(_) => 0,
        }
    }

    fn perform(&mut self, step: Step) {
        if let Step::Uplink(connection, _) | Step::Downlink(connection, _) = step
            && !self.survives_transit(connection)
        {
            return;
        }
        let context = &mut self.context;
        match step {
            Step::Scenario(action) => {
                self.scenario
                    .perform(action, &mut self.devices, &mut self.workers, context);
            }
            Step::Device(device, input) => self.devices[device].handle(input, context),
            Step::Front(input) => self.front.handle(input, context),
            Step::Worker(worker, input) => self.workers[worker].handle(input, context),
            Step::Uplink(connection, message) => {
                self.workers[context.link(connection).worker].receive(message, context);
            }
            Step::Downlink(connection, message) => self.front.receive(connection, message, context),
            Step::Commit(commit) => self.commit(&commit),
        }
    }

    /// Whether a link delivers its next message. The link may fail at just this moment.
    fn survives_transit(&mut self, connection: ConnectionId) -> bool {
        let context = &mut self.context;
        if context.rng.random_bool(context.profile.link_failure_rate) {
            context.fail_link(connection);
        }
        !context.link(connection).has_failed
    }

    fn commit(&mut self, commit: &Commit) {
        let context = &mut self.context;
        let outcome = context.store.commit(commit);
        match outcome {
            Ok(()) => context.checks.on_committed(&commit.batch, &context.store),
            Err(_) => context.checks.reach(Milestone::CommitFenced),
        }
        let job = commit.job;
        let input = WorkerInput::Complete {
            opening: commit.opening,
            event: Event::Committed { job, outcome },
        };
        let delay = context.io_delay();
        context
            .agenda
            .after(delay, Step::Worker(commit.worker, input));
    }
}
