//! The threads that check signatures (design line 6).
//!
//! A message's versions are cut into pieces of about equal cost that any thread may take,
//! in turns that go round by who sent them (`fair_queue`). What waits here has no bound of
//! its own: it is what the engines let in, a few messages a peer, and would be in memory
//! as well if it waited for its room.
//!
//! Uploads have threads of their own, which yield the processor to all others: a single version
//! has some ten threads and processes to pass before it is stored, and waits for none of
//! them then.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use engine::{Lane, Vetted, Vetter};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::version::Refusal;
use tokio::sync::oneshot;

use crate::fair_queue::{FairQueue, Submitter};
use crate::yielding::{GiveWay, yield_to_others};

/// Microseconds that a thread checks before it looks who is next: eight versions as most are. One
/// that takes longer goes alone.
const TURN: u64 = 600;

/// What checking a version gives.
pub(crate) type Outcome = Result<Vetted, Refusal>;

/// What checking a message's versions gives: the outcomes in their order, and how many notes
/// it took.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) of_versions: Vec<Outcome>,
    pub(crate) notes: u64,
}

/// How a version is checked (02 §9 steps 1–6).
pub(crate) type Check = fn(&mut Vetter, Value, ContentId) -> Outcome;

/// Pools of threads: one for what somebody waits for, and one for uploads.
#[derive(Debug)]
pub(crate) struct VerifyPool {
    prompt: Pool,
    bulk: Pool,
}

#[derive(Debug)]
struct Pool {
    queue: Arc<Queue>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    came: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    pieces: FairQueue<Piece>,
    closed: bool,
}

/// Some versions of one submission.
#[derive(Debug)]
struct Piece {
    versions: Vec<Value>,
    at: usize,
    job: Arc<Job>,
}

/// One submission: its outcomes, and who waits for them.
#[derive(Debug)]
struct Job {
    check: Check,
    space: ContentId,
    state: Mutex<JobState>,
}

#[derive(Debug)]
struct JobState {
    outcomes: Vec<Option<Outcome>>,
    notes: u64,
    left: usize,
    done: Option<oneshot::Sender<Outcomes>>,
}

/// The pool is closed, or a thread of it died on what it was given.
#[derive(Debug, thiserror::Error)]
#[error("versions could not be checked")]
pub(crate) struct NotChecked;

impl VerifyPool {
    /// Pools of `threads` threads each, at least one.
    pub(crate) fn start(threads: usize) -> std::io::Result<VerifyPool> {
        Ok(VerifyPool {
            prompt: Pool::start("verify", threads, || None)?,
            bulk: Pool::start("verify-bulk", threads, || {
                yield_to_others();
                Some(GiveWay::default())
            })?,
        })
    }

    /// Has versions checked that arrived in a space, which takes so many `micros`, about.
    pub(crate) async fn check(
        &self,
        check: Check,
        from: Submitter,
        versions: Vec<Value>,
        micros: u64,
    ) -> Result<Outcomes, NotChecked> {
        if versions.is_empty() {
            return Ok(Outcomes::default());
        }
        let count = versions.len();
        let (done, outcomes) = oneshot::channel();
        let state = JobState {
            outcomes: (0..count).map(|_| None).collect(),
            notes: 0,
            left: count,
            done: Some(done),
        };
        let job = Arc::new(Job {
            check,
            space: from.space,
            state: Mutex::new(state),
        });
        let pool = match from.lane {
            Lane::Change | Lane::Live => &self.prompt,
            Lane::Bulk => &self.bulk,
        };
        pool.queue.put(from, versions, micros, &job);
        outcomes.await.map_err(|_| NotChecked)
    }
}

