//! Damages objects and rows at random, makes reads fail or lie, and deletes and hosts the space
//! again, while the worker repairs it.
//!
//! A fault never destroys the last copy of a version, so every version must stay recoverable
//! throughout. `REPAIR_SEEDS=100..200` selects the seeds.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt, stream};
use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use testkit::eventually;
use testkit::signer::version_id;

use super::world::{
    World, connect, copy_back, flip_bit, kinds, run_sql, segment_ids, segments, snapshot,
};
use crate::support::file_source::file_contents;
use crate::support::files;

const STEPS: usize = 16;

/// A run mostly waits for the clock and for backoffs.
const CONCURRENT_SEEDS: usize = 40;

/// How long a device waits for an answer while faults are injected.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Model {
    /// The acknowledged versions of the space's current life.
    versions: BTreeSet<ContentId>,
    /// Its stored files, each with whether a fault has damaged the content.
    files: Vec<(Vec<u8>, bool)>,
    /// The versions that were deleted with the space.
    deleted: BTreeSet<ContentId>,
    /// The bucket's objects before the last deletion.
    outdated: Vec<(PathBuf, Vec<u8>)>,
    is_retained: bool,
    /// The steps so far, for the failure message.
    log: Vec<&'static str>,
}

/// The versions with a row that no fault has changed, in the space or in a quarantined copy.
async fn intact_rows(world: &World) -> BTreeSet<ContentId> {
    let sql = "SELECT v.id FROM versions v JOIN spaces s USING (space)
        WHERE s.deleting_since IS NULL AND length(v.envelope) > 1";
    let ids: Vec<Vec<u8>> = connect(world.root()).column(sql).await;
    ids.into_iter()
        .map(|id| ContentId::from_digest(id.try_into().unwrap()))
        .collect()
}

/// Whether the row and the metadata backup are both intact and current, so that one may be damaged.
async fn has_both_copies_of_metadata(world: &World) -> bool {
    let Some(row) = world
        .host
        .store
        .kept_space(&world.space.id())
        .await
        .unwrap()
    else {
        return false;
    };
    let objects = bucket::FolderStore::open(world.root().join("bucket"), "reader").await;
    let bucket = backup::HostBucket::new(std::sync::Arc::new(objects.unwrap()), "").unwrap();
    let backup = bucket.get_metadata(&world.space.id()).await;
    backup.is_ok_and(|backup| {
        backup.revision == row.revision && backup.constitution == row.constitution
    })
}

fn stop_faults(world: &World) {
    world.provider.disable_faults();
    world.provider.corrupt_reads(0);
    world.provider.flip_bits(0);
}

