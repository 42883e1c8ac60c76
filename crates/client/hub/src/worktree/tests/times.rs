//! The modification times that a checkout sets, and their later correction.

use super::*;

/// Supplies the same time for every file.
struct DatedBlobs<'a> {
    blobs: &'a mut Blobs,
    time: FileTime,
}

impl Authorship for DatedBlobs<'_> {}

impl BlobSource for DatedBlobs<'_> {
    fn read_target(&mut self, _: BlobId) -> Result<Vec<u8>, Reason> {
        Err(Reason::NotDownloaded)
    }

    fn write_blob(&mut self, blob: BlobId, file: &mut File) -> Result<(), Reason> {
        self.blobs.write_blob(blob, file)
    }

    fn modification_times(&self, files: Vec<(NodeId, BlobId)>) -> HashMap<NodeId, FileTime> {
        let times = files.into_iter().map(|(node, _)| (node, self.time));
        times.collect()
    }
}

fn recorded_time() -> FileTime {
    FileTime::from_nanoseconds(1_433_116_800_123_456_789)
}

fn receive_with_time(tree: &mut Fixture, version: Frontier, time: FileTime) {
    let index = tree.index();
    let projection = tree.projection(&version);
    let target = Target {
        version,
        pinned: false,
    };
    let mut blobs = DatedBlobs {
        blobs: &mut tree.blobs,
        time,
    };
    tree.worktree
        .checkout(
            &index,
            &target,
            &projection,
            &Omissions::default(),
            LocalChanges::Keep,
            &mut blobs,
        )
        .unwrap();
}

fn time_at(tree: &Fixture, path: &str) -> FileTime {
    FileTime::of(&fs::metadata(tree.path(path)).unwrap())
}

#[test]
fn only_a_file_at_a_new_path_gets_its_recorded_time() {
    let mut tree = Fixture::new("edited=1 rotated=2");
    let edited = tree.node("edited");
    let rotated = tree.node("rotated");
    let version = tree.remote(|draft, blobs| {
        draft.set_content(edited, blobs.add("3")).unwrap();
        draft.move_to(rotated, ROOT, "rotated.1").unwrap();
        for name in ["rotated", "new"] {
            let node = draft.create(ROOT, name, Kind::File).unwrap();
            draft.set_content(node, blobs.add("4")).unwrap();
        }
    });
    receive_with_time(&mut tree, version, recorded_time());
    assert_eq!(time_at(&tree, "new"), recorded_time());
    for path in ["edited", "rotated", "rotated.1"] {
        assert!(time_at(&tree, path) > recorded_time(), "{path}");
    }
    assert_eq!(tree.status(), "");

    tree.write("new=5");
    assert_eq!(tree.status(), "*new");
}

#[test]
fn an_estimate_is_corrected_unless_the_file_has_changed() {
    let mut tree = Fixture::new("own=1");
    let version = tree.version("own=1 untouched=2 edited=3");
    receive_with_time(&mut tree, version, FileTime::estimate(1_700_000_000));
    tree.write("edited=4");

    let index = tree.index();
    let files = index.files_with_estimated_times();
    let times: HashMap<_, _> = files.map(|(node, _)| (node, recorded_time())).collect();
    tree.worktree.correct_times(&index, &times);
    assert_eq!(time_at(&tree, "untouched"), recorded_time());
    for path in ["own", "edited"] {
        assert!(time_at(&tree, path) > recorded_time(), "{path}");
    }
    assert_eq!(tree.status(), "*edited");
}
