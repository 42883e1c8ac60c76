//! Support requests through `holdfast admin`, judged by what devices see and by what the host
//! stores.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use minca_client::advanced::replica::Replica;
use minca_record::content_id::ContentId;
use serde_json::Value;
use server::storage::recovery;
use tempfile::TempDir;
use testkit::sqlite::Database;
use testkit::{eventually, eventually_eq};

use crate::support::{
    BINARY, Kit, Operator, back_up, delete_database, edit_space, files_below, member, now,
    open_folder, output_text, recover, roll_back, run_holdfast, try_member, verify,
    write_file_record,
};

/// A host that keeps its address across restarts, and the folders of its users.
struct Fixture {
    kit: Kit,
    operator: Operator,
    folder: TempDir,
    _port: testkit::port::ReservedPort,
}

/// A user with one space, which has a note and a file.
struct User {
    folder: PathBuf,
    account: String,
    space: String,
    recovery_code: String,
}

impl Fixture {
    async fn start(flags: &[&str]) -> Fixture {
        let port = testkit::port::reserve_port();
        let listen = format!("--listen={}", port.address());
        let kit =
            Kit::start_with(&[&[&*listen, "--hosting-review-interval=1s"], flags].concat()).await;
        Fixture {
            operator: Operator::new(&kit),
            kit,
            folder: tempfile::tempdir().unwrap(),
            _port: port,
        }
    }

    async fn new_user(&self, name: &str) -> User {
        let folder = self.folder.path().join(name);
        let field = async |line: &[&str], name: &str| {
            let output: Value = serde_json::from_str(&member(&folder, line).await).unwrap();
            output[name].as_str().unwrap().to_owned()
        };
        let recovery_code = field(&["init", "--json"], "recoveryCode").await;
        let space = field(&["found", name, "--json"], "id").await;
        member(&folder, &["write", "app.note", "\"first note\""]).await;
        let account = open_folder(&folder).account().did().to_string();
        User {
            folder,
            account,
            space,
            recovery_code,
        }
    }

    async fn subscriber(&self, name: &str) -> User {
        let user = self.new_user(name).await;
        let file = self.folder.path().join("file");
        member(&user.folder, &["host", "use", &self.kit.http_url()]).await;
        std::fs::write(&file, name.repeat(30_000)).unwrap();
        member(&user.folder, &["file", "put", file.to_str().unwrap()]).await;
        user
    }

    async fn admin(&self, line: &[&str]) -> String {
        self.operator.run(line).await.unwrap()
    }

    /// Loses the database, and restores it from the bucket.
    async fn restore(&mut self) {
        self.kit.stop().await;
        delete_database(&self.kit);
        assert_eq!(
            recovery::restore(&self.kit.config(), false)
                .await
                .unwrap()
                .unreadable,
            0
        );
        self.restart().await;
    }

    async fn roll_back(&mut self) {
        roll_back(&mut self.kit).await;
        self.restart().await;
    }

    async fn restart(&mut self) {
        self.kit.restart().await;
        assert!(crate::support::sweep(&self.kit).await.ran);
        // Deletions that the restore has held back would otherwise wait for a minute.
        self.kit.restart().await;
    }

    async fn state(&self, space: &str) -> Value {
        self.operator.run_json(&["space", space]).await.remove(0)
    }

