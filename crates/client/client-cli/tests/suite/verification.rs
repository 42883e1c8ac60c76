//! Tests of `verify` against a real host and a mirror, whose stored data the tests alter.

use std::fs;
use std::path::{Path, PathBuf};

use minca_client::verification::{Coverage, Loss, Report};
use minca_client::{Client, ContentId, SpaceHandle, Version, files::FileRef};
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use tempfile::TempDir;
use testkit::host_process::RunningHost;

use crate::support::cli::{copy_tree, device_with_notes, open_folder, run_ok, run_with_output};
use crate::support::folders::{SharedFolder, plant};

/// A device with a space that has two records and two files.
struct Fixture {
    host: Option<RunningHost>,
    root: TempDir,
    folder: PathBuf,
    space: ContentId,
    versions: [Version; 2],
    files: [FileRef; 2],
}

impl Fixture {
    async fn new() -> Fixture {
        let (root, folder) = device_with_notes().await;
        let client = Client::new(open_folder(&folder));
        let space = client
            .found("Films", minca_client::Visibility::Private)
            .unwrap();
        let versions = ["a", "b"].map(|text| space.create("app.note", text.into()).unwrap());
        let files = [100, 1_100_000].map(|size| write_file(&space, size).1);
        Fixture {
            host: None,
            root,
            folder,
            space: space.id(),
            versions,
            files,
        }
    }

    async fn with_host() -> Fixture {
        let mut fixture = Fixture::new().await;
        let host = RunningHost::start(&fixture.path("host"), &[]);
        run_ok(
            &fixture.folder,
            &["host", "use", &format!("http://{}", host.address)],
        )
        .await;
        fixture.host = Some(host);
        fixture
    }

    async fn add_mirror(&self) -> PathBuf {
        let mirror = self.path("mirror");
        run_ok(&self.folder, &["mirror", "add", mirror.to_str().unwrap()]).await;
        mirror
    }

