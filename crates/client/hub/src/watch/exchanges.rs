//! Schedules the exchanges, in which `watch` disconnects and syncs the account and the space with
//! all hosts.

use std::mem::replace;
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use minca_client::advanced::Session;

use crate::repository::Repository;
use crate::sync::{ExchangeOutcome, Repair, check_hosts, exchange_records};

/// The interval between exchanges if the connection covers the only host.
const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest interval between exchanges that send new records to all hosts. It applies only if
/// the space has several hosts, because `watch` stays connected to just one.
const OTHER_HOSTS_INTERVAL: Duration = Duration::from_secs(20);

/// The result of the last exchange.
enum LastExchange {
    NotAttempted,
    /// At this time, all hosts had this many records.
    Succeeded {
        at: Instant,
        records: usize,
    },
    /// The next connection attempt shows whether to report this failure.
    Unreported(Error),
    /// A host was unreachable, which the user already knows. The next connection repeats the
    /// exchange.
    Unreachable,
    Failed,
}

/// Whether the hosts that `watch` is not connected to have this device's records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherHosts {
    Current,
    /// An exchange is scheduled that sends the new records.
    Scheduled,
    /// The last exchange failed.
    Unknown,
}

pub(super) struct Exchanges {
    due_at: Instant,
    last: LastExchange,
}

impl Exchanges {
    pub(super) fn new() -> Exchanges {
        Exchanges {
            due_at: Instant::now(),
            last: LastExchange::NotAttempted,
        }
    }

    pub(super) fn due_at(&self) -> Instant {
        self.due_at
    }

    pub(super) fn has_attempted(&self) -> bool {
        !matches!(self.last, LastExchange::NotAttempted)
    }

    /// Makes an exchange due after `delay` at the latest.
    pub(super) fn request(&mut self, delay: Duration) {
        self.due_at = self.due_at.min(Instant::now() + delay);
    }

    /// Schedules an early exchange, to check the other hosts' files again.
    pub(super) fn request_recheck(&mut self) {
        if let LastExchange::Succeeded { at, .. } = self.last {
            self.due_at = self.due_at.min(at + RETRY_INTERVAL);
        }
    }

    /// Returns whether all hosts have this device's records, and schedules an exchange if there are
    /// new ones.
    pub(super) fn update_other_hosts(&mut self, repository: &Repository) -> OtherHosts {
        let LastExchange::Succeeded { at, records } = self.last else {
            return OtherHosts::Unknown;
        };
        if records == repository.replica.store().len() {
            return OtherHosts::Current;
        }
        self.due_at = self.due_at.min(at + OTHER_HOSTS_INTERVAL);
        OtherHosts::Scheduled
    }

    /// Runs an exchange. The repository must not be connected.
    pub(super) async fn run(&mut self, repository: Repository) -> Result<Repository> {
        let exchanged = exchange_records(repository, None).await;
        self.last = LastExchange::Failed;
        let (mut repository, mut failure) = exchanged?;
        // Count the records before `check_hosts`, because a record that arrives from one host
        // during that call may not reach the others.
        let records = repository.replica.store().len();
        let has_other_hosts = repository.nodes()?.len() > 1;
        if failure.is_none() && has_other_hosts {
            let checked = check_hosts(&mut repository, ExchangeOutcome::Nothing, &Repair::NoHost);
            failure = checked.await.err();
        }
        let at = Instant::now();
        match failure {
            None => {
                self.last = LastExchange::Succeeded { at, records };
                let interval = if has_other_hosts {
                    Session::pull_interval(&repository.replica)
                } else {
                    INTERVAL
                };
                self.due_at = at + interval;
            }
            Some(error) => {
                self.last = LastExchange::Unreported(error);
                self.due_at = at + RETRY_INTERVAL;
            }
        }
        Ok(repository)
    }

    /// Takes note of a failed connection, which explains a failed exchange.
    pub(super) fn note_disconnected(&mut self) {
        if matches!(self.last, LastExchange::Unreported(_)) {
            self.last = LastExchange::Unreachable;
        }
    }

    /// Takes note that no connection is failing. Returns the last exchange's failure if the user
    /// should see it.
    pub(super) fn note_reachable(&mut self) -> Option<Error> {
        match replace(&mut self.last, LastExchange::Failed) {
            LastExchange::Unreported(error) => return Some(error),
            LastExchange::Unreachable => self.request(Duration::ZERO),
            other => self.last = other,
        }
        None
    }
}
