//! The files of a version that arrives withdrawn are fetched once it stands, despite crashes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::TestWorker;
use crate::support::file_source::{FileSource, file_contents, named_file, version_with_files};
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

/// A guest's version that references a file. A founder removes the guest and then steps down
/// without having seen the removal, which strikes it.
struct Scenario {
    space: Constitution,
    file: Vec<u8>,
    removal: Object,
    written: Object,
    step_down: Object,
}

impl Scenario {
    fn new() -> Scenario {
        let one = key(1);
        let other = key(3);
        let guest = key(2);
        let space = space(&[&one, &other], &[&guest]);
        let file = file_contents(300_000, 1);
        let mut signer = VersionSigner::new(guest.clone(), &space);
        let mut one = VersionSigner::new(one, &space);
        Scenario {
            removal: one.remove(&guest.did(), &[]),
            written: version_with_files(
                &mut signer,
                &Draft::first("a", "one"),
                &[named_file(&file)],
            ),
            step_down: one.step_down(&[]),
            space,
            file,
        }
    }

    /// Reinstates the version and crashes after `steps` writes. Returns false if the file was
    /// stored first.
    async fn run_until_crash(&self, steps: usize, takes_effect: bool) -> (tempfile::TempDir, bool) {
        let mut host = TestWorker::start(config()).await;
        host.host_space(&self.space).await;
        host.front.join(1, self.space.id(), key(3).did()).await;
        for version in [&self.removal, &self.written] {
            host.front.push(1, version).await;
            assert_eq!(host.front.next_stored(1).await, [version_id(version)]);
        }
        let store = Arc::clone(&host.store);
        let id = self.space.id();
        let pending = store.files_to_fetch(&id, None, 1).await.unwrap();
        assert!(pending.files.is_empty(), "the version is withdrawn");
        let faults = &store.middleware;
        faults
            .last_takes_effect
            .store(takes_effect, Ordering::SeqCst);
        faults.steps_left.store(steps, Ordering::SeqCst);
        host.front.push(1, &self.step_down).await;
        let is_killed = tokio::select! {
            () = faults.killed.notified() => true,
            () = self.wait_until_stored(&mut host) => false,
        };
        (host.folder, is_killed)
    }

    /// Checks that a restarted host fetches the file.
    async fn check_recovery(&self, folder: tempfile::TempDir) {
        let mut host = TestWorker::restart(folder, config(), "db").await;
        host.front.join(1, self.space.id(), key(3).did()).await;
        // The device resends its unacknowledged version.
        host.front.push(1, &self.step_down).await;
        self.wait_until_stored(&mut host).await;
        let embargoed = host
            .store
            .embargoed_versions(&self.space.id(), None, 1)
            .await;
        assert!(embargoed.unwrap().is_empty());
    }

    async fn wait_until_stored(&self, host: &mut TestWorker) {
        let store = Arc::clone(&host.store);
        let space = self.space.id();
        let mut source = FileSource::new(std::slice::from_ref(&self.file));
        let is_stored = async |_: &FileSource| {
            let stored_file = store.stored_file(&space, &named_file(&self.file).id).await;
            stored_file.unwrap().is_some()
        };
        source.serve_until(&mut host.front, 1, is_stored).await;
    }
}

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    }
}

#[test]
#[ignore = "slow"]
fn files_of_a_reinstated_version_are_fetched_despite_a_crash_at_any_step() {
    let scenario = Scenario::new();
    for steps in 0.. {
        for takes_effect in [false, true] {
            // Shutting down the runtime simulates a crash.
            let runtime = Runtime::new().unwrap();
            let (folder, is_killed) =
                runtime.block_on(scenario.run_until_crash(steps, takes_effect));
            runtime.shutdown_timeout(Duration::from_secs(60));
            Runtime::new()
                .unwrap()
                .block_on(scenario.check_recovery(folder));
            if !is_killed && !takes_effect {
                assert!(
                    steps >= 3,
                    "the change, the file references and the file are each written"
                );
                return;
            }
        }
    }
}
