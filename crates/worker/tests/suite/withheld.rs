//! A version that is withdrawn when it comes has its files fetched once it stands, wherever a worker
//! is killed meanwhile.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::Running;
use crate::support::giver::{Giver, named, naming, stored};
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

    /// Has a host fetch the file once its version stands, until it is killed after so many steps
    /// that write; false where it was done before.
    async fn begun_until(&self, steps: usize, takes_effect: bool) -> (tempfile::TempDir, bool) {
        let mut host = Running::start(config()).await;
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
            () = self.until_kept(&mut host) => false,
        };
        (host.folder, is_killed)
    }

    /// The next host ends with the file.
    async fn gone_on(&self, folder: tempfile::TempDir) {
        let mut host = Running::start_again(folder, config(), "db").await;
        host.front.join(1, self.space.id(), key(3).did()).await;
        // As a device does that hasn't heard that it is stored.
        host.front.push(1, &self.struck).await;
        self.until_kept(&mut host).await;
        let withheld = host.store.withheld(&self.space.id(), None, 1).await;
        assert!(withheld.unwrap().is_empty());
    }

    async fn until_kept(&self, host: &mut Running) {
        let (store, space) = (Arc::clone(&host.store), self.space.id());
        let mut giver = Giver::has(std::slice::from_ref(&self.file));
        let is_kept = async |_: &Giver| {
            let kept = store.kept_file(&space, &named(&self.file).id).await;
            kept.unwrap().is_some()
        };
        giver.give_until(&mut host.front, 1, is_kept).await;
    }
}

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    }
}

#[test]
fn files_of_what_comes_to_stand_are_fetched_wherever_a_worker_is_killed() {
    let it = Withdrawn::new();
    for steps in 0.. {
        for takes_effect in [false, true] {
            // Ends everything that runs, wherever it is.
            let until_killed = Runtime::new().unwrap();
            let (folder, is_killed) = until_killed.block_on(it.begun_until(steps, takes_effect));
            until_killed.shutdown_timeout(Duration::from_secs(60));
            Runtime::new().unwrap().block_on(it.gone_on(folder));
            if !is_killed && !takes_effect {
                assert!(steps >= 3, "the change, the names and the file are written");
                return;
            }
        }
    }
}
