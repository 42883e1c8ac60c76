//! Decides how long a lane waits for more commands before it runs a group (decision 0021).
//!
//! A write first reads rows and then commits. While several spaces are writing, its read waits for
//! theirs, and its commit for the others that were read with it. Timers fire up to 1 ms late, so a
//! write waits for at most 5 ms in all.

use std::collections::VecDeque;

use minca_record::content_id::ContentId;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, timeout_at};

use super::{Command, Commit, MAX_GROUP_WEIGHT, Read, Reply, query_weight};

/// How long a read waits for those of other spaces.
const READ_WAIT: Duration = Duration::from_millis(3);

/// A commit waits for the rest of its group until the timer's next tick.
const COMMIT_WAIT: Duration = Duration::from_micros(1);

/// A space that has committed within this time is a sign that more writes are about to arrive.
const RECENT: Duration = Duration::from_millis(10);

const MAX_WRITERS: usize = 8;

/// The last few spaces that have committed, oldest first.
#[derive(Default)]
struct Writers(VecDeque<(ContentId, Instant)>);

impl Writers {
    fn record(&mut self, space: ContentId, now: Instant) {
        self.0.retain(|(other, _)| *other != space);
        if self.0.len() == MAX_WRITERS {
            self.0.pop_front();
        }
        self.0.push_back((space, now));
    }

    /// Whether at least two recent writers are not in the group. A lone writer therefore never
    /// waits, and writers that take turns stop waiting once they have all arrived.
    fn expect_more(&self, is_in_group: impl Fn(&ContentId) -> bool, now: Instant) -> bool {
        let recent = self.0.iter().filter(|(_, at)| now < *at + RECENT);
        recent.filter(|(space, _)| !is_in_group(space)).count() >= 2
    }
}

/// The commands that a lane has taken from its queue.
#[derive(Default)]
struct Group {
    reads: Vec<Read>,
    commits: Vec<Commit>,
    settled: Vec<Reply<()>>,
    weight: usize,
}

impl Group {
    fn add(&mut self, command: Command) {
        self.weight += command.weight();
        match command {
            Command::Read(read) => self.reads.push(read),
            Command::Commit(commit) => self.commits.push(commit),
            Command::Settle(reply) => self.settled.push(reply),
        }
    }

    /// Takes the queued commands, and then waits for more until `deadline` while `wants_more`.
    async fn fill(
        &mut self,
        commands: &mut mpsc::Receiver<Command>,
        deadline: Instant,
        wants_more: impl Fn(&Group) -> bool,
    ) {
        let filling = async {
            while self.weight < MAX_GROUP_WEIGHT {
                let mut next = commands.try_recv().ok();
                if next.is_none() && self.settled.is_empty() && wants_more(self) {
                    next = commands.recv().await;
                }
                let Some(command) = next else {
                    break;
                };
                self.add(command);
            }
        };
        let _ = timeout_at(deadline, filling).await;
    }
}