    async fn second_device(&self) -> Client {
        let card = self.path("card");
        let card = card.to_str().unwrap();
        run_ok(
            &self.folder,
            &[
                "card",
                card,
                "--with-account",
                "--space",
                &self.space.to_string(),
            ],
        )
        .await;
        run_ok(&self.path("second"), &["join", card]).await;
        Client::new(open_folder(&self.path("second")))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Calls `alter` with the host's data folder while the host is stopped.
    fn alter_host(&mut self, alter: impl FnOnce(&Fixture, &Path)) {
        let host = self.host.take().unwrap();
        let listen = format!("--listen={}", host.address);
        assert!(host.stop());
        alter(self, &self.path("host"));
        self.host = Some(RunningHost::start(&self.path("host"), &[&listen]));
    }

    /// Deletes the first file, and changes one byte of the second.
    fn damage_files(&self, root: &Path) {
        let [deleted, changed] = self.files.map(|file| {
            files_below(root)
                .into_iter()
                .find(|path| path.ends_with(file.id.to_string()))
                .unwrap()
        });
        fs::remove_file(deleted).unwrap();
        let mut bytes = fs::read(&changed).unwrap();
        bytes[600_000] ^= 1;
        fs::write(changed, bytes).unwrap();
    }

    /// Removes the first version from the segments, and the body of the second.
    fn damage_segments(&self, mirror: &Path) {
        for path in files_below(&mirror.join(self.space.to_string())) {
            let Some(name) = SegmentName::parse(path.file_name().unwrap().to_str().unwrap()) else {
                continue;
            };
            let mut segment = SegmentWriter::new();
            for entry in segment_versions(&fs::read(&path).unwrap()) {
                let version = Version::from_json(entry).unwrap();
                let mut object = version.object().clone();
                if version.id() == self.versions[1].id() {
                    object.remove("body");
                }
                if version.id() != self.versions[0].id() {
                    segment.push(&object.canonical());
                }
            }
            let bytes = segment.finish();
            fs::remove_file(&path).unwrap();
            fs::write(
                path.with_file_name(SegmentName::new(name.counter, &bytes).to_string()),
                bytes,
            )
            .unwrap();
        }
    }

    /// Runs `verify --all`, which must fail, and returns its output.
    async fn failed_check(&self) -> String {
        let (output, result) =
            run_with_output(&self.folder, &["verify", "--all", "--timeout=8s"]).await;
        assert!(result.is_err() && !output.contains("intact"), "{output}");
        output
    }

    async fn assert_intact(&self) {
        let (output, result) = run_with_output(&self.folder, &["verify", "--all"]).await;
        assert!(result.is_ok() && output.contains(": intact"), "{output}");
    }

    async fn repair(&self) {
        let (output, result) = run_with_output(
            &self.folder,
            &["verify", "--all", "--repair", "--timeout=8s"],
        )
        .await;
        assert!(result.is_ok(), "{output}");
        self.assert_intact().await;
    }
}

fn write_file(space: &SpaceHandle, size: usize) -> (Version, FileRef) {
    let (version, file) = space
        .write_file("app.file", "film", &mut &vec![7; size][..])
        .unwrap();
    (version, file.reference)
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| files_below(&entry.unwrap().path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn alter_row(data: &Path, statement: &str, version: &Version) {
    let database = rusqlite::Connection::open(data.join("holdfast.sqlite")).unwrap();
    database.pragma_update(None, "foreign_keys", false).unwrap();
    assert_eq!(
        database.execute(
            &format!("{statement} WHERE id = ?1"),
            [version.id().digest()]
        ),
        Ok(1)
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hosts_stub_and_damaged_files_are_found_and_repaired() {
    let mut fixture = Fixture::with_host().await;
    fixture.assert_intact().await;
    fixture.alter_host(|fixture, data| {
        alter_row(
            data,
            "UPDATE versions SET body = NULL, body_bytes = 0",
            &fixture.versions[1],
        );
        fixture.damage_files(data);
    });
    let output = fixture.failed_check().await;
    for loss in [
        Loss::Body(fixture.versions[1].id()),
        Loss::File(fixture.files[0]),
        Loss::File(fixture.files[1]),
    ] {
        assert!(output.contains(&format!("{loss} is missing")), "{output}");
    }
    fixture.repair().await;

    fixture.host = None;
    assert!(
        fixture
            .failed_check()
            .await
            .contains(": not checked (3 spaces)")
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn the_default_check_finds_every_missing_file() {
    let mut fixture = Fixture::with_host().await;
    let mirror = fixture.add_mirror().await;
    let client = Client::new(open_folder(&fixture.folder));
    let space = client.space(fixture.space).unwrap();
    // The sample then has few of the other files' chunks, or none.
    write_file(&space, 40_000_000);
    space.until_synced().await.unwrap();
    let plan = client.plan_verification(Some(fixture.space), Coverage::Sample);
    let plan = plan.await.unwrap();
    let files = fixture.files;
    let delete = |root: &Path| {
        let mut paths = files_below(root);
        paths.retain(|path| files.iter().any(|file| path.ends_with(file.id.to_string())));
        assert_eq!(paths.len(), 2);
        paths.iter().for_each(|path| fs::remove_file(path).unwrap());
    };
    delete(&mirror);
    fixture.alter_host(|_, data| delete(data));
    let mut reports = plan.run(|_| {}).await.unwrap();
    reports.retain(|report| report.space == fixture.space);
    assert_eq!(reports.len(), 2);
    for report in reports {
        assert_eq!(
            &report.lost | &report.repaired,
            files.map(Loss::File).into()
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_missing_version_is_found_although_the_fingerprints_match() {
    let mut fixture = Fixture::with_host().await;
    fixture
        .alter_host(|fixture, data| alter_row(data, "DELETE FROM versions", &fixture.versions[0]));
    let output = fixture.failed_check().await;
    assert!(
        output.contains(&format!("version {} is missing", fixture.versions[0].id())),
        "{output}"
    );
    fixture.repair().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_confirmed_version_that_the_sync_resends_is_a_loss() {
    let mut fixture = Fixture::with_host().await;
    fixture.alter_host(|fixture, data| copy_tree(data, &fixture.path("old")));
    run_ok(
        &fixture.folder,
        &[
            "write",
            "app.note",
            "1",
            "--space",
            &fixture.space.to_string(),
        ],
    )
    .await;
    fixture.assert_intact().await;
    fixture.alter_host(|fixture, data| {
        fs::remove_dir_all(data).unwrap();
        fs::rename(fixture.path("old"), data).unwrap();
    });
    let output = fixture.failed_check().await;
    assert_eq!(output.matches("was lost").count(), 1, "{output}");
    fixture.assert_intact().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_device_without_the_files_checks_them_and_ignores_superseded_versions() {
    let mut fixture = Fixture::with_host().await;
    let second = fixture.second_device().await;
    let first = Client::new(open_folder(&fixture.folder));
    let space = first.space(fixture.space).unwrap();
    let (deleted, _) = write_file(&space, 10);
    space.until_synced().await.unwrap();
    let plan = second
        .plan_verification(Some(fixture.space), Coverage::All)
        .await
        .unwrap();
    space.delete(deleted.key()).unwrap();
    space.until_synced().await.unwrap();
    let reports = plan.run(|_| {}).await.unwrap();
    assert!(reports.iter().all(Report::is_intact), "{reports:?}");
    assert_eq!(
        second
            .space(fixture.space)
            .unwrap()
            .absent_files()
            .unwrap()
            .len(),
        2
    );

    fixture.alter_host(Fixture::damage_files);
    let mut report = plan.run(|_| {}).await.unwrap().pop().unwrap();
    plan.repair(&mut report).await.unwrap();
    assert_eq!(report.lost, [Loss::File(fixture.files[1])].into());
    assert_eq!(report.unconfirmed, [fixture.files[0]].into());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_mirrors_losses_are_reported_although_opening_the_space_replaces_them() {
    let fixture = Fixture::new().await;
    let mirror = fixture.add_mirror().await;
    fixture.assert_intact().await;
    fixture.damage_files(&mirror);
    fixture.damage_segments(&mirror);
    let output = fixture.failed_check().await;
    let versions = fixture
        .versions
        .iter()
        .map(|version| Loss::Version(version.id()));
    for loss in versions.chain(fixture.files.map(Loss::File)) {
        assert!(output.contains(&format!("{loss} was lost")), "{output}");
    }
    fixture.assert_intact().await;

    fs::remove_dir_all(mirror).unwrap();
    assert!(
        fixture
            .failed_check()
            .await
            .contains("not checked: the mirror is not connected")
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_mirror_is_read_despite_its_index_and_repaired_from_a_host() {
    let fixture = Fixture::with_host().await;
    let mirror = fixture.add_mirror().await;
    let client = Client::new(open_folder(&fixture.folder));
    let plan = client
        .plan_verification(Some(fixture.space), Coverage::All)
        .await
        .unwrap();
    fixture.damage_files(&mirror);
    fixture.damage_files(&fixture.folder);
    let mut report = plan.run(|_| {}).await.unwrap().pop().unwrap();
    assert_eq!(report.lost, fixture.files.map(Loss::File).into());
    plan.repair(&mut report).await.unwrap();
    assert!(report.is_intact(), "{report:?}");
}

#[tokio::test]
async fn a_drive_without_an_intact_card_is_not_intact() {
    let shared = SharedFolder::new();
    let id = shared.entry.space.id();
    let drive = shared.path("drive");
    let data = shared.data("a").manage_mirrors(Some(id));
    let folder = data.open(&data.select(None).unwrap(), shared.account.clone());
    let client = Client::new(folder.unwrap());
    client.folder().add_mirror(&drive).unwrap();
    write_file(&client.space(id).unwrap(), 10);
    let verify = async || {
        let plan = client.plan_verification(Some(id), Coverage::All).await;
        plan.unwrap().run(|_| {}).await.unwrap().pop().unwrap()
    };
    assert!(verify().await.is_intact());

    // A directory in its place keeps the device from writing the card again.
    let card = files_below(&drive)
        .into_iter()
        .find(|path| path.ends_with("card"))
        .unwrap();
    fs::remove_file(&card).unwrap();
    plant(&card.join("obstacle"), "");
    let report = verify().await;
    assert!(!report.is_intact());
    assert!(report.not_checked.unwrap().contains("card"));
}

#[tokio::test]
#[ignore = "slow"]
async fn leaving_a_host_does_not_rely_on_a_damaged_local_file() {
    let fixture = Fixture::with_host().await;
    let url = format!("http://{}", fixture.host.as_ref().unwrap().address);
    let client = Client::new(open_folder(&fixture.folder));
    let exclusive = || client.hosts().exclusive_files(&url, Default::default());
    assert!(exclusive().await.unwrap().is_empty());
    fixture.damage_files(&fixture.folder);
    let mut files = exclusive().await.unwrap().remove(0).files;
    files.sort_by_key(|file| file.size);
    assert_eq!(files, fixture.files);
}
