//! A store that does what it is told to do wrong, over one that works.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use store::{Answer, Around, Step, Store, StoreAround, StoreError};
use testkit::eventually;
use tokio::sync::{Notify, Semaphore};

/// See the module's documentation.
pub struct Faulty {
    /// A commit takes a permit first.
    pub commits: Semaphore,
    /// Commits that wait for one.
    pub commits_waiting: AtomicUsize,
    /// The most there were at a time.
    pub most_commits_waiting: AtomicUsize,
    /// A lease can't be renewed.
    pub renews_nothing: AtomicBool,
    /// That a space was read back can't be noted.
    pub restores_nothing: AtomicBool,
    pub fails_lookups: AtomicBool,
    pub panics_at_open: AtomicBool,
    pub panics_at_commit: AtomicBool,
    /// Versions are read once this many may be, and how many wait for that at most at a time.
    pub bulk_reads: Semaphore,
    pub bulk_reads_waiting: AtomicUsize,
    pub most_bulk_reads_waiting: AtomicUsize,
    /// A segment is recorded once it has a permit.
    pub segments: Semaphore,
    pub segments_waiting: AtomicUsize,
    /// After so many steps that write of a space the process is as good as killed.
    pub steps_left: AtomicUsize,
    /// Whether the step it is killed in has its effect all the same.
    pub last_takes_effect: AtomicBool,
    /// Told when it is.
    pub killed: Notify,
}

impl Faulty {
    /// Over a store that works.
    pub fn over(store: Arc<dyn Store>) -> FaultyStore {
        let around = Faulty::new();
        StoreAround { store, around }
    }

    fn new() -> Faulty {
        Faulty {
            commits: Semaphore::new(1_000_000),
            commits_waiting: AtomicUsize::new(0),
            most_commits_waiting: AtomicUsize::new(0),
            renews_nothing: AtomicBool::new(false),
            restores_nothing: AtomicBool::new(false),
            fails_lookups: AtomicBool::new(false),
            panics_at_open: AtomicBool::new(false),
            panics_at_commit: AtomicBool::new(false),
            bulk_reads: Semaphore::new(1_000_000),
            bulk_reads_waiting: AtomicUsize::new(0),
            most_bulk_reads_waiting: AtomicUsize::new(0),
            segments: Semaphore::new(1_000_000),
            segments_waiting: AtomicUsize::new(0),
            steps_left: AtomicUsize::new(usize::MAX),
            last_takes_effect: AtomicBool::new(false),
            killed: Notify::new(),
        }
    }

    /// Takes a step that writes, unless the process is killed before it or in it: then nobody
    /// ever hears of it.
    async fn step<T>(&self, step: impl Future<Output = Answer<T>>) -> Answer<T> {
        let one_less = |left: usize| left.checked_sub(1);
        let (set, get) = (Ordering::SeqCst, Ordering::SeqCst);
        if self.steps_left.fetch_update(set, get, one_less).is_ok() {
            return step.await;
        }
        if self.last_takes_effect.swap(false, set) {
            let _ = step.await;
        }
        self.killed.notify_one();
        std::future::pending().await
    }

    /// Holds up every commit from now on; gives the number of permits to let them go with.
    pub async fn hold_commits(&self) -> usize {
        let free = self.commits.available_permits();
        let all = u32::try_from(free).unwrap();
        self.commits.acquire_many(all).await.unwrap().forget();
        free
    }

    /// Waits until a commit is held up.
    pub async fn until_a_commit_waits(&self) {
        self.until_commits_wait(1).await;
    }

    /// Waits until so many commits are held up.
    pub async fn until_commits_wait(&self, count: usize) {
        eventually!(self.commits_waiting.load(Ordering::SeqCst) >= count);
    }
}

/// Steps of a space in which a process can be killed.
const KILLED_IN: [&str; 9] = [
    "commit",
    "mark_restored",
    "record_segment",
    "begin_file",
    "note_file_part",
    "keep_file",
    "lose_file",
    "begin_deleting_files",
    "end_deleting_files",
];

/// A store that does what it is told to do wrong.
pub type FaultyStore = StoreAround<Faulty>;

impl Around for Faulty {
    async fn around<T: Send>(
        &self,
        step: Step,
        answer: impl Future<Output = Answer<T>> + Send,
    ) -> Answer<T> {
        let is_told = |told: &AtomicBool| told.load(Ordering::SeqCst);
        let panics = |told: &AtomicBool| assert!(!told.swap(false, Ordering::SeqCst), "told to");
        let failed = || Err(StoreError::Unavailable("told to fail".to_owned()));
        match step.name {
            "open" => panics(&self.panics_at_open),
            "door" if is_told(&self.fails_lookups) => return failed(),
            "heartbeat" if is_told(&self.renews_nothing) => return failed(),
            "mark_restored" if is_told(&self.restores_nothing) => return failed(),
            "versions" => {
                let (waiting, most) = (&self.bulk_reads_waiting, &self.most_bulk_reads_waiting);
                take_turn(&self.bulk_reads, waiting, most).await;
            }
            "record_segment" => {
                let most = AtomicUsize::new(0);
                take_turn(&self.segments, &self.segments_waiting, &most).await;
            }
            "commit" => {
                panics(&self.panics_at_commit);
                let (waiting, most) = (&self.commits_waiting, &self.most_commits_waiting);
                take_turn(&self.commits, waiting, most).await;
            }
            _ => {}
        }
        match KILLED_IN.contains(&step.name) {
            true => self.step(answer).await,
            false => answer.await,
        }
    }
}

/// Takes a permit for good, and counts who waits for one.
async fn take_turn(permits: &Semaphore, waiting: &AtomicUsize, most: &AtomicUsize) {
    let before = waiting.fetch_add(1, Ordering::SeqCst);
    most.fetch_max(before + 1, Ordering::SeqCst);
    permits.acquire().await.unwrap().forget();
    waiting.fetch_sub(1, Ordering::SeqCst);
}
