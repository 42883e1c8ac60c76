//! A space's own subscription: submitting a pass and reading the status.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use backup::restore_records;
use billing::document::{BucketSecret, decode, document_name};
use billing::policy::Policy;
use billing::subscription::{JsonText, Subscription};
use control_plane::jobs::Sweep;
use minca_hosting::pass::pass_body;
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::derive::SpaceKey;
use minca_record::file_name::encode_file_name;
use minca_record::json::{self, MAX_MESSAGE_DEPTH};
use serde_json::{Value, json};
use store::{
    AcquireOutcome, BackedUpSpace, Holder, NewSpace, Shard, Store, SubscriptionChange,
    SuspensionTarget, WriteOutcome,
};
use testkit::raw_client::HttpResponse;

use super::attach::{DAY, secret, status};
use super::{Host, NOW, assert_error, key, settings, text, vectors};

/// One of the vectors' spaces.
pub(super) fn space(name: &str) -> Constitution {
    let space = vectors()["spaces"][name]["space"].to_string();
    Constitution::check(json::from_slice(space.as_bytes(), MAX_MESSAGE_DEPTH).unwrap()).unwrap()
}

/// A key of the vectors' private space.
fn space_key(name: &str) -> SpaceKey {
    let key = vectors()["spaces"]["private"][name].clone();
    SpaceKey::new(base64url::decode_exact(text(&key)).unwrap())
}

pub(super) fn pass(space: &Constitution, key: Option<&SpaceKey>) -> Vec<u8> {
    let pass = String::from_utf8(pass_body(space, key).canonical()).unwrap();
    format!("{{\"pass\":{pass}}}").into_bytes()
}

impl Host {
    pub(super) async fn submit_pass(&self, space: &Constitution, body: &[u8]) -> HttpResponse {
        let target = format!("/host/spaces/{}/pass", space.id());
        self.request("PUT", &target, None, body).await
    }

    pub(super) async fn space_status(&self, space: &Constitution) -> Value {
        let target = format!("/host/spaces/{}", space.id());
        status(&self.request("GET", &target, None, b"").await)
    }

    /// Sets the end of the paid period, as an operator would.
    pub(super) async fn pay(&self, space: &Constitution, until: u64) {
        let id = SubscriptionId::Space(space.id());
        let current = self.store.subscription(&id).await.unwrap();
        let replaces = current.as_ref().map(|current| current.revision);
        let mut paid = current.unwrap_or_else(|| Subscription::new(id, NOW));
        paid.paid_until = until;
        paid.revision += 1;
        let change = SubscriptionChange::new(&paid, replaces);
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
    }

    pub(super) async fn is_hosted(&self, space: &Constitution) -> bool {
        let references = self.store.references(&space.id()).await.unwrap();
        references.is_some_and(|references| references.is_hosted)
    }
}

#[tokio::test]
async fn a_space_is_hosted_with_its_own_pass_once_paid() {
    let host = Host::start(&settings()).await;
    let club = space("private");
    let first = space_key("key");
    let later = space_key("later_key");
    let unknown = host.space_status(&club).await;
    assert_eq!(
        (&unknown["state"], &unknown["carrying"]),
        (&json!("none"), &json!(false))
    );
    assert_error(
        &host.submit_pass(&club, &pass(&club, Some(&first))).await,
        402,
    );
    assert!(!host.is_hosted(&club).await);

    host.pay(&club, NOW - DAY).await;
    assert_eq!(host.space_status(&club).await["state"], "grace");
    // Clients send their current key. The host derives the read key from the history, which it does
    // not have yet.
    let payload = status(&host.submit_pass(&club, &pass(&club, Some(&later))).await);
    let read_key = |key: &SpaceKey| json!(key.read_key().did().to_string());
    assert_eq!(payload["subscription"], format!("space:{}", club.id()));
    assert_eq!(
        (&payload["carrying"], &payload["spaces"]),
        (&json!(true), &json!(1))
    );
    assert_eq!(payload["readKey"], read_key(&first));
    assert!(host.is_hosted(&club).await);

    // The encrypted backup precedes the response.
    let id = SubscriptionId::Space(club.id());
    let row = host.store.subscription(&id).await.unwrap();
    let name = document_name(&id);
    let names = name.split('/').map(encode_file_name);
    let file = names.fold(host.folder.path().join("bucket"), |path, name| {
        path.join(name)
    });
    let document = std::fs::read(file).unwrap();
    assert_eq!(decode(&name, &document, &secret()).ok(), row);
    let seed = base64url::encode(&later.read_seed());
    assert!(!String::from_utf8(document).unwrap().contains(&seed));

    // Another pass changes nothing.
    let payload = status(&host.submit_pass(&club, &pass(&club, Some(&first))).await);
    assert_eq!(payload["readKey"], read_key(&first));
    assert_eq!(host.store.subscription(&id).await.unwrap(), row);
}

