//! Short links, leaving and recovery, with `holdfast member` and a real host.

use std::path::{Path, PathBuf};

use tempfile::TempDir;
use testkit::eventually;

use crate::support::{
    FREE_HOSTING, Kit, create_link, member, recover, register_secrets, run_member, try_member,
};

#[path = "../../../crates/client/minca-client/examples/share_notes.rs"]
#[expect(dead_code, reason = "the example's `main`")]
mod example;

/// A subscriber with one private space.
struct Fixture {
    kit: Kit,
    folders: TempDir,
    owner: PathBuf,
}

impl Fixture {
    async fn start(flags: &[&str]) -> Fixture {
        let kit = Kit::start_with(&[FREE_HOSTING, flags].concat()).await;
        let folders = tempfile::tempdir().unwrap();
        let owner = folders.path().join("owner");
        member(&owner, &["init"]).await;
        member(&owner, &["found", "Notes"]).await;
        member(&owner, &["write", "app.note", "\"hello\""]).await;
        member(&owner, &["host", "use", &kit.http_url()]).await;
        Fixture {
            kit,
            folders,
            owner,
        }
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.folders.path().join(name)
    }

    /// Asserts that joining fails with this message and leaves no folder behind.
    async fn assert_rejected(&self, link: &str, expected: &str) {
        let late = self.folder("late");
        let error = try_member(&late, &["join", link])
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
        assert!(!late.exists());
    }

    async fn finish(mut self) {
        register_secrets(&mut self.kit, &self.owner);
        self.kit.finish().await;
    }
}

async fn join(folder: &Path, link: &str) -> String {
    member(folder, &["join", link]).await;
    member(folder, &["sync"]).await
}

async fn access(folder: &Path) -> serde_json::Value {
    serde_json::from_str(&member(folder, &["access", "--json"]).await).unwrap()
}

async fn open_invites(folder: &Path) -> usize {
    let access = access(folder).await;
    let invites = access["invites"].as_object().unwrap().values();
    invites.filter(|invite| invite["open"] == true).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_admits_guests_until_it_is_closed_or_the_key_changes() {
    let fixture = Box::pin(Fixture::start(&[])).await;
    let owner = &fixture.owner;
    let guest = fixture.folder("guest");
    let viewer = fixture.folder("viewer");
    let link = create_link(owner, &["open", "editor"]).await;
    assert!(link.len() < 70, "{link}");
    let in_url = format!("https://app.example/#invite={link}");
    assert!(join(&guest, &in_url).await.contains("Joined as editor"));
    assert!(member(&guest, &["list"]).await.contains("hello"));
    let view_link = create_link(owner, &["view"]).await;
    assert!(!join(&viewer, &view_link).await.contains("Joined"));
    assert!(member(&viewer, &["list"]).await.contains("hello"));

    let mistyped = format!(
        "{}{}",
        if link.starts_with('A') { 'B' } else { 'A' },
        &link[1..]
    );
    fixture.assert_rejected(&mistyped, "invalid link").await;
    member(owner, &["invite", "close", &link, "--keep-key"]).await;
    member(owner, &["sync"]).await;
    fixture.assert_rejected(&link, "was closed").await;

    let link = create_link(owner, &["open", "editor"]).await;
    assert_eq!(open_invites(owner).await, 1);
    member(owner, &["key", "change"]).await;
    member(owner, &["sync"]).await;
    assert_eq!(open_invites(owner).await, 0);
    for link in [link, view_link] {
        fixture.assert_rejected(&link, "key has changed").await;
    }
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_link_is_rejected_and_its_invite_closed() {
    let fixture = Box::pin(Fixture::start(&[])).await;
    let link = create_link(&fixture.owner, &["open", "editor", "--expires", "1s"]).await;
    eventually!(
        minca_client::advanced::resolve_invite(&link, &[], &[])
            .await
            .is_err()
    );
    fixture.assert_rejected(&link, "has expired").await;
    member(&fixture.owner, &["sync"]).await;
    assert_eq!(open_invites(&fixture.owner).await, 0);
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_invite_is_opened_if_the_host_has_no_mailbox() {
    let fixture = Box::pin(Fixture::start(&["--mailbox-enabled=false"])).await;
    let created = try_member(&fixture.owner, &["invite", "open", "editor", "--link"]).await;
    let error = created.unwrap_err().to_string();
    assert!(
        error.contains("HTTP 404") && error.contains("long invite"),
        "{error}"
    );
    assert_eq!(open_invites(&fixture.owner).await, 0);
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_changes_after_a_guest_leaves() {
    let fixture = Box::pin(Fixture::start(&[])).await;
    let owner = &fixture.owner;
    let guest = fixture.folder("guest");
    join(&guest, &create_link(owner, &["open", "editor"]).await).await;
    member(&guest, &["write", "app.note", "\"goodbye\""]).await;
    member(&guest, &["leave"]).await;
    assert!(member(&guest, &["spaces"]).await.contains("no spaces"));
    member(owner, &["sync"]).await;
    assert!(member(owner, &["list"]).await.contains("goodbye"));
    assert_eq!(access(owner).await["keys"].as_array().unwrap().len(), 2);
    assert_eq!(open_invites(owner).await, 0);
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_subscriber_leaves_only_by_force_and_the_others_learn_the_remedy() {
    let fixture = Box::pin(Fixture::start(&[])).await;
    let owner = &fixture.owner;
    let guest = fixture.folder("guest");
    join(&guest, &create_link(owner, &["open", "editor"]).await).await;
    for command in ["leave", "step-down"] {
        let error = try_member(owner, &[command]).await.unwrap_err().to_string();
        assert!(error.contains("last host"), "{error}");
    }
    member(owner, &["leave", "--force"]).await;

    let url = fixture.kit.http_url();
    let sync = async || {
        let mut out = Vec::new();
        let result = run_member(&guest, &["sync"], &mut out).await;
        result.is_err() && String::from_utf8_lossy(&out).contains(&format!("host use {url}"))
    };
    eventually!(sync().await);
    member(&guest, &["host", "use", &url]).await;
    member(&guest, &["sync"]).await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_from_before_the_subscription_is_recovered() {
    let fixture = Box::pin(Fixture::start(&[])).await;
    let [old, new, film, copy] = ["old", "new", "film", "copy"].map(|name| fixture.folder(name));
    let json = |text: String| serde_json::from_str::<serde_json::Value>(&text).unwrap();
    let account = json(member(&old, &["init", "--json"]).await);
    let code = account["recoveryCode"].as_str().unwrap();
    let url = fixture.kit.http_url();
    let error = recover(&new, &url, code).await.unwrap_err().to_string();
    assert!(error.contains("no data for this account"), "{error}");
    assert!(!new.exists());

    member(&old, &["found", "Films"]).await;
    std::fs::write(&film, vec![7; 3_000_000]).unwrap();
    let put = json(member(&old, &["file", "put", film.to_str().unwrap(), "--json"]).await);
    member(&old, &["host", "use", &url]).await;
    recover(&new, &url, code).await.unwrap();
    member(
        &new,
        &[
            "file",
            "get",
            put["key"].as_str().unwrap(),
            copy.to_str().unwrap(),
        ],
    )
    .await;
    assert!(std::fs::read(copy).unwrap() == std::fs::read(film).unwrap());
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn library_example_runs() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    assert_eq!(
        Box::pin(example::share_notes(&kit.http_url()))
            .await
            .unwrap(),
        2
    );
    kit.finish().await;
}
