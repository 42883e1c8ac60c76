//! The console's answers to support requests: diagnoses, reminder addresses, limits and admissions.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::Recipient;
use billing::policy::Policy;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde_json::json;
use store::{
    BucketHealth, DecisionContent, Holder, ProcessReport, RecipientLimits, Shard, SuspensionTarget,
    WorkerInfo, WorkerLoad,
};
use testkit::sqlite::Database;

use super::browser::add_spaces;
use super::{AdminPort, HOSTILE, Reply, TOKEN, did, new_space, priced, with_free_tier};
use crate::NOW;

const HOUR: Duration = Duration::from_secs(3_600);
const WORKER: Holder = Holder([8; 16]);
const ESCAPED: &str = "&#60;script&#62;";

impl AdminPort {
    /// Connects to the host's database, for states that only a worker could bring about.
    pub(super) fn database(&self) -> Database {
        Database::open(self.host.folder.path().join("data"))
    }

    /// Runs `sql`, whose parameter is the id of `space`.
    pub(super) async fn change_space(&self, sql: &'static str, space: &ContentId) {
        assert_eq!(self.database().change(sql, [*space.digest()]).await, 1);
    }

    /// Registers [`WORKER`] as the leader and the healthy owner of all shards.
    async fn add_worker(&self) {
        let store = &self.host.store;
        let worker = WorkerInfo {
            id: WORKER,
            name: "alpha".to_owned(),
            address: None,
            version: String::new(),
        };
        store
            .heartbeat(&worker, WorkerLoad::default(), &[], HOUR)
            .await
            .unwrap();
        let count = store.cluster_snapshot().await.unwrap().shards.len();
        let mut shards: Vec<_> = (0..).map(Shard).take(count).collect();
        shards.push(Shard::LEADER);
        store.acquire_leases(WORKER, &shards, HOUR).await.unwrap();
        self.report(WORKER, BucketHealth::Working).await;
    }

    /// Stores the report of a process whose front-end reaches [`WORKER`].
    async fn report(&self, process: Holder, bucket: BucketHealth) {
        let report = ProcessReport {
            links: Some([WORKER.to_string()].into()),
            bucket,
            ..ProcessReport::default()
        };
        let store = &self.host.store;
        store
            .report_process(process, &report, "", HOUR)
            .await
            .unwrap();
    }

    /// Makes a member's version wait in `space`.
    pub(super) async fn stall(&self, space: &ContentId) {
        for sql in [
            "INSERT INTO waiting (space, is_behind_refusal, id, metadata)
             SELECT space, 0, id, x'' FROM spaces WHERE id = ?",
            "UPDATE spaces SET waiting_bytes = 100 WHERE id = ?",
        ] {
            self.change_space(sql, space).await;
        }
    }

    pub(super) async fn add_reminder_address(&self, subscription: SubscriptionId, address: &str) {
        let secret = crate::attach::secret();
        let id = ContentId::of(address.as_bytes());
        let address = address.to_owned().try_into().unwrap();
        let recipient = Recipient::new(subscription, address, "a network".to_owned());
        let sealed = recipient.seal(&id, &secret).unwrap();
        let row = recipient.to_row(id, sealed, &secret);
        let limits = RecipientLimits {
            total: 1,
            per_source: 1,
        };
        self.host.store.add_recipient(&row, limits).await.unwrap();
    }
}