impl Pool {
    fn start(name: &str, threads: usize, begin: fn() -> Option<GiveWay>) -> std::io::Result<Pool> {
        let queue = Arc::new(Queue::default());
        let threads = (0..threads.max(1))
            .map(|number| {
                let queue = Arc::clone(&queue);
                std::thread::Builder::new()
                    .name(format!("{name}-{number}"))
                    .spawn(move || {
                        queue.work(begin());
                    })
            })
            .collect::<std::io::Result<Vec<_>>>()?;
        Ok(Pool { queue, threads })
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.queue.waiting().closed = true;
        self.queue.came.notify_all();
        for thread in self.threads.drain(..) {
            // A thread that panicked has said so itself.
            let _ = thread.join();
        }
    }
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, from: Submitter, versions: Vec<Value>, micros: u64, job: &Arc<Job>) {
        let each = (micros / versions.len().max(1) as u64).max(1);
        let most = usize::try_from(TURN.div_ceil(each)).unwrap_or(usize::MAX);
        let mut versions = versions.into_iter();
        let mut at = 0;
        let mut waiting = self.waiting();
        loop {
            let piece: Vec<Value> = versions.by_ref().take(most).collect();
            if piece.is_empty() {
                break;
            }
            let count = piece.len();
            let piece = Piece {
                versions: piece,
                at,
                job: Arc::clone(job),
            };
            waiting.pieces.put(from, piece, each * count as u64);
            at += count;
        }
        drop(waiting);
        self.came.notify_all();
    }

    fn next(&self) -> Option<Piece> {
        let mut waiting = self.waiting();
        loop {
            if let Some(piece) = waiting.pieces.next() {
                return Some(piece);
            }
            if waiting.closed {
                return None;
            }
            waiting = self
                .came
                .wait(waiting)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn work(&self, mut give_way: Option<GiveWay>) {
        let mut vetter = Vetter::default();
        while let Some(Piece { versions, at, job }) = self.next() {
            let (check, space) = (job.check, job.space);
            let checked = catch_unwind(AssertUnwindSafe(|| {
                versions
                    .into_iter()
                    .map(|version| {
                        let outcome = check(&mut vetter, version, space);
                        if let Some(give_way) = &mut give_way {
                            give_way.between_steps();
                        }
                        outcome
                    })
                    .collect()
            }));
            match checked {
                Ok(outcomes) => job.finish(at, outcomes, vetter.notes_checked()),
                // The panic itself was reported; the thread goes on with what others sent,
                // and without what may have been left half remembered.
                Err(_) => {
                    vetter = Vetter::default();
                    job.fail();
                }
            }
        }
    }
}

impl Job {
    /// Tells whoever waits that nothing comes of it.
    fn fail(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.done = None;
    }

    fn finish(&self, at: usize, outcomes: Vec<Outcome>, notes: u64) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.left -= outcomes.len();
        state.notes += notes;
        for (slot, outcome) in state.outcomes[at..].iter_mut().zip(outcomes) {
            *slot = Some(outcome);
        }
        if state.left > 0 {
            return;
        }
        let of_versions = std::mem::take(&mut state.outcomes);
        let outcomes = Outcomes {
            of_versions: of_versions.into_iter().flatten().collect(),
            notes: state.notes,
        };
        if let Some(done) = state.done.take() {
            // Whoever asked may be gone.
            let _ = done.send(outcomes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::{Lane, Party, PeerId};
    use minca_record::hash::sha256;

    fn panics_on_null(vetter: &mut Vetter, version: Value, space: ContentId) -> Outcome {
        assert!(version != Value::Null, "a check that panics");
        vetter.vet(version, space)
    }

    fn from(lane: Lane, peer: u64) -> Submitter {
        Submitter {
            lane,
            space: ContentId::from_digest(sha256(b"a space")),
            party: Party::Address(peer),
            peer: PeerId(peer),
        }
    }

    #[tokio::test]
    async fn a_check_that_panics_fails_its_message_and_no_other() {
        let pool = VerifyPool::start(1).unwrap();
        for bad_at in [0, 7, 8, 20] {
            let mut versions = vec![Value::from("no version"); 21];
            versions[bad_at] = Value::Null;
            let lane = [Lane::Live, Lane::Bulk][bad_at % 2];
            let failed = pool.check(panics_on_null, from(lane, 1), versions, 21 * 85);
            let failed = failed.await;
            assert!(failed.is_err(), "whoever waits is told");
            let good = vec![Value::from("no version"); 30];
            let outcomes = pool.check(panics_on_null, from(Lane::Bulk, 1), good, 30 * 85);
            let outcomes = outcomes.await.unwrap();
            assert_eq!(outcomes.of_versions.len(), 30);
            assert!(outcomes.of_versions.iter().all(Result::is_err));
        }
    }

    #[test]
    fn pieces_are_cut_by_cost() {
        let pieces = |versions, micros| {
            let queue = Queue::default();
            let (done, _outcomes) = oneshot::channel();
            let job = Arc::new(Job {
                check: Vetter::vet,
                space: from(Lane::Bulk, 1).space,
                state: Mutex::new(JobState {
                    outcomes: Vec::new(),
                    notes: 0,
                    left: 0,
                    done: Some(done),
                }),
            });
            queue.put(
                from(Lane::Bulk, 1),
                vec![Value::Null; versions],
                micros,
                &job,
            );
            queue.waiting().closed = true;
            std::iter::from_fn(|| queue.next().map(|piece| piece.versions.len())).collect()
        };
        let small: Vec<usize> = pieces(20, 20 * 85);
        assert_eq!(small, [8, 8, 4]);
        let large: Vec<usize> = pieces(3, 3 * 1_400);
        assert_eq!(large, [1, 1, 1]);
    }

    #[tokio::test]
    async fn a_peer_with_little_does_not_wait_for_one_with_much() {
        let pool = VerifyPool::start(1).unwrap();
        let much = vec![Value::from("no version"); 200_000];
        let much = pool.check(Vetter::vet, from(Lane::Bulk, 1), much, 200_000);
        let little = vec![Value::from("no version")];
        let little = pool.check(Vetter::vet, from(Lane::Bulk, 2), little, 1);
        tokio::pin!(much, little);
        tokio::select! {
            biased;
            _ = &mut much => panic!("the one with much was served first"),
            outcomes = &mut little => assert_eq!(outcomes.unwrap().of_versions.len(), 1),
        }
        assert_eq!(much.await.unwrap().of_versions.len(), 200_000);
    }
}