impl Model {
    /// Takes one random step, and returns its name.
    async fn step(&mut self, world: &mut World, rng: &mut StdRng) -> &'static str {
        match rng.random_range(0..16) {
            0..3 => {
                let size = if rng.random() {
                    rng.random_range(100..2_000)
                } else {
                    0
                };
                let file = file_contents(size, rng.random());
                let version = world.record(&file);
                if world.try_write(&version, &file, OPERATION_TIMEOUT).await {
                    self.versions.insert(version_id(&version));
                    self.files.extend((size > 0).then_some((file, false)));
                }
                "write"
            }
            3 => {
                let _ = tokio::time::timeout(OPERATION_TIMEOUT, world.host.control.flush()).await;
                "flush"
            }
            4 | 5 => self.damage_object(world, rng).await,
            6 | 7 => self.damage_row(world, rng).await,
            8 => {
                if let Some((file, is_damaged)) = self.files.last_mut() {
                    let copies = world.copies_of(file);
                    if rng.random() {
                        copies.iter().for_each(|copy| flip_bit(copy));
                        *is_damaged = true;
                    } else {
                        copies
                            .iter()
                            .for_each(|copy| drop(fs::remove_file(copy.with_extension("list"))));
                    }
                }
                "damage a file"
            }
            9 => {
                world.provider.enable_faults();
                "random faults"
            }
            10 => {
                match rng.random_range(1..200) {
                    reads if reads % 3 == 0 => world.provider.corrupt_reads(reads),
                    reads => world.provider.flip_bits(reads),
                }
                "corrupt reads"
            }
            11 => {
                stop_faults(world);
                "stop faults"
            }
            12 if self.is_retained => {
                world.host_space().await;
                self.is_retained = false;
                "host"
            }
            12 if has_both_copies_of_metadata(world).await => {
                world
                    .host
                    .control
                    .unhost_space(world.space.id())
                    .await
                    .unwrap();
                self.is_retained = true;
                "retain"
            }
            _ => {
                world.host.control.request_scrub(&[]).await.unwrap();
                // The next steps then meet the scrub at different points.
                tokio::time::sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
                "scrub"
            }
        }
    }

    async fn damage_object(&self, world: &World, rng: &mut StdRng) -> &'static str {
        let rows = intact_rows(world).await;
        let mut objects = segments(world.root());
        objects.retain(|path| {
            segment_ids(path)
                .iter()
                .all(|id| rows.contains(id) || self.deleted.contains(id))
        });
        if has_both_copies_of_metadata(world).await && !self.is_retained {
            objects.push(world.document());
        }
        // Without its marker, nothing tells that an outdated object is deleted data.
        if self.deleted.is_empty() {
            objects.extend(files(world.root().join("bucket/host/writers")));
        }
        match objects.choose(rng) {
            // A repair rewrites a missing marker, but does not read one that is present.
            Some(path)
                if rng.random() && !path.starts_with(world.root().join("bucket/host/writers")) =>
            {
                flip_bit(path)
            }
            Some(path) => drop(fs::remove_file(path)),
            None => {}
        }
        "damage an object"
    }

    async fn damage_row(&self, world: &World, rng: &mut StdRng) -> &'static str {
        let backed_up: Vec<_> = world.backed_up().into_iter().collect();
        let id = backed_up
            .choose(rng)
            .map(|id| minca_record::hex::encode(id.digest()));
        let version = format!("id = x'{}'", id.unwrap_or_default());
        let (name, sql) = match rng.random_range(0..7) {
            0 => (
                "corrupt a version",
                format!("UPDATE versions SET envelope = x'00' WHERE {version}"),
            ),
            1 => (
                "delete a version",
                format!("DELETE FROM versions WHERE {version}"),
            ),
            2 => ("delete the heads", "DELETE FROM records".to_owned()),
            3 => ("delete the segment rows", "DELETE FROM segments".to_owned()),
            4 => (
                "corrupt the sums",
                "UPDATE runs SET sum = zeroblob(32)".to_owned(),
            ),
            5 if !self.is_retained && has_both_copies_of_metadata(world).await => (
                "corrupt the constitution",
                "UPDATE spaces SET constitution = x'7b7d'".to_owned(),
            ),
            _ => ("delete the file rows", "DELETE FROM files".to_owned()),
        };
        world.sql(&sql).await;
        name
    }

    /// Takes a step that needs the bucket to work.
    async fn major_step(&mut self, mut world: World, rng: &mut StdRng) -> World {
        stop_faults(&world);
        let has_row = world
            .host
            .store
            .kept_space(&world.space.id())
            .await
            .unwrap()
            .is_some();
        if !has_row {
            world.repair().await;
        }

        if self.deleted.is_empty() || rng.random_ratio(1, 3) {
            self.log.push("delete and host again");
            world.host.control.flush().await.ok();
            // A repair first, so that the outdated copy has its markers.
            world.repair().await;
            self.outdated = snapshot(world.root());

            self.deleted
                .extend(intact_rows(&world).await.union(&self.versions));
            world.delete_space().await;
            (self.versions, self.files, self.is_retained) = Default::default();
            world.host_space().await;
            let file = file_contents(100, rng.random());
            self.versions.insert(world.write_record(&file).await);
            self.files.push((file, false));
            return world;
        }

        if rng.random() {
            self.log.push("copy outdated objects back");
            return world.restart(async |_| copy_back(&self.outdated)).await;
        }

        let is_backed_up = self.versions.is_subset(&world.backed_up());
        if is_backed_up && !self.is_retained && has_both_copies_of_metadata(&world).await {
            self.log.push("lose the space's row");
            return world
                .restart(async |root| run_sql(root, "DELETE FROM spaces").await)
                .await;
        }
        world
    }

    /// No repair may reduce what can be recovered, or bring deleted data back.
    async fn assert_nothing_lost(&self, world: &World) {
        // A version can move from one side to the other between two looks.
        let mut recoverable = intact_rows(world).await;
        assert!(
            recoverable.is_disjoint(&self.deleted),
            "deleted data is back"
        );
        for _ in 0..2 {
            recoverable.extend(world.backed_up());
            recoverable.extend(intact_rows(world).await);
        }
        assert!(self.versions.is_subset(&recoverable), "a version is lost");
        for (file, is_damaged) in &self.files {
            let is_good =
                |path: &PathBuf| *is_damaged || fs::read(path).is_ok_and(|bytes| bytes == *file);
            assert!(world.copies_of(file).iter().any(is_good), "a file is lost");
        }
    }

    /// Everything with one intact copy must be served and backed up.
    async fn assert_repaired(&self, world: &mut World) {
        stop_faults(world);
        // The first request may meet a scrub that has used up its passes on the faults.
        world.repair().await;
        world.host_space().await;
        let mut remaining = kinds(&world.repair().await.remaining);
        // Nothing tells what a corrupt segment held once its row is gone.
        remaining.retain(|kind| kind != "segment/devices");
        let has_damaged_file = self.files.iter().any(|(_, is_damaged)| *is_damaged);
        remaining.retain(|kind| !(has_damaged_file && kind == "file/devices"));
        assert_eq!(remaining, [""; 0], "differences remain");
        self.assert_nothing_lost(world).await;
        assert!(
            self.versions.is_subset(&world.served().await),
            "a version is not served"
        );
        for (file, _) in self.files.iter().filter(|(_, is_damaged)| !is_damaged) {
            assert!(world.download(file).await == *file, "a file is not served");
        }
        eventually!(world.host.control.flush().await.is_ok());
        eventually!(self.versions.is_subset(&world.backed_up()));
        assert!(
            world.backed_up().is_disjoint(&self.deleted),
            "the bucket has deleted data"
        );
        assert!(
            has_both_copies_of_metadata(world).await,
            "the metadata is not backed up"
        );
    }
}