/// Runs `commands` until their channel closes, with one call of `read` and `commit` for each group.
pub(super) async fn run_in_groups<R: Future<Output = ()>, C: Future<Output = ()>>(
    mut commands: mpsc::Receiver<Command>,
    read: impl Fn(Vec<Read>) -> R,
    commit: impl Fn(Vec<Commit>) -> C,
) {
    let mut writers = Writers::default();
    let mut group = Group::default();
    loop {
        if group.reads.is_empty() {
            let Some(first) = commands.recv().await else {
                return;
            };
            group.add(first);
        }

        // A commit may have waited already, as a read.
        let oldest = group
            .reads
            .first()
            .map_or_else(Instant::now, |read| read.submitted_at + READ_WAIT);
        let wants_reads = |group: &Group| {
            let is_in_group =
                |space: &ContentId| group.reads.iter().any(|read| read.space == *space);
            group.commits.is_empty() && writers.expect_more(is_in_group, Instant::now())
        };
        group.fill(&mut commands, oldest, wants_reads).await;

        let has_several_spaces = group
            .reads
            .array_windows()
            .any(|[one, next]| one.space != next.space);
        let expected =
            (has_several_spaces && group.commits.is_empty()).then_some(group.reads.len());
        read(std::mem::take(&mut group.reads)).await;
        if let Some(expected) = expected {
            group.weight = 0;
            let wants_commits = |group: &Group| group.commits.len() < expected;
            group
                .fill(&mut commands, Instant::now() + COMMIT_WAIT, wants_commits)
                .await;
        }

        let commits = std::mem::take(&mut group.commits);
        let spaces: Vec<_> = commits.iter().map(|commit| commit.batch.space).collect();
        commit(commits).await;
        let now = Instant::now();
        for space in spaces {
            writers.record(space, now);
        }
        for reply in group.settled.drain(..) {
            let _ = reply.send(Ok(()));
        }
        group.weight = group
            .reads
            .iter()
            .map(|read| query_weight(&read.query))
            .sum();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use store::{Holder, Lease, Shard, SpaceBatch};
    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;
    use crate::batcher::{CommitOutcome, QueuedCommit, submit};

    /// Starts a lane on a database that takes no time, and counts its transactions.
    fn start_lane() -> (mpsc::Sender<Command>, Arc<AtomicUsize>) {
        let (lane, commands) = mpsc::channel(1_024);
        let transactions = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&transactions);
        let read = |reads: Vec<Read>| async {
            for read in reads {
                read.reply.send(Ok(rows::RowSet::default())).unwrap();
            }
        };
        let commit = move |commits: Vec<Commit>| {
            counter.fetch_add(usize::from(!commits.is_empty()), Ordering::Relaxed);
            for commit in commits {
                assert!(commit.reply.send(Ok(CommitOutcome::Committed)).is_ok());
            }
            std::future::ready(())
        };
        tokio::spawn(run_in_groups(commands, read, commit));
        (lane, transactions)
    }

    /// Reads and commits like a space, and returns how long that took on the paused clock.
    async fn write(lane: &mpsc::Sender<Command>, space: u8) -> Duration {
        let space = ContentId::of(&[space]);
        let submitted_at = Instant::now();
        let (reply, rows) = oneshot::channel();
        let read = Read {
            space,
            query: rows::RowQuery::default(),
            reply,
            submitted_at,
        };
        assert!(lane.send(Command::Read(read)).await.is_ok());
        rows.await.unwrap().unwrap();

        let commit = |reply| {
            Command::Commit(Commit {
                lease: Lease {
                    shard: Shard(0),
                    holder: Holder([0; 16]),
                    term: 1,
                },
                batch: SpaceBatch::new(space, rows::Batch::default()),
                span: tracing::Span::none(),
                reply,
                _queued: QueuedCommit::new(&Arc::default(), space),
            })
        };
        assert!(submit(lane, commit).await.is_ok());
        submitted_at.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_writer_waits_for_no_timer_even_in_a_loop() {
        let (lane, _) = start_lane();
        for _ in 0..100 {
            assert_eq!(write(&lane, 1).await, Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_write_waits_over_5_ms_and_many_writers_share_their_commits() {
        const WRITES: usize = 50;
        for spaces in [2, 3, 5, 9, 40, 200] {
            let (lane, transactions) = start_lane();
            let writers = (0..spaces).map(|space| {
                let lane = lane.clone();
                let mut rng = StdRng::seed_from_u64(u64::from(spaces) << 8 | u64::from(space));
                // Space 0 is a heavy tenant, which writes again at once.
                let longest_pause = if space == 0 { 1 } else { 40_000 };
                async move {
                    for _ in 0..WRITES {
                        sleep(Duration::from_micros(rng.random_range(0..longest_pause))).await;
                        let waited = write(&lane, space).await;
                        assert!(waited <= Duration::from_millis(5), "{spaces}: {waited:?}");
                    }
                }
            });
            futures::future::join_all(writers.map(tokio::spawn))
                .await
                .into_iter()
                .for_each(Result::unwrap);

            let group = usize::from(spaces) * WRITES / transactions.load(Ordering::Relaxed);
            assert!(group >= usize::from(spaces) / 10, "{spaces}: {group}");
        }
    }
}
