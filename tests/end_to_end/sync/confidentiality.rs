//! The host never has the plaintext of private records or files, in memory or on disk.

use std::path::Path;

use tempfile::tempdir;

use crate::support::{FREE_HOSTING, RunningHost, files_below, member};

/// Returns whether any file below `folder` contains `text`.
fn any_file_contains(folder: &Path, text: &str) -> bool {
    files_below(folder).iter().any(|file| {
        // The running host may have renamed a temporary file.
        let bytes = std::fs::read(file).unwrap_or_default();
        bytes
            .windows(text.len())
            .any(|window| window == text.as_bytes())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plaintext_is_in_neither_the_memory_nor_the_disk_of_a_host() {
    let data = tempdir().unwrap();
    let temporary = tempdir().unwrap();
    let host = RunningHost::start(data.path(), FREE_HOSTING);
    let url = format!("http://{}", host.address);
    let [first, second, card] = ["first", "second", "card"].map(|name| temporary.path().join(name));
    let card = card.to_str().unwrap();
    member(&first, &["init"]).await;
    member(&first, &["found", "Notes"]).await;
    member(&first, &["write", "app.seen", "\"nobody else reads this\""]).await;
    member(&first, &["card", card, "--with-account"]).await;
    member(&first, &["host", "use", &url]).await;
    let film = temporary.path().join("film");
    std::fs::write(&film, "nobody else sees this ".repeat(20_000)).unwrap();
    member(&first, &["file", "put", film.to_str().unwrap()]).await;
    member(&second, &["join", card]).await;
    member(&second, &["host", "use", &url]).await;
    let listed = member(&second, &["list"]).await;
    assert!(listed.contains("nobody else reads this"), "{listed}");

    let hidden = ["nobody else reads this", "nobody else sees this"];
    // Positive control: collection names are not encrypted, so the search must find this one.
    assert!(host.memory_contains("app.seen") && any_file_contains(data.path(), "app.seen"));
    for text in hidden {
        assert!(!host.memory_contains(text), "memory has {text:?}");
        assert!(
            !any_file_contains(data.path(), text),
            "the disk has {text:?}"
        );
    }
    host.kill();
}
