//! A bucket that limits the request rate, or that fails the requests for single objects. The
//! commands and the host run as processes, with Garage behind a proxy.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use backup::HostBucket;
use futures::TryStreamExt;
use minca_client::access;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::{Replica, cutoff};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use tempfile::TempDir;
use testkit::bucket_proxy::BucketProxy;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use testkit::port::{ReservedPort, reserve_port};
use testkit::{eventually, eventually_eq};

use crate::support::{
    LOG, RunningHost, Tenant, add_space, assert_not_a_reader, body, expect_failure, expect_success,
    holdfast, member, new_account_with_space, new_device, now, output_text, try_member, try_sync,
};

struct Deployment {
    proxy: BucketProxy,
    /// The same bucket, without the proxy.
    bucket: HostBucket,
    prefix: String,
    flags: Vec<String>,
    data: PathBuf,
    folder: TempDir,
    /// Devices find the host at the same address after a restart.
    port: ReservedPort,
}

impl Deployment {
    fn new() -> Deployment {
        let proxy = BucketProxy::start(garage().address());
        let prefix = fresh_prefix();
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, OWNER.1).unwrap();
        let flags = vec![
            format!("--bucket-url=s3://{BUCKET}/{prefix}"),
            format!("--bucket-endpoint={}", proxy.endpoint()),
            format!("--bucket-region={REGION}"),
            format!("--bucket-key-id={}", OWNER.0),
            format!("--bucket-secret-file={}", secret.display()),
            "--bucket-allow-http=true".to_owned(),
            "--lease-ttl=5s".to_owned(),
            "--hosting-enabled=true".to_owned(),
            "--hosting-free=true".to_owned(),
        ];
        Deployment {
            proxy,
            bucket: HostBucket::new(Arc::new(garage().client()), &prefix).unwrap(),
            prefix,
            flags,
            data: folder.path().join("data"),
            folder,
            port: reserve_port(),
        }
    }

    fn start(&self) -> RunningHost {
        let listen = format!("--listen={}", self.port.address());
        let flags: Vec<_> = self
            .flags
            .iter()
            .chain([&listen])
            .map(String::as_str)
            .collect();
        RunningHost::start(&self.data, &flags)
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = holdfast(&self.data, arguments);
        command.args(&self.flags);
        command
    }

    fn succeeds(&self, arguments: &str) -> bool {
        self.command(arguments).output().unwrap().status.success()
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.data.join(LOG)).unwrap()
    }

    /// Copies the database of the stopped host, for [`Deployment::roll_back`].
    fn save_database(&self) {
        let saved = self.folder.path().join("saved");
        std::fs::copy(self.data.join(store::DATABASE_FILE), saved).unwrap();
    }

    fn roll_back(&self) {
        let saved = self.folder.path().join("saved");
        std::fs::copy(saved, self.data.join(store::DATABASE_FILE)).unwrap();
    }

    fn lose_database(&self) {
        std::fs::remove_file(self.data.join(store::DATABASE_FILE)).unwrap();
    }

    /// The keys that contain `pattern`, without the bucket's prefix.
    async fn keys(&self, pattern: &str) -> Vec<String> {
        let mut keys: Vec<String> = self
            .bucket
            .objects()
            .list_keys()
            .try_collect()
            .await
            .unwrap();
        keys.retain(|key| key.contains(pattern));
        keys
    }

    /// Subscribes a new account, and returns its subscription's id. `name` is its device's folder.
    async fn subscribe(&self, host: &RunningHost, name: &str) -> String {
        let before = self.keys("host/subscriptions/").await;
        let device = self.folder.path().join(name);
        member(&device, &["init"]).await;
        member(&device, &["found", "Notes"]).await;
        member(
            &device,
            &["host", "use", &format!("http://{}", host.address)],
        )
        .await;
        eventually_eq!(
            self.keys("host/subscriptions/").await.len(),
            before.len() + 1
        );

        let keys = self.keys("host/subscriptions/").await;
        let key = keys.iter().find(|key| !before.contains(key)).unwrap();
        let name = key.rsplit('/').next().unwrap().trim_end_matches(".json");
        name.replace("%3A", ":")
    }
}

