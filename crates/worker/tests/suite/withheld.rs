//! The files of a version that arrives withdrawn are fetched once it stands, despite crashes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::TestWorker;
use crate::support::file_source::{FileSource, named, naming, stored};
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use store::Store;
use testkit::pen::{Draft, Pen, id_of, key, space};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

/// A guest's version that names a file; a founder removed the guest and stepped down without having
/// seen that, which strikes the removal.
struct Withdrawn {
    space: Constitution,
    file: Vec<u8>,
    removal: Object,
    written: Object,
    struck: Object,
}

impl Withdrawn {
    fn new() -> Withdrawn {
        let (one, other, guest) = (key(1), key(3), key(2));
        let space = space(&[&one, &other], &[&guest]);
        let file = stored(300_000, 1);
        let mut pen = Pen::new(guest.clone(), &space);
        let mut one = Pen::new(one, &space);
        Withdrawn {
            removal: one.remove(&guest.did(), &[]),
            written: naming(&mut pen, &Draft::first("a", "one"), &[named(&file)]),
            struck: one.step_down(&[]),
            space,
            file,
        }
    }

    /// Reinstates the version and crashes after `steps` writes. Returns false if the file was
    /// stored first.
    async fn run_until_crash(&self, steps: usize, takes_effect: bool) -> (tempfile::TempDir, bool) {
        let mut host = TestWorker::start(config()).await;
        host.carry(&self.space).await;
        host.front.join(1, self.space.id(), key(3).did()).await;
        for version in [&self.removal, &self.written] {
            host.front.push(1, version).await;
            assert_eq!(host.front.next_stored(1).await, [id_of(version)]);
        }
        let (store, id) = (Arc::clone(&host.store), self.space.id());
        let wanted = store.files_to_fetch(&id, None, 1).await.unwrap();
        assert!(wanted.files.is_empty(), "it is withdrawn");
        let around = &store.around;
        around
            .last_takes_effect
            .store(takes_effect, Ordering::SeqCst);
        around.steps_left.store(steps, Ordering::SeqCst);
        host.front.push(1, &self.struck).await;
        let is_killed = tokio::select! {
            () = around.killed.notified() => true,
            () = self.until_stored(&mut host) => false,
        };
        (host.folder, is_killed)
    }

    /// Checks that a restarted host fetches the file.
    async fn check_recovery(&self, folder: tempfile::TempDir) {
        let mut host = TestWorker::start_again(folder, config(), "db").await;
        host.front.join(1, self.space.id(), key(3).did()).await;
        // The device resends its unacknowledged version.
        host.front.push(1, &self.struck).await;
        self.until_stored(&mut host).await;
        let withheld = host.store.withheld(&self.space.id(), None, 1).await;
        assert!(withheld.unwrap().is_empty());
    }

    async fn until_stored(&self, host: &mut TestWorker) {
        let (store, space) = (Arc::clone(&host.store), self.space.id());
        let mut source = FileSource::new(std::slice::from_ref(&self.file));
        let is_kept = async |_: &FileSource| {
            let kept = store.kept_file(&space, &named(&self.file).id).await;
            kept.unwrap().is_some()
        };
        source.serve_until(&mut host.front, 1, is_kept).await;
    }
}

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    }
}

#[test]
fn files_of_a_reinstated_version_are_fetched_despite_a_crash_at_any_step() {
    let it = Withdrawn::new();
    for steps in 0.. {
        for takes_effect in [false, true] {
            // Shutting down the runtime simulates a crash.
            let until_killed = Runtime::new().unwrap();
            let (folder, is_killed) =
                until_killed.block_on(it.run_until_crash(steps, takes_effect));
            until_killed.shutdown_timeout(Duration::from_secs(60));
            Runtime::new().unwrap().block_on(it.check_recovery(folder));
            if !is_killed && !takes_effect {
                assert!(steps >= 3, "the change, the names and the file are written");
                return;
            }
        }
    }
}
