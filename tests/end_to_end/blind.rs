//! What a host that keeps an account's spaces can read of them: next to nothing.

use std::path::Path;

use tempfile::tempdir;

use crate::carried::member;
use crate::served::Served;

/// Whether any file in a folder holds these bytes.
fn files_hold(folder: &Path, text: &str) -> bool {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.into_iter().any(|entry| {
        if entry.file_type().unwrap().is_dir() {
            return files_hold(&entry.path(), text);
        }
        // The running host may have renamed a temporary file.
        let bytes = std::fs::read(entry.path()).unwrap_or_default();
        bytes.windows(text.len()).any(|it| it == text.as_bytes())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_memory_nor_disk_of_a_host_has_what_members_wrote() {
    let (data, temporary) = (tempdir().unwrap(), tempdir().unwrap());
    let flags = ["--hosting-enabled", "true", "--hosting-free", "true"];
    let host = Served::start(data.path(), &flags);
    let url = format!("http://{}", host.listening);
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
    // The collection's name is on the outside, and shows that this would find what is there.
    assert!(host.memory_holds("app.seen") && files_hold(data.path(), "app.seen"));
    for text in hidden {
        assert!(!host.memory_holds(text), "memory has {text:?}");
        assert!(!files_hold(data.path(), text), "the disk has {text:?}");
    }
    host.kill();
}
