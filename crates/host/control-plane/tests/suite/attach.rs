//! Attaching and detaching a carry space, and restoring the result.

use backup::HostBucket;
use backup::restore_records;
use billing::document::{BucketSecret, decode, document_name};
use billing::policy::Policy;
use billing::subscription::Subscription;
use control_plane::jobs::Sweep;
use minca_access::{InvitationDraft, encode_invite};
use minca_hosting::request::Request;
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::derive::SpaceKey;
use minca_record::file_name::encode_file_name;
use minca_record::json::{self, MAX_MESSAGE_DEPTH};
use minca_record::signing::SigningKey;
use serde_json::{Value, json};
use store::{Store, SubscriptionChange, WriteOutcome};
use testkit::raw_client::HttpResponse;

use super::{Host, NOW, assert_error, body, key, settings, text, vectors};

pub(super) const DAY: u64 = 24 * 60 * 60;

/// An attach request body for the vectors' account, with an invite by `author`.
pub(super) fn attach_body(author: &SigningKey, role: Option<&str>) -> Vec<u8> {
    let carry = &vectors()["spaces"]["carry"];
    let space = json::from_slice(carry["space"].to_string().as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
    let space = Constitution::check(space).unwrap();
    let key = SpaceKey::new(base64url::decode_exact(text(&carry["key"])).unwrap());
    let draft = InvitationDraft {
        space: &space,
        key: Some(&key),
        role,
        relays: &[],
        nodes: &[],
    };
    let signed = draft.sign(author, None, "2024-01-01T00:00:00.000Z", [7; 16]);
    let account = super::key("account").did().to_string();
    let body = json!({ "account": account, "invite": encode_invite(&signed, None) });
    body.to_string().into_bytes()
}

/// A signed attach or detach request.
pub(super) struct SignedCall {
    method: &'static str,
    target: String,
    authorization: String,
    body: Vec<u8>,
}

impl SignedCall {
    pub(super) fn new(
        method: &'static str,
        signer: &SigningKey,
        body: Vec<u8>,
        signed_at: u64,
    ) -> SignedCall {
        let target = format!("/host/subscriptions/{}/carry", signer.did());
        let request = Request {
            method,
            target: &target,
            body: &body,
        };
        SignedCall {
            authorization: request.authorize(signer, signed_at),
            method,
            target,
            body,
        }
    }

    pub(super) async fn send(&self, host: &Host) -> HttpResponse {
        let authorization = Some(self.authorization.as_str());
        host.request(self.method, &self.target, authorization, &self.body)
            .await
    }
}

/// The bucket secret of the vectors' host.
pub(super) fn secret() -> BucketSecret {
    let seed = vectors()["keys"]["host"]["seed_base64url"].clone();
    BucketSecret::from_host_seed(&base64url::decode_exact(text(&seed)).unwrap())
}

/// The payload of a successful status response.
pub(super) fn status(response: &HttpResponse) -> Value {
    assert_eq!(
        response.status,
        200,
        "{}",
        String::from_utf8_lossy(&response.body)
    );
    serde_json::from_str(text(&body(response)["payload"])).unwrap()
}

impl Host {
    /// Inserts the vectors' subscription, paid for one day.
    async fn insert_paid_subscription(&self) -> Subscription {
        let id = SubscriptionId::Account(key("subscription").did());
        let mut subscription = Subscription::new(id, NOW);
        subscription.extend_paid_until(NOW + DAY);
        let change = SubscriptionChange::new(&subscription, None);
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
        subscription
    }

    pub(super) async fn subscription_row(&self) -> Option<Subscription> {
        let id = SubscriptionId::Account(key("subscription").did());
        self.store.subscription(&id).await.unwrap()
    }

    /// The subscription's backup in the bucket.
    pub(super) fn backup(&self) -> Option<Subscription> {
        let id = SubscriptionId::Account(key("subscription").did());
        let name = document_name(&id);
        let names = name.split('/').map(encode_file_name);
        let file = names.fold(self.folder.path().join("bucket"), |path, name| {
            path.join(name)
        });
        let document = std::fs::read(file).ok()?;
        Some(decode(&name, &document, &secret()).unwrap())
    }

    /// Opens another handle to the host's bucket.
    pub(super) async fn bucket(&self) -> HostBucket {
        super::open_bucket(&self.folder).await
    }
}

#[tokio::test]
async fn replaying_an_attach_or_detach_has_no_effect() {
    let host = Host::start(&settings()).await;
    let subscriber = key("subscription");
    host.insert_paid_subscription().await;
    let early = SignedCall::new("DELETE", &subscriber, Vec::new(), NOW - 1);
    assert_eq!(status(&early.send(&host).await)["carrying"], false);
    let attach = SignedCall::new("PUT", &subscriber, attach_body(&key("account"), None), NOW);
    let attached = status(&attach.send(&host).await);
    assert_eq!(attached["carrying"], true);
    assert_eq!(attached["spaces"], 0);
    // The backup precedes the response.
    let row = host.subscription_row().await.unwrap();
    assert!(row.carry.is_some());
    assert_eq!(host.backup(), Some(row.clone()));
    assert_eq!(status(&attach.send(&host).await)["carrying"], true);
    assert_eq!(host.subscription_row().await, Some(row.clone()));

    // Replaying a detach that was a no-op is also a no-op.
    assert_eq!(status(&early.send(&host).await)["carrying"], true);

    let detach = SignedCall::new("DELETE", &subscriber, Vec::new(), NOW + 1);
    assert_eq!(status(&detach.send(&host).await)["carrying"], false);
    let detached = host.subscription_row().await.unwrap();
    assert_eq!(
        (detached.paid_until, detached.is_served()),
        (row.paid_until, false)
    );
    // A replay of the first attach, as a retrying proxy might send.
    assert_eq!(status(&attach.send(&host).await)["carrying"], false);
    let reattach = SignedCall::new("PUT", &subscriber, attach.body.clone(), NOW + 2);
    assert_eq!(status(&reattach.send(&host).await)["carrying"], true);
    assert_eq!(status(&detach.send(&host).await)["carrying"], true);
}

#[tokio::test]
async fn a_rejected_attach_changes_no_subscription() {
    let subscriber = key("subscription");
    let account = key("account");
    let valid_body = attach_body(&account, None);
    let host = Host::start(&settings()).await;
    let unpaid = SignedCall::new("PUT", &subscriber, valid_body.clone(), NOW);
    assert_error(&unpaid.send(&host).await, 402);
    assert_eq!(host.subscription_row().await, None);

    let subscription = host.insert_paid_subscription().await;
    for (index, invalid_body) in [
        attach_body(&key("other"), None),
        attach_body(&account, Some("writer")),
        b"{}".to_vec(),
        b"not JSON".to_vec(),
    ]
    .into_iter()
    .enumerate()
    {
        let call = SignedCall::new("PUT", &subscriber, invalid_body, NOW + index as u64);
        assert_error(&call.send(&host).await, 400);
    }
    assert_eq!(host.subscription_row().await, Some(subscription));

    let allows_other_account = Policy::free(Some([key("other").did()].into()));
    let host = Host::start_with(&settings(), allows_other_account, || NOW).await;
    assert_error(
        &SignedCall::new("PUT", &subscriber, valid_body.clone(), NOW)
            .send(&host)
            .await,
        403,
    );
    assert_eq!(host.subscription_row().await, None);
    let allows_account = Policy::free(Some([account.did()].into()));
    let host = Host::start_with(&settings(), allows_account, || NOW).await;
    let created = status(
        &SignedCall::new("PUT", &subscriber, valid_body, NOW)
            .send(&host)
            .await,
    );
    assert_eq!(
        (&created["state"], &created["carrying"]),
        (&json!("active"), &json!(true))
    );
}

#[tokio::test]
async fn a_change_is_not_acknowledged_without_its_backup() {
    let host = Host::start(&settings()).await;
    host.insert_paid_subscription().await;
    // A file in place of the directory makes the backup fail.
    let folder = host.folder.path().join("bucket/host");
    std::fs::create_dir_all(host.folder.path().join("bucket")).unwrap();
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::write(&folder, b"").unwrap();
    let body = attach_body(&key("account"), None);
    let attach = SignedCall::new("PUT", &key("subscription"), body, NOW);
    assert_error(&attach.send(&host).await, 503);
    std::fs::remove_file(&folder).unwrap();
    assert_eq!(status(&attach.send(&host).await)["carrying"], true);
    assert_eq!(host.backup(), host.subscription_row().await);
}

#[tokio::test]
async fn attaches_and_new_subscriptions_are_rate_limited() {
    let account = key("account").did();
    let free = Policy::free(Some([account].into()));
    let mut settings = settings();
    (
        settings.carry_calls_per_hour,
        settings.new_subscriptions_per_day,
    ) = (2, 3);
    let host = Host::start_with(&settings, free, || NOW).await;
    let body = attach_body(&key("account"), None);
    let subscriber = |n: u8| minca_record::derive::identity_key(&[n; 32]);
    let attach = async |n: u8, signed_at: u64| {
        let call = SignedCall::new("PUT", &subscriber(n), body.clone(), signed_at);
        call.send(&host).await
    };
    for n in 1..=3 {
        assert_eq!(status(&attach(n, NOW).await)["carrying"], true);
    }
    assert_error(&attach(4, NOW).await, 429);
    // Existing subscriptions are subject only to the hourly limit.
    assert_eq!(status(&attach(1, NOW + 1).await)["carrying"], true);
    assert_error(&attach(1, NOW + 2).await, 429);
}

#[tokio::test]
async fn restore_updates_an_outdated_database() {
    let host = Host::start(&settings()).await;
    let old = host.insert_paid_subscription().await;
    let attach = SignedCall::new(
        "PUT",
        &key("subscription"),
        attach_body(&key("account"), None),
        NOW,
    );
    assert_eq!(status(&attach.send(&host).await)["carrying"], true);
    let latest = host.subscription_row().await.unwrap();

    // The database copy predates the attach.
    let folder = tempfile::tempdir().unwrap();
    let copy = Store::open_sqlite(folder.path()).await.unwrap();
    let change = SubscriptionChange::new(&old, None);
    assert_eq!(
        copy.write_subscription(&change).await.unwrap(),
        WriteOutcome::Written
    );
    let restore = async || {
        let bucket = host.bucket().await;
        let secret = secret();
        restore_records(&copy, &bucket, &secret, &Policy::paid(), NOW)
            .await
            .unwrap()
    };
    let restored = restore().await;
    assert_eq!(
        (restored.listed, restored.restored, restored.unreadable),
        (1, 1, 0)
    );
    assert_eq!(
        copy.subscription(&old.id).await.unwrap(),
        Some(latest.clone())
    );
    let carry = latest.carry.unwrap().space;
    assert!(copy.references(&carry).await.unwrap().unwrap().is_hosted);
    assert_eq!(
        copy.pending_backups(None, 9, store::BackupFilter::WithoutDeletions)
            .await
            .unwrap(),
        []
    );
    assert_eq!(restore().await.restored, 0);
}

#[tokio::test]
async fn a_free_subscription_keeps_its_grace_period_after_a_restore() {
    let free = Policy::free(Some([key("account").did()].into()));
    let host = Host::start_with(&settings(), free, || NOW).await;
    let attach = SignedCall::new(
        "PUT",
        &key("subscription"),
        attach_body(&key("account"), None),
        NOW,
    );
    assert_eq!(status(&attach.send(&host).await)["carrying"], true);
    let folder = tempfile::tempdir().unwrap();
    let empty_store = Store::open_sqlite(folder.path()).await.unwrap();
    let restored = restore_records(
        &empty_store,
        &host.bucket().await,
        &secret(),
        &Policy::paid(),
        NOW,
    )
    .await;
    assert_eq!(restored.unwrap().restored, 1);
    assert_eq!(
        empty_store
            .record_billing_mode(false, NOW + 5)
            .await
            .unwrap(),
        NOW + 5
    );
}

#[tokio::test]
async fn a_full_subscription_reports_since_and_until() {
    let policy = Policy {
        quota: Some(0),
        ..Policy::paid()
    };
    let host = Host::start_with(&settings(), policy, || NOW).await;
    host.insert_paid_subscription().await;
    let body = attach_body(&key("account"), None);
    let attach = SignedCall::new("PUT", &key("subscription"), body, NOW);
    let payload = status(&attach.send(&host).await);
    assert_eq!(
        payload["full"],
        json!({ "since": NOW, "until": NOW + 30 * DAY })
    );
}

impl Host {
    /// Writes a subscription to the bucket only, as if the database had lost it.
    pub(super) async fn put_backup(&self, subscription: &Subscription, secret: &BucketSecret) {
        let bucket = self.bucket().await;
        bucket.put_subscription(subscription, secret).await.unwrap();
    }
}

#[tokio::test]
async fn none_and_lapsed_are_not_signed_while_the_bucket_is_ahead() {
    let host = Host::start(&settings()).await;
    let subscriber = key("subscription");
    // The backup job would repair the rollback.
    host.jobs.stop().await;
    let unpaid = Subscription::new(SubscriptionId::Account(subscriber.did()), NOW);
    let mut paid = unpaid.clone();
    paid.extend_paid_until(NOW + DAY);
    host.put_backup(&paid, &secret()).await;
    assert_error(&host.status(&subscriber, &subscriber, NOW).await, 503);
    let rolled_back = SubscriptionChange::new(&unpaid, None);
    host.store.write_subscription(&rolled_back).await.unwrap();
    assert_error(&host.status(&subscriber, &subscriber, NOW).await, 503);
    restore_records(
        &host.store,
        &host.bucket().await,
        &secret(),
        &Policy::paid(),
        NOW,
    )
    .await
    .unwrap();
    assert_eq!(
        status(&host.status(&subscriber, &subscriber, NOW).await)["state"],
        "active"
    );
}

#[tokio::test]
async fn a_revision_reused_after_a_rollback_keeps_both_changes() {
    let host = Host::start(&settings()).await;
    let before = host.insert_paid_subscription().await;
    let body = attach_body(&key("account"), None);
    status(
        &SignedCall::new("PUT", &key("subscription"), body, NOW)
            .send(&host)
            .await,
    );
    let attached = host.subscription_row().await.unwrap();

    let folder = tempfile::tempdir().unwrap();
    let rolled_back = Store::open_sqlite(folder.path()).await.unwrap();
    let mut renewed = before;
    renewed.extend_paid_until(NOW + 9 * DAY);
    assert_eq!(renewed.revision, attached.revision);
    rolled_back
        .write_subscription(&SubscriptionChange::new(&renewed, None))
        .await
        .unwrap();
    let bucket = host.bucket().await;
    let secret = secret();
    for changed in [1, 0] {
        assert_eq!(
            restore_records(&rolled_back, &bucket, &secret, &Policy::paid(), NOW)
                .await
                .unwrap()
                .restored,
            changed
        );
    }
    assert_eq!(
        rolled_back
            .pending_backups(None, 9, store::BackupFilter::WithoutDeletions)
            .await
            .unwrap()
            .len(),
        1
    );
    let merged = rolled_back
        .subscription(&renewed.id)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (merged.paid_until, &merged.carry),
        (NOW + 9 * DAY, &attached.carry)
    );
}

#[tokio::test]
async fn the_sweep_keeps_a_subscription_whose_backup_is_paid_or_unreadable() {
    let clock = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    for sealed_with in [secret(), BucketSecret::from_host_seed(&[9; 32])] {
        let host = Host::start_with(&settings(), Policy::paid(), clock).await;
        host.jobs.stop().await;
        let lapsed = Subscription::new(SubscriptionId::Account(key("subscription").did()), 1);
        let mut paid = lapsed.clone();
        paid.extend_paid_until(clock() + DAY);
        // Gives the backup an encrypted section.
        paid.pass = billing::subscription::JsonText::parse("{}");
        host.put_backup(&paid, &sealed_with).await;
        host.store
            .write_subscription(&SubscriptionChange::new(&lapsed, None))
            .await
            .unwrap();
        assert!(Sweep::new(&host.service).run().await.unwrap().ran);
        assert!(host.subscription_row().await.is_some());
    }
}