/// Waits for `condition` for longer than `eventually!`, because failed jobs back off for a minute.
async fn until(mut condition: impl AsyncFnMut() -> bool, limit: Duration) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::time::timeout(limit, wait).await.unwrap();
}

const RETRIES: Duration = Duration::from_secs(300);

fn document_key(space: &ContentId) -> String {
    format!("host/carried/{space}.json")
}

async fn is_admitted(host: &RunningHost, device: &mut Replica) -> bool {
    let opened = Connection::open(&host.url, device, Options::default()).await;
    opened.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttling_slows_the_bulk_jobs_and_fails_none() {
    let (count, limit) = testkit::sample_or_all((1_000, 100), (40_000, 500));
    let deployment = Deployment::new();
    let host = deployment.start();
    let tenant = Tenant::add(deployment.command("carry add"));
    tenant.write(&host.url, "a").await;
    assert!(host.stop());
    deployment.save_database();
    let host = deployment.start();
    tenant.write(&host.url, "b").await;
    assert!(host.stop());
    garage().add_spaces(&deployment.prefix, count).await;
    deployment.proxy.limit_rate(Some(limit));

    // One recovery merges everything. A SQLite host would exit instead of starting another.
    deployment.roll_back();
    deployment.proxy.take_counts();
    let host = deployment.start();
    let counts = deployment.proxy.take_counts();
    assert!(counts.throttled > 0, "{counts:?}");
    assert!(counts.forwarded < count as u64 * 3 / 2, "{counts:?}");
    assert!(deployment.log().contains(&format!("spaces={}", count + 1)));
    assert_eq!(tenant.read(&host.url).await, "a,b");

    let is_restored = async || deployment.log().contains("all spaces are restored");
    until(is_restored, Duration::from_secs(count as u64 / 2)).await;
    assert!(host.stop());
    let log = deployment.log();
    assert!(
        !log.contains("could not be restored") && !log.contains("damaged"),
        "{log}"
    );

    let verified = expect_success(&mut deployment.command("verify"));
    assert!(verified.contains("No differences found"), "{verified}");
    deployment.lose_database();
    expect_success(&mut deployment.command("bucket take-over"));
    let restored = expect_success(&mut deployment.command("restore"));
    assert!(
        restored.contains(&format!("{} scheduled", count + 1)),
        "{restored}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_object_is_waited_for_and_a_failing_one_is_named_and_kept() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let device = deployment.folder.path().join("device");
    deployment.subscribe(&host, "device").await;
    let file = deployment.folder.path().join("file");
    std::fs::write(&file, "content").unwrap();
    member(&device, &["file", "put", file.to_str().unwrap()]).await;
    member(&device, &["sync"]).await;
    eventually!(!deployment.keys("files/").await.is_empty());
    assert!(host.stop());
    let file_key = deployment.keys("files/").await.remove(0);
    let space = file_key.split('/').nth(1).unwrap();
    let segment = deployment.keys(&format!("{space}/")).await;
    let segment = segment.iter().find(|key| key.ends_with(".seg")).unwrap();

    // The client's own retries end after about ten seconds.
    for key in [&file_key, segment] {
        deployment.proxy.fail_reads(key, 503);
    }
    let archive = deployment.folder.path().join("archive");
    let export = format!("export {space} --to {}", archive.display());
    let commands = ["verify", "restore --dry-run", &export];
    let running = commands.map(|command| deployment.command(command).spawn().unwrap());
    tokio::time::sleep(Duration::from_secs(30)).await;
    deployment.proxy.heal();
    for (mut process, command) in running.into_iter().zip(commands) {
        assert!(process.wait().unwrap().success(), "{command}");
    }

    let document = format!("host/carried/{space}.json");
    for key in [&file_key, segment, &document] {
        deployment.proxy.fail_reads(key, 500);
    }
    let list_objects = async || {
        let listing = deployment.bucket.objects().list(space);
        listing.try_collect::<Vec<_>>().await.unwrap()
    };
    let before = list_objects().await;
    for command in ["verify", "verify --repair", "restore --dry-run"] {
        let text = expect_failure(&mut deployment.command(command));
        for key in [&file_key, segment, &document] {
            let key = format!("{}/{key}", deployment.prefix);
            assert!(text.contains(&key), "{command}: {text}");
        }
        assert!(!text.contains("damaged"), "{command}: {text}");
    }
    std::fs::remove_file(&archive).unwrap();
    assert!(expect_failure(&mut deployment.command(&export)).contains(&file_key));

    deployment.proxy.heal();
    assert_eq!(list_objects().await, before);
    expect_success(&mut deployment.command("verify"));

    // A bucket that is down ends each command, and no object is blamed.
    deployment.proxy.fail_reads("", 500);
    for command in ["verify", "restore"] {
        let text = expect_failure(&mut deployment.command(command));
        assert!(
            text.contains("the bucket is unavailable"),
            "{command}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_whose_document_fails_admits_no_peer_and_delays_nobody_else() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let other = Tenant::add(deployment.command("carry add"));
    other.write(&host.url, "a").await;
    let subscriber = deployment.subscribe(&host, "device").await;
    let (account, space) = new_account_with_space(Visibility::Private);
    let (guest, _) = new_account_with_space(Visibility::Private);
    add_space(deployment.command("carry add"), &space);
    let mut founder = new_device(&account, &space);
    let mut removed = new_device(&guest, &space);
    let did = guest.did().to_string();
    founder
        .write(access::assign(&did, "editor"), now())
        .unwrap();
    eventually!(try_sync(&host.url, &mut founder).await);
    eventually!(try_sync(&host.url, &mut removed).await);
    assert!(host.stop());
    deployment.save_database();

    // The new read key reaches the bucket, and the removal itself does not.
    let host = deployment.start();
    let before = deployment.bucket.get_metadata(&space.id()).await.unwrap();
    let cutoff = cutoff::for_account(&founder, &guest.did());
    founder.write(access::remove(&did, cutoff), now()).unwrap();
    founder.key_writer().change_key(now()).unwrap();
    eventually!(try_sync(&host.url, &mut founder).await);
    let read_document = async || deployment.bucket.get_metadata(&space.id()).await.unwrap();
    assert!(host.stop());
    let document = read_document().await;
    assert_ne!(document.read_key, before.read_key);
    let segments = deployment.bucket.list_segments(&space.id()).await.unwrap();
    let latest = segments
        .iter()
        .max_by_key(|segment| segment.name.counter)
        .unwrap();
    let deleted = [latest.into()];
    deployment
        .bucket
        .delete_segments(&space.id(), &deleted)
        .await
        .unwrap();

    deployment.roll_back();
    deployment.proxy.fail_reads(&document_key(&space.id()), 403);
    let host = deployment.start();
    assert_eq!(other.read(&host.url).await, "a");
    assert!(!is_admitted(&host, &mut removed).await);
    let doctor = expect_failure(&mut deployment.command("doctor"));
    assert!(doctor.contains(&document_key(&space.id())), "{doctor}");
    assert!(!deployment.log().contains(&space.id().to_string()));

    // The host's restore ends without the space, so another account can be erased.
    let erase = format!("admin erase {subscriber} --yes");
    until(async || deployment.succeeds(&erase), RETRIES).await;
    until(
        async || deployment.keys("host/carried/").await.len() == 2,
        RETRIES,
    )
    .await;

    // The deferral survives a restart, and changes that raise the row's revision above the backup's.
    assert!(host.stop());
    let host = deployment.start();
    for command in ["suspend", "resume", "suspend", "resume"] {
        expect_success(&mut deployment.command(&format!("admin {command} {}", space.id())));
    }
    assert!(!is_admitted(&host, &mut removed).await);
    assert_eq!(read_document().await, document);

    deployment.proxy.heal();
    until(async || is_admitted(&host, &mut founder).await, RETRIES).await;
    assert_not_a_reader(&host.url, &mut removed).await;
    founder.create("app.note", body("later"), now()).unwrap();
    eventually!(try_sync(&host.url, &mut founder).await);
    assert!(host.stop());
    assert_eq!(read_document().await.read_key, document.read_key);
    expect_success(&mut deployment.command("verify"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_database_is_restored_around_failing_objects_which_follow_later() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let [without_document, without_segment] =
        [(); 2].map(|()| Tenant::add(deployment.command("carry add")));
    for tenant in [&without_document, &without_segment] {
        tenant.write(&host.url, "a").await;
    }
    let waiting = deployment.subscribe(&host, "waiting").await;
    let erased = deployment.subscribe(&host, "erased").await;
    assert!(host.stop());

    let document = document_key(&without_document.space.id());
    let segments = deployment
        .keys(&format!("{}/", without_segment.space.id()))
        .await;
    let segment = segments.iter().find(|key| key.ends_with(".seg")).unwrap();
    let head = format!("{}.json", waiting.rsplit(':').next().unwrap());
    for key in [&document, segment, &head] {
        deployment.proxy.fail_reads(key, 500);
    }
    deployment.lose_database();
    expect_success(&mut deployment.command("bucket take-over"));
    let text = expect_failure(&mut deployment.command("restore"));
    assert!(text.contains(&document) && text.contains(&head), "{text}");
    assert!(text.contains("Start the host"), "{text}");

    let host = deployment.start();
    let erase = format!("admin erase {erased} --yes");
    until(async || deployment.succeeds(&erase), RETRIES).await;
    for tenant in [&without_document, &without_segment] {
        assert!(!is_admitted(&host, &mut tenant.device()).await);
    }
    let doctor = expect_failure(&mut deployment.command("doctor"));
    for key in [&document, segment, &head] {
        assert!(doctor.contains(key), "{doctor}");
    }

    deployment.proxy.heal();
    until(async || deployment.succeeds("doctor"), RETRIES).await;
    for tenant in [&without_document, &without_segment] {
        assert_eq!(tenant.read(&host.url).await, "a");
    }
    expect_success(&mut deployment.command(&format!("admin subscription {waiting}")));
    assert!(!deployment.log().contains("damaged"));
}

/// Loses the database of a host with a suspended account, and fails one of that account's objects
/// until the restore has ended. `pattern` selects the object, given the subscription's id and the
/// folder of its carry space's segments.
async fn assert_suspension_outlasts_deferral(pattern: fn(&str, &str) -> String) {
    let deployment = Deployment::new();
    let host = deployment.start();
    let id = deployment.subscribe(&host, "device").await;
    let erased = deployment.subscribe(&host, "erased").await;
    let view = expect_success(&mut deployment.command(&format!("admin subscription {id} --json")));
    let view: serde_json::Value = serde_json::from_str(&view).unwrap();
    let [account, carry_space] =
        ["account", "carry_space"].map(|name| view["subscription"][name].as_str().unwrap());
    let device = deployment.folder.path().join("device");
    member(&device, &["write", "app.note", "1"]).await;
    member(&device, &["sync"]).await;
    let spaces = member(&device, &["space"]).await;
    let constitution: serde_json::Value = serde_json::from_str(&spaces).unwrap();
    let space = constitution["id"].as_str().unwrap();
    expect_success(&mut deployment.command(&format!("admin suspend {account}")));
    assert!(host.stop());

    deployment.proxy.fail_reads(
        &pattern(&id, &format!("{}/{carry_space}/", deployment.prefix)),
        403,
    );
    deployment.lose_database();
    expect_success(&mut deployment.command("bucket take-over"));
    deployment.succeeds("restore");
    let host = deployment.start();
    let erase = format!("admin erase {erased} --yes");
    until(async || deployment.succeeds(&erase), RETRIES).await;
    assert!(!deployment.succeeds("doctor"));
    let archive = deployment.folder.path().join("account.tar");
    let export = format!("admin export {id} --to {}", archive.display());
    let refusal = expect_failure(&mut deployment.command(&export));
    assert!(refusal.contains("restore"), "{refusal}");
    assert!(!archive.exists());

    deployment.proxy.heal();
    until(async || deployment.succeeds("doctor"), RETRIES).await;
    let is_hosted = async || {
        let view = expect_success(&mut deployment.command(&format!("admin space {space} --json")));
        serde_json::from_str::<serde_json::Value>(&view).unwrap()["is_hosted"] != false
    };
    until(async || !is_hosted().await, Duration::from_secs(90)).await;
    assert!(host.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_outlasts_the_deferral_of_its_subscription() {
    let head = |id: &str, _: &str| format!("{}.json", id.rsplit(':').next().unwrap());
    assert_suspension_outlasts_deferral(head).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_outlasts_the_deferral_of_its_carry_space() {
    assert_suspension_outlasts_deferral(|_, segments| segments.to_owned()).await;
}

/// Follows "An object cannot be read" in docs/operations/restore.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_decision_stops_the_recovery_until_the_operator_removes_and_repeats_it() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let [tenant, suspended] = [(); 2].map(|()| Tenant::add(deployment.command("carry add")));
    tenant.write(&host.url, "a").await;
    assert!(host.stop());
    deployment.save_database();
    let host = deployment.start();
    let suspend = format!("admin suspend {}", suspended.space.id());
    expect_success(&mut deployment.command(&suspend));
    assert!(host.stop());

    deployment.roll_back();
    let decision = deployment.keys("host/decisions/").await.remove(0);
    deployment.proxy.fail_reads(&decision, 403);
    let serve = "serve --listen=127.0.0.1:0 --metrics-listen=127.0.0.1:0";
    let text = expect_failure(&mut deployment.command(serve));
    assert!(text.contains("`holdfast restore --dry-run`"), "{text}");
    assert!(!text.contains(&decision), "{text}");
    for command in ["restore --dry-run", "restore"] {
        let text = expect_failure(&mut deployment.command(command));
        assert!(text.contains(&decision), "{command}: {text}");
    }

    deployment.bucket.objects().delete(&decision).await.unwrap();
    deployment.proxy.heal();
    let host = deployment.start();
    assert_eq!(tenant.read(&host.url).await, "a");
    let audit = expect_success(&mut deployment.command("admin audit"));
    assert!(audit.contains(&suspended.space.id().to_string()), "{audit}");
    expect_success(&mut deployment.command(&suspend));
    assert!(!is_admitted(&host, &mut suspended.device()).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_prefix_is_waited_for_and_not_deferred() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let tenant = Tenant::add(deployment.command("carry add"));
    tenant.write(&host.url, "a").await;
    assert!(host.stop());
    deployment.lose_database();
    expect_success(&mut deployment.command("bucket take-over"));

    deployment.proxy.fail_reads("host/carried/", 503);
    let mut restore = deployment.command("restore").spawn().unwrap();
    // Longer than the retries of any other failure.
    tokio::time::sleep(Duration::from_secs(20)).await;
    deployment.proxy.heal();
    assert!(restore.wait().unwrap().success());
    let host = deployment.start();
    assert_eq!(tenant.read(&host.url).await, "a");
}

/// A failover has lost a writer's row and its marker, and the bucket has that writer's segments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_restore_reads_what_an_erasure_has_left_of_an_unknown_writer() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let id = deployment.subscribe(&host, "device").await;
    let [device, spare] = ["device", "spare"].map(|name| deployment.folder.path().join(name));
    let card = deployment.folder.path().join("card");
    let card = card.to_str().unwrap();
    member(&device, &["card", "--with-account", card]).await;
    member(&device, &["write", "app.note", "\"erased\""]).await;
    member(&device, &["sync"]).await;
    let space: serde_json::Value =
        serde_json::from_str(&member(&device, &["space"]).await).unwrap();
    let space = space["id"].as_str().unwrap();
    assert!(host.stop());
    let host = deployment.start();

    let unknown = format!("{space}/{}", "ab".repeat(16));
    for key in deployment.keys(&format!("{space}/")).await {
        if let Some(name) = key.rsplit('/').next().filter(|name| name.ends_with(".seg")) {
            let copy = format!("{unknown}/{name}");
            deployment.bucket.objects().copy(&key, &copy).await.unwrap();
        }
    }
    expect_success(&mut deployment.command(&format!("admin erase {id} --yes")));
    let is_reported = async || expect_success(&mut deployment.command("doctor")).contains(&unknown);
    until(is_reported, RETRIES).await;
    assert!(!deployment.keys(&unknown).await.is_empty());

    // A device that never had the record signs up again.
    member(&spare, &["join", card]).await;
    let subscribe = ["host", "use", &format!("http://{}", host.address)];
    until(
        async || try_member(&spare, &subscribe).await.is_ok(),
        RETRIES,
    )
    .await;
    member(&spare, &["write", "app.note", "\"new\""]).await;
    member(&spare, &["sync"]).await;
    assert!(host.stop());
    deployment.lose_database();
    expect_success(&mut deployment.command("bucket take-over"));
    expect_success(&mut deployment.command("restore"));

    let _host = deployment.start();
    member(&spare, &["sync"]).await;
    let records = member(&spare, &["list"]).await;
    assert!(
        records.contains("new") && !records.contains("erased"),
        "{records}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_fails_after_a_restore_that_lost_a_segment_and_a_pause_is_reported() {
    let deployment = Deployment::new();
    let host = deployment.start();
    let id = deployment.subscribe(&host, "device").await;
    let device = deployment.folder.path().join("device");
    member(&device, &["write", "app.note", "1"]).await;
    member(&device, &["sync"]).await;
    let space: serde_json::Value =
        serde_json::from_str(&member(&device, &["space"]).await).unwrap();
    let space = space["id"].as_str().unwrap();
    assert!(host.stop());
    for key in deployment.keys(&format!("{space}/")).await {
        if key.ends_with(".seg") {
            deployment
                .bucket
                .objects()
                .put(&key, "damaged")
                .await
                .unwrap();
        }
    }
    deployment.lose_database();
    expect_success(&mut deployment.command("bucket take-over"));
    expect_success(&mut deployment.command("restore"));

    let _host = deployment.start();
    let archive = deployment.folder.path().join("archive.tar");
    for command in [format!("admin export {id}"), format!("export {space}")] {
        let names_the_loss = async || {
            let _ = std::fs::remove_file(&archive);
            let mut export = deployment.command(&format!("{command} --to {}", archive.display()));
            let output = export
                .stderr(std::process::Stdio::piped())
                .output()
                .unwrap();
            !output.status.success() && output_text(&output).contains("only devices may have")
        };
        until(names_the_loss, RETRIES).await;
    }

    expect_success(&mut deployment.command("bucket pause"));
    let doctor = expect_success(&mut deployment.command("doctor"));
    assert!(doctor.contains("`holdfast bucket resume`"), "{doctor}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_fails_while_the_bucket_refuses_the_deletions_of_an_erasure() {
    let mut deployment = Deployment::new();
    let host = deployment.start();
    let id = deployment.subscribe(&host, "device").await;
    // Doctor's own probe of the bucket passes, as it does under an object lock or a narrow policy.
    let proxy = deployment.proxy.endpoint();
    for flag in &mut deployment.flags {
        *flag = flag.replace(&proxy, &garage().endpoint());
    }
    expect_success(&mut deployment.command("doctor"));

    deployment.proxy.refuse_deletions();
    let erase = format!("admin erase {id} --yes");
    until(async || deployment.succeeds(&erase), RETRIES).await;
    let names_the_cause = async || {
        let text = output_text(&deployment.command("doctor").output().unwrap());
        let mut lines = text.lines();
        lines.any(|line| line.starts_with("fail  deletions") && line.contains("denied access"))
    };
    until(names_the_cause, RETRIES).await;

    deployment.proxy.heal();
    until(async || deployment.succeeds("doctor"), RETRIES).await;
}
