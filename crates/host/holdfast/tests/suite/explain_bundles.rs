//! `holdfast explain` on a constitution file and segment files.

#[allow(dead_code, reason = "the tests of `explain` use the rest")]
#[path = "../../../explain/tests/suite/scenario.rs"]
mod scenario;

use std::path::{Path, PathBuf};

use clap::{CommandFactory, FromArgMatches, Parser};
use holdfast::commands::explain::{ExplainArgs, run};
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_record::segment::{SegmentName, SegmentWriter};
use server::config::{Environment, LoadedConfig};

use scenario::{ALICE, BOB, Scenario, note};

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    explain: ExplainArgs,
}

/// Runs the command and returns its output and warning.
async fn explain(arguments: &[&str]) -> anyhow::Result<(String, Option<String>)> {
    let command = Flags::command().no_binary_name(true);
    let matches = command.try_get_matches_from(arguments)?;
    let args = Flags::from_arg_matches(&matches)?.explain;
    let config = LoadedConfig::load(&matches, &Environment::default())?.config;
    let output = run(&args, &config).await?;
    Ok((output.text, output.warning))
}

fn write_segment(folder: &Path, counter: u64, versions: &[Value]) -> PathBuf {
    let mut segment = SegmentWriter::new();
    for version in versions {
        segment.push(&version.canonical());
    }
    let bytes = segment.finish();
    std::fs::create_dir_all(folder).unwrap();
    let path = folder.join(SegmentName::new(counter, &bytes).to_string());
    std::fs::write(&path, bytes).unwrap();
    path
}

struct BundleFixture {
    folder: tempfile::TempDir,
    constitution: String,
    record: ContentId,
    removal: ContentId,
}

/// Writes a space's segments into nested folders, as in a bucket.
fn bundle_fixture() -> BundleFixture {
    let mut scenario = Scenario::public();
    let bob = scenario.assign(ALICE, &[], BOB, "editor");
    let record = scenario.write(BOB, &[bob], note());
    let removal = scenario.remove(ALICE, &[bob], BOB);
    let folder = tempfile::tempdir().unwrap();
    let constitution = folder.path().join("space.json");
    let json = scenario.space.constitution_json().canonical();
    std::fs::write(&constitution, json).unwrap();
    let versions = scenario.versions.clone();
    write_segment(&folder.path().join("bundle/one"), 1, &versions[..1]);
    scenario.replace_with_stub(record);
    // A stub of the record comes before the whole version.
    let stub = vec![scenario.versions[1].clone(), Value::Null];
    write_segment(&folder.path().join("bundle/two"), 1, &stub);
    write_segment(&folder.path().join("bundle/two"), 2, &versions[1..]);
    BundleFixture {
        constitution: constitution.to_str().unwrap().to_owned(),
        folder,
        record,
        removal,
    }
}

impl BundleFixture {
    fn bundle(&self) -> String {
        self.folder
            .path()
            .join("bundle")
            .to_str()
            .unwrap()
            .to_owned()
    }

    async fn explain(&self, extra_arguments: &[&str]) -> anyhow::Result<(String, Option<String>)> {
        let mut arguments = vec!["--constitution", &*self.constitution];
        arguments.extend(extra_arguments);
        explain(&arguments).await
    }
}

#[tokio::test]
async fn a_folder_of_segments_is_explained_like_a_host() {
    let fixture = bundle_fixture();
    let bundle = fixture.bundle();
    let (overview, warning) = fixture.explain(&[&bundle, "--json"]).await.unwrap();
    assert_eq!(warning, None);
    let overview = from_slice(overview.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
    let heads = overview.as_object().unwrap().get("heads").unwrap();
    assert_eq!(
        heads,
        &Value::from(vec![fixture.removal.to_string().into()])
    );

    let id = fixture.record.to_string();
    let (explanation, _) = fixture
        .explain(&[&bundle, "--id", &id, "--json"])
        .await
        .unwrap();
    let explanation = from_slice(explanation.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
    let explanation = explanation.as_object().unwrap();
    assert_eq!(explanation.get("verdict"), Some(&"withdrawn".into()));
    let record = explanation
        .get("record")
        .and_then(Value::as_object)
        .unwrap();
    assert_eq!(
        record.get("body"),
        Some(&"readable".into()),
        "the whole copy is preferred"
    );
    let (text, _) = fixture.explain(&[&bundle, "--id", &id]).await.unwrap();
    assert!(
        text.contains("withdrawn (author-reduced), by 03 §5.1.4"),
        "{text}"
    );
    assert!(text.contains(&fixture.removal.to_string()), "{text}");
}

#[tokio::test]
async fn corrupt_segments_are_skipped_in_folders_and_rejected_as_arguments() {
    let fixture = bundle_fixture();
    let path = fixture
        .folder
        .path()
        .join("bundle/000009-0000000000000000.seg");
    std::fs::write(&path, b"{\"v\":8,\"versions\":[]}").unwrap();
    std::fs::write(
        fixture.folder.path().join("bundle/notes.txt"),
        b"no segment",
    )
    .unwrap();
    let (_, warning) = fixture.explain(&[&fixture.bundle()]).await.unwrap();
    assert!(warning.unwrap().starts_with("skipped 1 segment:"));
    let error = fixture
        .explain(&[path.to_str().unwrap()])
        .await
        .unwrap_err();
    assert!(error.to_string().contains("not a valid segment"), "{error}");
}

#[tokio::test]
async fn missing_input_gives_a_specific_error() {
    let fixture = bundle_fixture();
    let bundle = fixture.bundle();
    let unknown = ContentId::of(b"unknown").to_string();
    for (arguments, expected) in [
        (&[&*bundle, "--id", &unknown][..], "no version with this id"),
        (&[&*bundle, "--id", "x"], "--id"),
        (&[], "needs segment files"),
        (&["/nowhere/000001-10773071eecc244b.seg"], "/nowhere"),
    ] {
        let error = fixture.explain(arguments).await.unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    }

    let missing_path = fixture
        .folder
        .path()
        .join("nowhere")
        .to_str()
        .unwrap()
        .to_owned();
    for (arguments, expected) in [
        (&[][..], "--space"),
        (&["--space", "x"], "--space"),
        (
            &["--space", &unknown, "--data", &missing_path],
            "data folder",
        ),
        (
            &["--constitution", &missing_path, &bundle],
            "cannot read the space file",
        ),
    ] {
        let error = explain(arguments).await.unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    }

    assert!(
        !Path::new(&missing_path).exists(),
        "explain must not create files"
    );
}