#[tokio::test]
async fn a_subscriptions_page_and_its_search_result_say_why_spaces_do_not_sync() {
    let port = AdminPort::start(with_free_tier(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    add_spaces(&port, &[1, 2, 3, 4]).await;
    let stalled = new_space("2").space;
    port.stall(&stalled).await;
    let restore = "UPDATE spaces SET restore_priority = 1 WHERE id = ?";
    port.change_space(restore, &new_space("3").space).await;
    let store = &port.host.store;
    let takedown = SuspensionTarget::Space(new_space("4").space);
    store.set_suspended(&takedown, true).await.unwrap();

    let session = port.log_in_with(TOKEN).await;
    let path = format!("/console/subscriptions/{id}");
    let findings = [
        "1 space is stalled",
        "1 space is restoring",
        "1 space is taken down",
        "No device has connected",
        "The host has an outage",
    ];
    let search = session
        .get(&format!("/console/subscriptions?q={}", did(254)))
        .await;
    search.assert_page(200, &findings);
    let page = session.get(&path).await;
    page.assert_page(200, &findings);
    let listed = page.after("href=\"/console/spaces/");
    assert!(listed[..2].contains(&stalled.to_string().as_str()));
    let details = port.api(&format!("subscriptions/{id}")).await.json();
    let spaces = details["diagnosis"]["spaces"].as_array().unwrap();
    let mut states: Vec<_> = spaces
        .iter()
        .map(|space| space["state"].as_str().unwrap())
        .collect();
    // The two blocking states are equally severe.
    states[..2].sort_unstable();
    assert_eq!(
        states,
        ["stalled", "taken down", "restoring", "hosted", "hosted"]
    );

    let account = SuspensionTarget::Account(did(254));
    let suspension = DecisionContent::Suspension(account, Some(HOSTILE.to_owned()));
    store.decide(&suspension, "sam", NOW).await.unwrap();
    let reason = format!("Reason: {ESCAPED}");
    let page = session.get(&path).await;
    page.assert_page(200, &["The account was suspended by sam", &reason]);
}

#[tokio::test]
async fn no_page_reports_health_during_an_outage_or_with_missing_data() {
    const CAUSE: &str = "requests to the bucket time out";
    const OUTAGE: &str = "The host has an outage. The bucket is unavailable";
    let port = AdminPort::start(with_free_tier(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    add_spaces(&port, &[1]).await;
    let space = new_space("1").space;
    let connect = "INSERT INTO last_connections (space, connected_at)
        SELECT space, 4000000000 FROM spaces WHERE id = ?";
    port.change_space(connect, &space).await;
    let session = port.log_in_with(TOKEN).await;
    let pages = [
        ("/console".to_owned(), "Healthy"),
        (format!("/console/subscriptions/{id}"), "No problem"),
        (format!("/console/spaces/{space}"), "Devices can connect"),
    ];
    let assert_outage = async |outage: &str| {
        for (path, healthy) in &pages {
            let page = session.get(path).await;
            page.assert_page(200, &[outage]);
            assert!(!page.text.contains(healthy), "{}", page.text);
        }
    };
    let verdict = async || {
        let details = port.api(&format!("subscriptions/{id}")).await.json();
        details["diagnosis"]["findings"][0].clone()
    };
    assert_outage("No worker owns").await;

    port.add_worker().await;
    for (path, healthy) in &pages {
        session.get(path).await.assert_page(200, &[healthy]);
    }
    session
        .get("/console")
        .await
        .assert_page(200, &["<dd>Running</dd>", "<h2>Server</h2>"]);
    let overview = session.get("/console").await.text;
    for of_a_cluster in ["Cluster", "Workers", "Shards", "Leader"] {
        assert!(!overview.contains(of_a_cluster), "{overview}");
    }

    for (sql, undo, finding) in [
        (
            "UPDATE spaces SET files_to_fetch_since = 1 WHERE id = ?",
            "UPDATE spaces SET files_to_fetch_since = NULL WHERE id = ?",
            "Some files have not arrived",
        ),
        (
            "UPDATE spaces SET scrub_result = '{}' WHERE id = ?",
            "UPDATE spaces SET scrub_result = NULL WHERE id = ?",
            "The last scrub found a difference",
        ),
    ] {
        port.change_space(sql, &space).await;
        for (path, _) in &pages[1..] {
            let page = session.get(path).await;
            page.assert_page(200, &[finding]);
            assert!(!page.text.contains("No problem"));
        }
        port.change_space(undo, &space).await;
    }

    let failing = BucketHealth::Failing(CAUSE.to_owned());
    port.report(WORKER, failing.clone()).await;
    assert_outage(OUTAGE).await;
    let overview = session.get("/console").await;
    overview.assert_page(200, &["Bucket unavailable", CAUSE]);
    assert_eq!(verdict().await["severity"], "blocking");

    port.report(WORKER, BucketHealth::Working).await;
    assert_eq!(verdict().await["severity"], "normal");

    // A process without shards transfers no files, so its fault is only a warning.
    port.report(Holder([9; 16]), failing).await;
    let finding = verdict().await;
    assert_eq!(finding["severity"], "warning");
    assert!(finding["text"].as_str().unwrap().contains(CAUSE));
}

#[tokio::test]
async fn a_viewer_does_not_see_reminder_addresses() {
    let port = AdminPort::start(priced(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    port.add_reminder_address(id, "ann@a.example").await;
    for (role, is_shown) in [("viewer", false), ("support", true)] {
        let token = port.add_operator(role, role).await;
        let session = port.log_in_with(&token).await;
        let page = session.get(&format!("/console/subscriptions/{id}")).await;
        page.assert_page(200, &["The subscription is not paid for"]);
        assert_eq!(page.text.contains("ann@a.example"), is_shown, "{role}");
        let request = port.get(&format!("/admin/subscriptions/{id}"));
        let details = Reply::to(request.bearer_auth(&token)).await;
        assert_eq!(details.text.contains("ann@a.example"), is_shown, "{role}");
    }
}

#[tokio::test]
async fn support_sets_and_resets_the_quota_and_the_allowances() {
    let port = AdminPort::start(with_free_tier(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    let token = port.add_operator("sam", "support").await;
    let session = port.log_in_with(&token).await;
    let path = format!("/console/subscriptions/{id}");
    for action in ["quota", "allowances"] {
        let refused = session
            .submit(&path, &[("action", action), ("size", "20")])
            .await;
        refused.assert_page(422, &["expected a size with its unit"]);
        for (size, detail) in [("20 GB", "20000000000"), ("default", "default")] {
            let done = session
                .submit(&path, &[("action", action), ("size", size)])
                .await;
            done.assert_page(200, &[&format!("role=\"status\">The {action}")]);
            let audit = port.api("audit").await.json();
            assert_eq!(audit[0]["operation"], action);
            assert_eq!(audit[0]["detail"], detail);
        }
    }
}

#[tokio::test]
async fn an_admissions_note_is_shown_kept_edited_and_audited() {
    let port = AdminPort::start(Policy::free(Some(BTreeSet::new())), || NOW).await;
    let session = port.log_in_with(TOKEN).await;
    let account = did(9).to_string();
    let submit = async |action: &str, note: &str| {
        let fields = [
            ("action", action),
            ("account", account.as_str()),
            ("note", note),
        ];
        session.submit("/console/accounts", &fields).await
    };
    let stored_note = async || port.api("accounts").await.json()[0]["note"].clone();
    submit("admit", "two\nlines")
        .await
        .assert_page(422, &["expected a note of one line"]);
    assert_eq!(port.api("accounts").await.json(), json!([]));

    submit("admit", HOSTILE).await;
    assert_eq!(port.api("audit").await.json()[0]["detail"], HOSTILE);
    let shown = format!("<div>{ESCAPED}");
    session
        .get("/console/accounts")
        .await
        .assert_page(200, &[&shown]);
    submit("admit", "").await.assert_page(409, &["is admitted"]);
    assert_eq!(stored_note().await, HOSTILE);
    submit("note", "Ann").await;
    submit("remove", "")
        .await
        .assert_page(200, &["Deletes its note: Ann"]);
    submit("note", "").await;
    assert!(stored_note().await.is_null());
}