    /// The tables and the objects that contain any of `ids`, as text or as bytes.
    async fn traces(&self, ids: &[String]) -> Vec<String> {
        let digests = ids
            .iter()
            .flat_map(|id| ContentId::parse(id))
            .map(|id| id.digest().to_vec());
        let needles: Vec<_> = digests
            .chain(
                ids.iter()
                    .map(|id| id.trim_start_matches("did:key:").into()),
            )
            .collect();
        let matches = |bytes: &[u8]| {
            needles
                .iter()
                .any(|needle| bytes.windows(needle.len()).any(|part| part == needle))
        };
        let database = Database::open(&self.kit.config().data);
        let mut found = Vec::new();
        let tables = "SELECT name FROM sqlite_schema WHERE type = 'table'";
        for table in database.column::<String>(tables).await {
            let mut is_found = false;
            for column in database
                .column::<String>(format!("SELECT name FROM pragma_table_info('{table}')"))
                .await
            {
                let values = format!(r#"SELECT CAST("{column}" AS BLOB) FROM {table}"#);
                let values = database.column::<Option<Vec<u8>>>(values).await;
                is_found |= values.iter().flatten().any(|value| matches(value));
            }
            found.extend(is_found.then_some(table));
        }
        drop(database);
        for file in files_below(&self.kit.bucket()) {
            let name = file.display().to_string();
            let is_match =
                matches(name.as_bytes()) || std::fs::read(&file).is_ok_and(|bytes| matches(&bytes));
            found.extend(is_match.then_some(name));
        }
        found
    }
}

impl User {
    /// The account's DID and the ids of all its spaces.
    fn identifiers(&self) -> Vec<String> {
        let spaces = open_folder(&self.folder).spaces().unwrap().into_iter();
        spaces
            .map(|entry| entry.space.id().to_string())
            .chain([self.account.clone()])
            .collect()
    }

