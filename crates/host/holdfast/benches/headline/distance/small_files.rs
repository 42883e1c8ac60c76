//! Downloads of many small files by a distant device, with hub and with the client library.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures::{StreamExt, stream};
use minca_client::{Client, Visibility};
use serde_json::Value;

use super::files::{SMALL_FILE_BYTES, SMALL_FILES, sync};
use super::setup::{Bucket, DistantHost};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::{Run, scaled};

const CONCURRENT_CALLS: usize = 64;

/// The round trips of `hub clone`, if each file has its own pack.
pub(crate) async fn clone(run: Run, report: &mut Report) {
    let count = scaled(SMALL_FILES, run.scale);
    let distant = DistantHost::start(run.backend, Bucket::Local);
    let [writer, reader] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [writer, reader] = [writer.path(), reader.path()];

    hub(writer, &["init", "--host", &distant.link.http_url()]).await;
    for number in 0..count {
        let path = writer.join("work").join(number.to_string());
        fs::write(path, random_content()).unwrap();
        hub(writer, &["record"]).await;
    }
    hub(writer, &["sync"]).await;
    let invite = hub(writer, &["invite"]).await;

    let arguments = ["clone", invite["invite"].as_str().unwrap()];
    let (_, timing) = distant.link.measure(hub(reader, &arguments)).await;
    for number in 0..count {
        let read = |home: &Path| fs::read(home.join("work").join(number.to_string())).unwrap();
        assert!(read(reader) == read(writer));
    }

    let target = (count == SMALL_FILES).then_some(AtMost(70.0));
    let measure = format!("{count} files, round trips");
    report.add(&measure, timing.round_trips(), target);
    report.add(
        "elapsed time / round-trip time",
        timing.elapsed_rtts(),
        None,
    );
}

/// Runs hub in the directory `work` of `home`, and returns its JSON output.
async fn hub(home: &Path, arguments: &[&str]) -> Value {
    let built = Path::new(env!("CARGO_BIN_EXE_holdfast")).with_file_name("hub");
    let binary = std::env::var_os("HUB").map_or(built, PathBuf::from);
    assert!(binary.is_file(), "run `cargo build --release -p hub`");
    let work = home.join("work");
    fs::create_dir_all(&work).unwrap();

    let mut command = Command::new(binary);
    command.arg("-C").arg(work).args(arguments).arg("--json");
    command.env("HOME", home).env("XDG_DATA_HOME", home);
    command.env("HOLDFAST_MEMBER_STATE", home.join("state"));
    command.env("HOLDFAST_PASSPHRASE", "");
    command.env_remove("HOLDFAST_MEMBER");

    let output = tokio::task::spawn_blocking(move || command.output());
    let output = output.await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The round trips of concurrent calls of `download_file`.
pub(crate) async fn thumbnails(run: Run, report: &mut Report) {
    let count = scaled(SMALL_FILES, run.scale);
    let distant = DistantHost::start(run.backend, Bucket::Local);
    let directory = tempfile::tempdir().unwrap();
    let writer = distant.subscribe(directory.path()).await;
    let source = writer.found("Files", Visibility::Private).unwrap();
    for number in 0..count {
        let content = random_content();
        let written = source.write_file("app.file", &number.to_string(), &mut &content[..]);
        written.unwrap();
    }
    sync(&source).await;
    let invite = source.members().invite(None).unwrap();

    for (mode, is_background) in [("background sync", true), ("no background sync", false)] {
        let directory = tempfile::tempdir().unwrap();
        let reader = Client::open_or_create(directory.path(), None).unwrap();
        let space = Box::pin(reader.join(&invite.text)).await.unwrap();
        if is_background {
            reader.start_syncing().unwrap();
        }
        space.until_synced().await.unwrap();
        let files = space.absent_files().unwrap();
        assert_eq!(files.len(), count);

        let downloads = stream::iter(files).for_each_concurrent(CONCURRENT_CALLS, |file| {
            let space = &space;
            async move { space.download_file(file).await.unwrap() }
        });
        let ((), timing) = distant.link.measure(downloads).await;
        assert_eq!(space.absent_files().unwrap(), []);

        let target = (count == SMALL_FILES).then_some(AtMost(40.0));
        let measure = format!("{count} files, {mode}, round trips");
        report.add(&measure, timing.round_trips(), target);
        report.add(
            "elapsed time / round-trip time",
            timing.elapsed_rtts(),
            None,
        );
    }
}

fn random_content() -> Vec<u8> {
    let mut content = vec![0; SMALL_FILE_BYTES];
    rand::fill(&mut content[..]);
    content
}