/// Prints the steps of a run that fails.
struct Run(u64, Model);

impl Drop for Run {
    #[expect(
        clippy::print_stderr,
        reason = "the test is panicking, and this explains how"
    )]
    fn drop(&mut self) {
        if !self.1.log.is_empty() {
            eprintln!("seed {} failed after {:?}", self.0, self.1.log);
        }
    }
}

async fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = World::start(seed).await;
    let Run(_, model) = &mut Run(seed, Model::default());
    for size in [0, 500] {
        let file = file_contents(size, 0);
        model.versions.insert(world.write_record(&file).await);
        model.files.extend((size > 0).then_some((file, false)));
    }
    for _ in 0..STEPS {
        if rng.random_ratio(1, 6) {
            world = Box::pin(model.major_step(world, &mut rng)).await;
        } else {
            let step = Box::pin(model.step(&mut world, &mut rng)).await;
            model.log.push(step);
        }
        model.assert_nothing_lost(&world).await;
    }
    Box::pin(model.assert_repaired(&mut world)).await;
    model.log.clear();
}

async fn run_seeds(default: Range<u64>) {
    let selected = std::env::var("REPAIR_SEEDS").ok().map(|text| {
        let (start, end) = text.split_once("..").expect("REPAIR_SEEDS is a range");
        start.parse().unwrap()..end.parse().unwrap()
    });
    // Each run has a runtime, so that a failure ends its worker's tasks.
    let start = |seed| {
        tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime.unwrap().block_on(Box::pin(run(seed)));
        })
    };
    let runs = stream::iter(selected.unwrap_or(default)).map(start);
    let results: Vec<_> = runs.buffer_unordered(CONCURRENT_SEEDS).collect().await;
    let failed = results.iter().filter(|result| result.is_err()).count();
    assert_eq!(failed, 0, "{failed} of {} seeds failed", results.len());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn no_repair_reduces_what_can_be_recovered() {
    run_seeds(0..4).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn no_repair_reduces_what_can_be_recovered_with_many_seeds() {
    run_seeds(4..testkit::sample_or_all(24, 84)).await;
}
