//! The links between the front-end and the workers. Each connection has its own, which is a weaker
//! ordering than a real link session provides.

use engine::Millis;
use link::{ConnectionId, Lane, Message, ToFront, ToWorker};
use rand::RngExt;

use super::agenda::Step;
use super::front::FrontInput;
use super::worker::WorkerInput;
use super::world::Context;

/// How long a worker may need to commit the last message of a connection that has ended.
const COMMIT_TIME: Millis = 5_000;

/// One direction of a link: the latest arrival time in each lane.
#[derive(Default)]
struct Pipe {
    arrivals: [Millis; 4],
}

impl Pipe {
    /// Returns the arrival time of a message. It overtakes only messages in lower lanes.
    fn enqueue(&mut self, lane: Lane, earliest: Millis) -> Millis {
        let ahead = self.arrivals[..=lane as usize].iter().copied();
        let arrival = ahead.fold(earliest, Millis::max);
        self.arrivals[lane as usize] = arrival;
        arrival
    }
}

pub struct Link {
    pub worker: usize,
    pub has_failed: bool,
    pub stalled_until: Millis,
    /// When the worker received `Closed`.
    pub closed_at: Option<Millis>,
    up: Pipe,
    down: Pipe,
}

impl Context<'_> {
    pub fn connect(&mut self, worker: usize) -> ConnectionId {
        self.links.push(Link {
            worker,
            has_failed: false,
            stalled_until: 0,
            closed_at: None,
            up: Pipe::default(),
            down: Pipe::default(),
        });
        ConnectionId(self.links.len() as u64 - 1)
    }

    pub fn link(&mut self, connection: ConnectionId) -> &mut Link {
        &mut self.links[connection.0 as usize]
    }

    /// The connections that are still in use, or whose last messages may not be committed yet.
    pub fn active_connections(&self) -> Vec<ConnectionId> {
        let is_active = |link: &Link| {
            !link.has_failed
                && link
                    .closed_at
                    .is_none_or(|at| self.now() < at + COMMIT_TIME)
        };
        let links = (0..).zip(&self.links).filter(|(_, link)| is_active(link));
        links.map(|(id, _)| ConnectionId(id)).collect()
    }

    pub fn send_to_worker(&mut self, connection: ConnectionId, message: ToWorker) {
        let earliest = self.earliest_arrival(message.lane());
        let arrival = self.link(connection).up.enqueue(message.lane(), earliest);
        self.agenda.at(arrival, Step::Uplink(connection, message));
    }

    pub fn send_to_front(&mut self, mut message: ToFront) {
        let connection = ConnectionId(*message.id_mut());
        let earliest = self.earliest_arrival(message.lane());
        let arrival = self.link(connection).down.enqueue(message.lane(), earliest);
        self.agenda.at(arrival, Step::Downlink(connection, message));
    }

    fn earliest_arrival(&mut self, lane: Lane) -> Millis {
        let longest = match lane {
            Lane::Lookup | Lane::Control => self.profile.link_delay / 4,
            Lane::Priority | Lane::Ordinary => self.profile.link_delay,
        };
        self.now() + self.rng.random_range(0..=longest)
    }

    /// Loses everything in transit. Each end learns of the failure in its own time.
    pub fn fail_link(&mut self, connection: ConnectionId) {
        let link = self.link(connection);
        if std::mem::replace(&mut link.has_failed, true) {
            return;
        }
        let worker = link.worker;
        let delay = self.rng.random_range(0..=self.profile.link_delay);
        let input = FrontInput::LinkLost(connection);
        self.agenda.after(delay, Step::Front(input));
        let delay = self.rng.random_range(0..=3_000);
        let input = WorkerInput::LinkLost(connection);
        self.agenda.after(delay, Step::Worker(worker, input));
    }
}
