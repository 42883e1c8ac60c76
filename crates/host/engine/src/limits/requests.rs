//! Per-peer rate limits on `reconcile` and `want`.

use std::collections::VecDeque;

use limits::RateLimiter;
use minca_sync::message::{Message, RequestId};

use super::Throttled;
use crate::config::EngineConfig;
use crate::event::Millis;

/// Sessions tracked per peer. Each round of an untracked session counts as a new session.
const MAX_TRACKED_SESSIONS: usize = 64;

/// Limits the sessions and `want`s that one peer starts.
#[derive(Debug)]
pub(crate) struct RequestLimiter {
    sessions: RateLimiter,
    wants: RateLimiter,
    /// The round counts of recent sessions, oldest first.
    rounds: VecDeque<(RequestId, usize)>,
    rounds_per_session: usize,
}

impl RequestLimiter {
    pub(crate) fn new(config: &EngineConfig) -> RequestLimiter {
        RequestLimiter {
            sessions: RateLimiter::per_minute(config.sessions_per_minute),
            wants: RateLimiter::per_minute(config.wants_per_minute),
            rounds: VecDeque::new(),
            rounds_per_session: config.rounds_per_session,
        }
    }

    /// Counts a message against its rate limit, if it has one.
    pub(crate) fn admit(&mut self, message: &Message, now: Millis) -> Result<(), Throttled> {
        match message {
            Message::Want(_) => acquire(&mut self.wants, now),
            Message::Reconcile(reconcile) => self.admit_round(reconcile.id, now),
            _ => Ok(()),
        }
    }

    fn admit_round(&mut self, session: RequestId, now: Millis) -> Result<(), Throttled> {
        if let Some((_, rounds)) = self.rounds.iter_mut().find(|(id, _)| *id == session)
            && *rounds < self.rounds_per_session
        {
            *rounds += 1;
            return Ok(());
        }
        acquire(&mut self.sessions, now)?;
        self.rounds.retain(|(id, _)| *id != session);
        self.rounds.push_back((session, 1));
        if self.rounds.len() > MAX_TRACKED_SESSIONS {
            self.rounds.pop_front();
        }
        Ok(())
    }
}

fn acquire(limiter: &mut RateLimiter, now: Millis) -> Result<(), Throttled> {
    if limiter.try_acquire(now) {
        Ok(())
    } else {
        Err(Throttled::Requests(limiter.free_at()))
    }
}