#[tokio::test]
async fn a_rejected_pass_creates_no_subscription() {
    let host = Host::start_with(&settings(), Policy::free(None), || NOW).await;
    let club = space("public");
    let private = space("private");
    let other_spaces_pass = pass(&private, Some(&space_key("key")));
    for invalid_body in [&b"{}"[..], b"not JSON", &other_spaces_pass] {
        assert_error(&host.submit_pass(&club, invalid_body).await, 400);
    }
    let target = SuspensionTarget::Space(club.id());
    host.store.set_suspended(&target, true).await.unwrap();
    assert_error(&host.submit_pass(&club, &pass(&club, None)).await, 403);
    assert_eq!(host.space_status(&club).await["state"], "none");
    host.store.set_suspended(&target, false).await.unwrap();

    // A valid constitution can be large.
    let mut long = pass(&club, None);
    long.resize(1 << 20, b' ');
    let created = status(&host.submit_pass(&club, &long).await);
    assert_eq!(
        (&created["state"], &created["carrying"]),
        (&json!("active"), &json!(true))
    );
    long.push(b' ');
    assert_error(&host.submit_pass(&club, &long).await, 413);

    let about = |about: &str| format!("/host/spaces/{}{about}", club.id());
    for (method, target, expected) in [
        ("POST", about("/pay"), 404),
        ("POST", about("/remind"), 404),
        ("DELETE", about("/pass"), 405),
        ("GET", "/host/spaces/any".to_owned(), 404),
    ] {
        assert_error(&host.request(method, &target, None, b"{}").await, expected);
    }
    let with_allowlist = Policy::free(Some([key("account").did()].into()));
    let host = Host::start_with(&settings(), with_allowlist, || NOW).await;
    assert_error(&host.submit_pass(&club, &pass(&club, None)).await, 403);
    assert_eq!(host.space_status(&club).await["state"], "none");
}

#[tokio::test]
async fn a_lapsed_space_is_retained_but_not_hosted() {
    static CLOCK: AtomicU64 = AtomicU64::new(0);
    let now = std::time::SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.unwrap().as_secs();
    CLOCK.store(now, Ordering::Relaxed);
    let clock = || CLOCK.load(Ordering::Relaxed);
    let host = Host::start_with(&settings(), Policy::paid(), clock).await;
    let club = space("public");
    host.pay(&club, now - 30 * DAY + 60).await;

    let payload = status(&host.submit_pass(&club, &pass(&club, None)).await);
    assert_eq!(
        (&payload["state"], &payload["carrying"]),
        (&json!("grace"), &json!(true))
    );
    assert_eq!(
        Sweep::new(&host.service)
            .run()
            .await
            .unwrap()
            .deleted_subscriptions,
        0
    );
    assert!(host.is_hosted(&club).await);

    host.pay(&club, now - 30 * DAY - 1).await;
    let lapsed = host.space_status(&club).await;
    assert_eq!(
        (&lapsed["state"], &lapsed["carrying"]),
        (&json!("lapsed"), &json!(false))
    );
    assert_eq!(
        Sweep::new(&host.service)
            .run()
            .await
            .unwrap()
            .deleted_subscriptions,
        0
    );

    host.jobs.stop().await;
    host.service.billing_round().await.unwrap();
    assert!(!host.is_hosted(&club).await);
    let status = host.space_status(&club).await;
    assert_eq!(status["offline"]["cause"], "lapsed");
    assert!(status["deleteAt"].as_u64() >= Some(now + 30 * DAY));
}

#[tokio::test]
async fn a_space_subscription_is_restored_from_the_bucket() {
    let host = Host::start_with(&settings(), Policy::free(None), || NOW).await;
    let club = space("private");
    let key = space_key("key");
    status(&host.submit_pass(&club, &pass(&club, Some(&key))).await);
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
    let restored = restored.unwrap();
    assert_eq!((restored.restored, restored.unreadable), (1, 0));
    let hosted = empty_store.hosting_states(&[club.id()]).await.unwrap();
    assert_eq!(hosted[0].unwrap().read_key, Some(key.read_key().did()));
    // The subscription was free, so it gets a grace period if the host starts charging.
    assert_eq!(
        empty_store
            .record_billing_mode(false, NOW + 5)
            .await
            .unwrap(),
        NOW + 5
    );
}

#[tokio::test]
async fn a_restored_space_survives_an_unreadable_document_or_pass() {
    let clock = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let host = Host::start_with(&settings(), Policy::free(None), clock).await;
    // Only this test's sweeps run.
    host.jobs.stop().await;

    let club = space("private");
    let current = space_key("later_key").read_key().did();
    let backed_up = BackedUpSpace {
        space: NewSpace {
            read_key: Some(current),
            ..NewSpace::from(&club)
        },
        revision: 1,
        last_written_at: 1,
        by_operator: false,
    };
    let lease = host
        .store
        .acquire_lease(Shard(0), Holder([1; 16]), Duration::from_secs(600));
    let AcquireOutcome::Acquired(lease) = lease.await.unwrap() else {
        panic!("expected a free lease");
    };
    host.store
        .schedule_restores(&lease, &[backed_up], store::SpacesToRestore::Unknown)
        .await
        .unwrap();
    host.store
        .mark_restored(&lease, &club.id(), &[])
        .await
        .unwrap();

    let subscription = Subscription {
        pass: JsonText::parse(r#"{"v":3}"#),
        ..Subscription::new(SubscriptionId::Space(club.id()), NOW)
    };
    for (sealed_with, unreadable) in [(BucketSecret::from_host_seed(&[9; 32]), 1), (secret(), 0)] {
        host.put_backup(&subscription, &sealed_with).await;
        let restored = restore_records(
            &host.store,
            &host.bucket().await,
            &secret(),
            &Policy::paid(),
            NOW,
        )
        .await;
        assert_eq!(restored.unwrap().unreadable, unreadable);
        while host.service.backstop_page().await.unwrap() {}
        assert!(Sweep::new(&host.service).run().await.unwrap().ran);
        assert!(host.is_hosted(&club).await);
    }

    assert_eq!(
        host.space_status(&club).await["readKey"],
        current.to_string()
    );
}