    /// What a new device finds in the space, with only the recovery code.
    async fn recovered_notes(&self, kit: &Kit) -> String {
        let folder = tempfile::tempdir().unwrap();
        let device = folder.path().join("device");
        recover(&device, &kit.http_url(), &self.recovery_code)
            .await
            .unwrap();
        member(&device, &["list", "--space", &self.space]).await
    }
}

fn copy_folder(from: &Path, to: &Path, include: impl Fn(&Path) -> bool) {
    for file in files_below(from) {
        let relative = file.strip_prefix(from).unwrap();
        if include(relative) {
            std::fs::create_dir_all(to.join(relative).parent().unwrap()).unwrap();
            std::fs::copy(&file, to.join(relative)).unwrap();
        }
    }
}

const NONE: [&str; 0] = [];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_erased_account_leaves_no_trace_after_a_rollback_or_a_restore() {
    let mut host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    let bob = host.subscriber("bob").await;
    let ids = ann.identifiers();
    back_up(&host.kit).await;
    host.kit.stop().await;
    let old_bucket = host.folder.path().join("old bucket");
    copy_folder(&host.kit.bucket(), &old_bucket, |_| true);
    host.kit.restart().await;

    let preview = host
        .operator
        .run(&["erase", &ann.account])
        .await
        .unwrap_err();
    assert!(
        preview.contains(&format!("Deletes the space {}", ann.space)) && preview.contains("--yes"),
        "{preview}"
    );
    assert_eq!(host.state(&ann.space).await["state"], "hosted");
    assert!(host.traces(&ids).await.len() > 10);
    host.admin(&["erase", &ann.account, "--yes"]).await;
    eventually_eq!(host.traces(&ids).await, NONE);

    host.roll_back().await;
    eventually_eq!(host.traces(&ids).await, NONE);
    host.restore().await;
    eventually_eq!(host.traces(&ids).await, NONE);

    // The database is lost before the deletion has removed any object.
    host.kit.stop().await;
    let bucket = host.kit.bucket();
    copy_folder(&old_bucket, &bucket, |file| !bucket.join(file).exists());
    host.restore().await;
    eventually_eq!(host.traces(&ids).await, NONE);

    assert!(bob.recovered_notes(&host.kit).await.contains("first note"));
    assert_eq!(host.admin(&["subscriptions"]).await.lines().count(), 1);
    assert_eq!(
        host.admin(&["audit"])
            .await
            .matches("bootstrap  erase did:key")
            .count(),
        1
    );
    host.kit.stop().await;
    let report = verify(&host.kit.config(), &[]).await;
    assert!(report.is_consistent(), "{report:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeating_an_erasure_spares_what_the_account_has_uploaded_since() {
    let mut host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    // This device never learns of the note that is erased.
    let second = host.folder.path().join("second");
    recover(&second, &host.kit.http_url(), &ann.recovery_code)
        .await
        .unwrap();
    member(&ann.folder, &["write", "app.note", "\"erased note\""]).await;
    member(&ann.folder, &["sync"]).await;
    back_up(&host.kit).await;
    host.admin(&["erase", &ann.account, "--yes"]).await;
    eventually_eq!(host.traces(&ann.identifiers()).await, NONE);

    member(
        &second,
        &["write", "app.note", "\"later note\"", "--space", &ann.space],
    )
    .await;
    member(&second, &["host", "use", &host.kit.http_url()]).await;
    for is_rollback in [true, false] {
        if is_rollback {
            host.roll_back().await
        } else {
            host.restore().await
        }
        let notes = ann.recovered_notes(&host.kit).await;
        assert!(
            notes.contains("later note") && !notes.contains("erased note"),
            "{notes}"
        );
    }
}

/// A space that nothing references any more is retained without a metadata backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeating_an_erasure_spares_a_newer_copy_without_a_metadata_backup() {
    let mut host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    back_up(&host.kit).await;
    host.admin(&["erase", &ann.account, "--yes"]).await;
    eventually_eq!(host.traces(&ann.identifiers()).await, NONE);

    member(&ann.folder, &["write", "app.note", "\"later note\""]).await;
    member(&ann.folder, &["host", "use", &host.kit.http_url()]).await;
    host.kit.stop().await;
    let metadata = format!("host/carried/{}.json", ann.space);
    std::fs::remove_file(host.kit.bucket().join(metadata)).unwrap();

    host.roll_back().await;
    eventually_eq!(host.state(&ann.space).await["state"], "hosted");
    let notes = ann.recovered_notes(&host.kit).await;
    assert!(notes.contains("later note"), "{notes}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeating_an_erasure_keeps_what_the_erasure_kept() {
    let mut host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    let bob = host.subscriber("bob").await;
    back_up(&host.kit).await;
    let data = host.kit.config().data;
    let file = host.folder.path().join("space");
    std::fs::write(&file, member(&ann.folder, &["space"]).await).unwrap();
    let added = run_holdfast(&data, &["carry", "add", file.to_str().unwrap()]).await;
    assert!(added.status.success(), "{}", output_text(&added));
    host.admin(&["takedown", &bob.space, "--reason=report", "--yes"])
        .await;
    for user in [&ann, &bob] {
        host.admin(&["erase", &user.account, "--yes"]).await;
    }
    host.admin(&["resume", &bob.space]).await;
    let promised = host.state(&bob.space).await["delete_at"].as_u64().unwrap();

    host.roll_back().await;
    assert_eq!(host.state(&ann.space).await["state"], "hosted");
    assert!(host.state(&bob.space).await["delete_at"].as_u64().unwrap() >= promised);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_that_only_a_takedown_keeps_survives_restores_and_cannot_be_imported() {
    let mut host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    host.admin(&["takedown", &ann.space, "--reason=evidence", "--yes"])
        .await;
    host.admin(&["erase", &ann.account, "--yes"]).await;
    let versions = host.state(&ann.space).await["data"]["versions"].clone();
    assert!(versions.as_u64().unwrap() > 0);
    for _ in 0..2 {
        host.restore().await;
        eventually_eq!(host.state(&ann.space).await["data"]["versions"], versions);
    }

    let data = host.kit.config().data;
    let file = host.folder.path().join("archive");
    let file = file.to_str().unwrap();
    let exported = run_holdfast(&data, &["export", &ann.space, "--to", file]).await;
    assert!(exported.status.success(), "{}", output_text(&exported));
    host.admin(&["takedown", &ann.space, "--reason=done", "--erase", "--yes"])
        .await;
    let imported = output_text(&run_holdfast(&data, &["import", file]).await);
    assert!(imported.contains("is taken down"), "{imported}");
    let is_of_space = |file: &PathBuf| file.display().to_string().contains(&ann.space);
    eventually!(!files_below(&host.kit.bucket()).iter().any(is_of_space));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_takedown_refuses_uploads_and_survives_until_it_is_lifted() {
    let mut host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    back_up(&host.kit).await;

    let takedown = [
        "takedown", &ann.space, "--reason", "ticket 7", "--erase", "--yes",
    ];
    let preview = host.operator.run(&takedown[..5]).await.unwrap_err();
    assert!(
        preview.contains(&format!("deletes the space {}", ann.space)),
        "{preview}"
    );
    host.admin(&takedown).await;
    host.admin(&["suspend", "192.0.2.1"]).await;

    for step in 0..3 {
        match step {
            0 => {}
            1 => host.roll_back().await,
            _ => host.restore().await,
        }

        assert!(
            try_member(&ann.folder, &["sync", "--space", &ann.space])
                .await
                .is_err()
        );
        let status = member(&ann.folder, &["host", "status"]).await;
        assert!(
            status.contains(&format!("taken down the space {}", ann.space))
                && !status.contains("ticket"),
            "{status}"
        );

        eventually_eq!(host.state(&ann.space).await["state"], "taken down");
        let state = host.state(&ann.space).await;
        assert_eq!(
            (&state["suspension"]["reason"], &state["data"]["bytes"]),
            (&"ticket 7".into(), &0.into())
        );
        eventually!(files_below(&host.kit.bucket()).iter().all(|file| {
            let name = file.display().to_string();
            !name.contains(&ann.space) || name.contains("host/carried")
        }));
        assert_eq!(host.admin(&["suspended"]).await.lines().count(), 2);
    }

    // A rollback does not bring back a takedown that was lifted.
    std::fs::remove_file(host.kit.config().data.join("backup")).unwrap();
    back_up(&host.kit).await;

    host.admin(&["resume", &ann.space]).await;
    host.roll_back().await;
    member(&ann.folder, &["sync"]).await;
    assert!(ann.recovered_notes(&host.kit).await.contains("first note"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_host_admits_by_code_and_remembers_its_accounts_and_operators() {
    let flags = [
        "--hosting-approval=true",
        "--hosting-contact=help@host.example",
    ];
    let mut host = Fixture::start(&flags).await;
    let ann = host.new_user("ann").await;
    let url = host.kit.http_url();
    let token_file = host.folder.path().join("token");
    let as_sam = format!("--admin-token-file={}", token_file.display());
    std::fs::write(
        &token_file,
        host.admin(&["operator", "add", "sam", "support"]).await,
    )
    .unwrap();

    let refusal = try_member(&ann.folder, &["host", "use", &url])
        .await
        .unwrap_err();
    let refusal = format!("{refusal:#}");
    assert!(
        refusal.contains("waiting for approval") && refusal.contains("help@host.example"),
        "{refusal}"
    );
    let code = refusal
        .split_once("the code ")
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap();
    assert!(
        host.admin(&["accounts"])
            .await
            .contains(&format!("{}  pending", ann.account))
    );
    assert!(host.operator.run(&["allow", &code[1..]]).await.is_err());
    host.admin(&["allow", code, "--note", "Ann & co", &as_sam])
        .await;
    // Admitting the account again keeps its note.
    host.admin(&["allow", &ann.account, &as_sam]).await;
    member(&ann.folder, &["host", "use", &url]).await;
    assert!(
        host.operator
            .run(&["sweep", &as_sam])
            .await
            .unwrap_err()
            .contains("needs the role admin")
    );

    host.restore().await;
    let accounts = host.admin(&["accounts", &as_sam]).await;
    assert!(accounts.contains("admitted by sam"), "{accounts}");
    assert!(accounts.contains("(Ann & co)"), "{accounts}");
    back_up(&host.kit).await;
    host.admin(&["operator", "revoke", "sam"]).await;
    host.roll_back().await;
    assert!(
        host.operator
            .run(&["accounts", &as_sam])
            .await
            .unwrap_err()
            .contains("rejected the token")
    );
    assert!(
        host.admin(&["audit"])
            .await
            .contains(&format!("sam  allow {}", ann.account))
    );
    assert!(ann.recovered_notes(&host.kit).await.contains("first note"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accounts_export_is_imported_from_standard_input() {
    let host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    let bob = host.subscriber("bob").await;
    let export = run_holdfast(
        &host.kit.config().data,
        &["admin", "export", &ann.account, "--to", "-"],
    )
    .await;
    assert!(export.status.success(), "{}", output_text(&export));
    let text = output_text(&export);
    assert!(text.contains("host/account.json") && !text.contains(&bob.space));
    assert!(host.admin(&["audit"]).await.contains("export did:key"));

    let other = Kit::start().await;
    let mut import = tokio::process::Command::new(BINARY);
    import
        .args(["import", "-", "--data"])
        .arg(other.config().data);
    let mut import = import
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = import.stdin.take().unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut input, &export.stdout)
        .await
        .unwrap();
    drop(input);
    let imported = output_text(&import.wait_with_output().await.unwrap());
    assert!(
        imported.contains(&ann.space) && imported.contains("1 file"),
        "{imported}"
    );
    other.until_restored(3).await;
    assert!(ann.recovered_notes(&other).await.contains("first note"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_export_of_an_account_fails_and_says_why() {
    let host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    let data = host.kit.config().data;
    let client = holdfast::admin_client::AdminClient::new(&data);
    // The console's button sends this request too.
    let path = format!("/admin/subscriptions/{}/export", ann.account);
    let download = async || {
        client
            .download(hyper::Method::POST, &path, Vec::new())
            .await
    };
    download().await.unwrap();

    std::fs::remove_dir_all(host.kit.bucket().join("files")).unwrap();
    let cause = "1 file missing from the bucket";
    assert!(download().await.is_err());
    eventually!(host.admin(&["audit"]).await.contains(cause));
    let archive = host.folder.path().join("ann.tar");
    let archive = archive.to_str().unwrap();
    for to in ["-", archive] {
        let error = host
            .operator
            .run(&["export", &ann.account, "--to", to])
            .await;
        let error = error.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    let audit = host.admin(&["audit"]).await;
    assert_eq!(audit.matches("export incomplete").count(), 2, "{audit}");
    assert_eq!(
        audit.matches("the export is incomplete").count(),
        1,
        "{audit}"
    );
    let line = [
        "admin",
        "export",
        &ann.account,
        "--to",
        "-",
        "--allow-incomplete",
    ];
    let allowed = run_holdfast(&data, &line).await;
    let warning = String::from_utf8(allowed.stderr).unwrap();
    assert!(
        allowed.status.success() && warning.contains(cause),
        "{warning}"
    );

    // The archive has everything else.
    let other = Kit::start().await;
    let imported = run_holdfast(&other.config().data, &["import", archive]).await;
    assert!(imported.status.success(), "{}", output_text(&imported));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_no_device_has_uploaded_does_not_fail_an_export() {
    let host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    let space = ContentId::parse(&ann.space).unwrap();
    let write_and_lose_file = |device: &mut Replica| {
        let (_, file) = write_file_record(device, "app.file", "lost", &mut &b"text"[..], now());
        let id = file.reference.id.to_string();
        for path in files_below(&ann.folder) {
            if path.to_string_lossy().contains(&id) {
                std::fs::remove_file(path).unwrap();
            }
        }
    };
    edit_space(
        &host.kit,
        &open_folder(&ann.folder),
        space,
        write_and_lose_file,
    )
    .await;

    let data = host.kit.config().data;
    for line in [
        &["admin", "export", &ann.account, "--to", "-"][..],
        &["export", &ann.space, "--to", "-"],
    ] {
        let export = run_holdfast(&data, line).await;
        let note = String::from_utf8(export.stderr).unwrap();
        assert!(export.status.success(), "{note}");
        assert!(
            note.contains("1 file that no device has uploaded"),
            "{note}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_follows_the_access_history_and_not_the_pass() {
    let host = Fixture::start(&[]).await;
    let ann = host.subscriber("ann").await;
    let bob = host.subscriber("bob").await;
    let invite = member(&ann.folder, &["invite", "open", "editor"]).await;
    member(&ann.folder, &["sync"]).await;
    member(&bob.folder, &["join", invite.lines().last().unwrap()]).await;
    member(&bob.folder, &["sync"]).await;
    let is_exported = async |id: &str| {
        let line = ["admin", "export", id, "--to", "-"];
        let export = run_holdfast(&host.kit.config().data, &line).await;
        assert!(export.status.success(), "{}", output_text(&export));
        output_text(&export).contains(&format!("{}/", ann.space))
    };

    // Bob's pass keeps the old key, because his device stays offline.
    member(&ann.folder, &["sync"]).await;
    member(&ann.folder, &["key", "change"]).await;
    member(&ann.folder, &["sync"]).await;
    assert!(is_exported(&bob.account).await);

    member(&ann.folder, &["remove", &bob.account]).await;
    member(&ann.folder, &["sync"]).await;
    assert!(!is_exported(&bob.account).await);
    assert!(is_exported(&ann.account).await);
}
