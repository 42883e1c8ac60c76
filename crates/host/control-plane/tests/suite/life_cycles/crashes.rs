//! The host dies just before and just after each write of a payment's or an operator's request.
//! Its successor must then reach the same result.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use billing::ledger::Event;
use control_plane::billing::Period;
use control_plane::jobs::{Reminders, Sweep};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use parking_lot::Mutex;
use serde_json::{Value, json};
use store::{Middleware, Next, Operation, StoreError, StoreResult};
use testkit::sqlite::Database;
use testkit::stripe_server::SECRET_KEY;

use super::approval::{allow_paying, turn_on_approval};
use super::card_payers::{self, CONFIRM, PAYER};
use super::inbox::quoted_dollars;
use super::money::monthly_customer;
use super::prices::{assert_price, skip_to};
use super::self_service::{href, own_page, post, remove_address, send_all_mail};
use super::sign_ups::{assert_closed, set_closed};
use super::user::User;
use super::world::{DAY, HOUR, MB, START, World, checkout_on, free_tier, now, priced};

/// Numbers the database operations, and records those that write.
struct WriteLog {
    count: AtomicUsize,
    /// A separate connection, and the `data_version` that it last saw.
    observer: tokio::sync::Mutex<(Database, i64)>,
    writes: Arc<Mutex<Vec<usize>>>,
}

async fn data_version(connection: &Database) -> i64 {
    connection.value("PRAGMA data_version").await
}

#[async_trait]
impl Middleware for WriteLog {
    async fn call(&self, _: Operation, next: Next<'_>) -> StoreResult<()> {
        let number = self.count.fetch_add(1, Ordering::SeqCst);
        let result = next.await;

        let (connection, seen) = &mut *self.observer.lock().await;
        let version = data_version(connection).await;
        if std::mem::replace(seen, version) != version {
            self.writes.lock().push(number);
        }
        result
    }
}

/// Fails the operation with the number `at`, and all later ones.
struct Crash {
    count: AtomicUsize,
    at: usize,
    /// Whether that operation still takes effect.
    commits: bool,
}

#[async_trait]
impl Middleware for Crash {
    async fn call(&self, _: Operation, next: Next<'_>) -> StoreResult<()> {
        let number = self.count.fetch_add(1, Ordering::SeqCst);
        if number < self.at {
            return next.await;
        }
        if number == self.at && self.commits {
            next.await?;
        }
        Err(StoreError::Unavailable("the process has died".to_owned()))
    }
}

/// Runs `act` without a crash, and then with one on either side of each of its writes, or of a
/// sample. Each run has a new host from `prepare`, and ends with `check` in a new process.
#[expect(clippy::print_stdout, reason = "a failure must name its crash")]
async fn crash_at_each_write<T>(
    prepare: impl AsyncFn() -> (World, T),
    act: impl AsyncFn(&World, &T),
    check: impl AsyncFn(&mut World, &T),
) {
    let run = async |mut world: World, state: T, middleware: Arc<dyn Middleware>| {
        world.restart_with(Some(middleware)).await;
        Box::pin(act(&world, &state)).await;
        world.restart().await;
        Box::pin(check(&mut world, &state)).await;
        world.store().close().await;
    };

    let (world, state) = Box::pin(prepare()).await;
    let connection = world.connect();
    let version = data_version(&connection).await;
    let writes = Arc::default();
    let log = WriteLog {
        count: AtomicUsize::new(0),
        observer: (connection, version).into(),
        writes: Arc::clone(&writes),
    };
    run(world, state, Arc::new(log)).await;

    let writes = writes.lock().clone();
    assert!(!writes.is_empty());
    // The sample ends with the last write.
    for at in writes
        .into_iter()
        .rev()
        .step_by(testkit::sample_or_all(3, 1))
    {
        for commits in [false, true] {
            println!("crash at operation {at}, which commits: {commits}");
            let (world, state) = Box::pin(prepare()).await;
            let count = AtomicUsize::new(0);
            run(world, state, Arc::new(Crash { count, at, commits })).await;
        }
    }
}

async fn customer() -> (World, User) {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    (world, user)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failed_debit_is_mailed_once() {
    let prepare = async || {
        let (world, user) = customer().await;
        let checkout = user.checkout(&world, 9, false).await.unwrap();
        let event = world
            .stripe
            .fail_debit(&world.stripe.start_debit(&checkout));
        (world, (user, event))
    };
    crash_at_each_write(
        prepare,
        async |world, (_, event)| _ = world.try_deliver(event).await,
        async |world, (user, event)| {
            world.reconcile().await;
            world.run_jobs().await;
            world.deliver(std::slice::from_ref(event)).await;
            world.run_jobs().await;

            let mut mails = user.mails(world);
            mails.retain(|mail| mail.text.contains("A payment of $9 has failed"));
            assert_eq!(mails.len(), 1);
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeated_erasure_ends_an_unknown_monthly_payment_and_survives_a_restore() {
    let prepare = async || {
        let (mut world, user) = customer().await;
        let checkout = user.checkout(&world, 9, true).await.unwrap();
        world.stripe.start_debit(&checkout);
        world.advance(HOUR).await;
        (world, (user, checkout))
    };
    crash_at_each_write(
        prepare,
        async |world, (user, _)| _ = world.erase(&user.id()).await,
        async |world, (user, checkout)| {
            let (status, text) = world.erase(&user.id()).await;
            assert!(matches!(status, 200 | 404), "{text}");
            assert!(!world.stripe.is_renewing(checkout));

            world.restore().await;
            assert!(!world.is_hosted(user.space).await);
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_debit_that_settles_after_an_erasure_is_listed_for_a_refund_and_does_not_repeat() {
    let prepare = async || {
        let (mut world, user) = customer().await;
        let checkout = user.checkout(&world, 9, true).await.unwrap();
        let debit = world.stripe.start_debit(&checkout);
        world.advance(HOUR).await;
        world.stripe.fail_with(Some(403));
        assert_eq!(world.erase(&user.id()).await.0, 200);
        world.stripe.fail_with(None);

        world.advance(HOUR).await;
        let event = world.stripe.settle(&debit).events.remove(0);
        (world, (user, checkout, event))
    };
    crash_at_each_write(
        prepare,
        async |world, (_, _, event)| _ = world.try_deliver(event).await,
        async |world, (user, checkout, _)| {
            world.reconcile().await;
            world.run_jobs().await;
            assert!(!world.stripe.is_renewing(checkout));
            assert_eq!(user.paid_cents(world).await, 1_400);
            assert_eq!(world.list("unused-balance").await[0]["state"], "deleted");
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_reconciliation_ends_with_the_monthly_payments_that_stripe_has() {
    let prepare = async || {
        let (mut world, user, old) = monthly_customer().await;
        world.stripe.cancel(&old);
        world.advance(HOUR).await;
        world
            .stripe
            .complete(&user.checkout(&world, 9, true).await.unwrap());
        (world, user)
    };
    crash_at_each_write(
        prepare,
        async |world, _| _ = world.service.payments().reconcile(Period::Recent).await,
        async |world, user| {
            let report = world.admin("POST", "reconcile", Value::Null).await;
            assert_eq!(report["lacks_payments"], false);

            let listed = user.view(world).await["monthly_payments"].take();
            assert!(
                listed[0]["amount"] == 9_000_000 && listed[1].is_null(),
                "{listed}"
            );
            assert_eq!(user.paid_cents(world).await, 1_400);
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn leaving_without_a_carry_space_ends_the_monthly_payment() {
    let prepare = async || {
        let mut world = World::start(priced()).await;
        let user = User::new(1);
        let checkout = user.pay_monthly(&world, 5).await;
        world.advance(HOUR).await;
        (world, (user, checkout, RefCell::new(0)))
    };
    crash_at_each_write(
        prepare,
        async |world, (user, _, status)| {
            status.replace(user.leave(world).await.0);
            _ = world.service.billing_round().await;
        },
        async |world, (user, checkout, status)| {
            if status.take() != 200 {
                assert_eq!(user.leave(world).await.0, 200);
            }
            world.run_jobs().await;
            assert!(!world.stripe.is_renewing(checkout));
            assert_eq!(user.view(world).await["monthly_payments"], json!([]));
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sweep_without_stripe_keeps_the_monthly_payment_until_it_can_cancel_it() {
    let prepare = async || {
        let (mut world, user, checkout) = monthly_customer().await;
        world.remove_stripe_key().await;
        world.advance(HOUR).await;
        user.leave(&world).await;
        for days in [0, 26, 10] {
            world.advance(days * DAY).await;
            world.review().await;
            world.send_mail().await;
        }
        (world, (user, checkout))
    };
    crash_at_each_write(
        prepare,
        async |world, _| _ = Sweep::new(&world.service).run().await,
        async |world, (user, checkout)| {
            world.run_jobs().await;
            let view = user.view(world).await;
            assert!(
                view["state"] == "deleted" && view["monthly_payments"][0].is_object(),
                "{view}"
            );

            world.use_stripe_key(SECRET_KEY).await;
            world.reconcile().await;
            world.run_jobs().await;
            assert!(!world.stripe.is_renewing(checkout));
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_payment_without_a_device_brings_a_space_back_and_pays_its_time_offline_once() {
    let prepare = async || {
        let mut world = World::start(free_tier()).await;
        let user = User::sign_up(&mut world, 1, 100, MB).await;
        for days in [0, 32, 5] {
            world.advance(days * DAY).await;
            world.share(user.space).await;
            world.run_jobs().await;
        }
        assert!(!world.is_hosted(user.space).await);

        let link = user.last_mail(&world).space_link().unwrap().to_owned();
        let dollars = quoted_dollars(&world.page(&link).await).unwrap();
        (world, (user, link, dollars, RefCell::new(false)))
    };
    crash_at_each_write(
        prepare,
        async |world, (_, link, dollars, has_paid)| {
            let (_, page) = world.try_submit_payment(link, *dollars).await;
            if let Some(checkout) = checkout_on(&page) {
                has_paid.replace(true);
                world
                    .try_deliver(&world.stripe.complete(checkout).events[0])
                    .await;
            }
        },
        async |world, (user, link, dollars, has_paid)| {
            if !has_paid.take() {
                world
                    .stripe
                    .complete(&world.submit_payment(link, *dollars).await.1);
            }
            world.reconcile().await;
            world.run_jobs().await;
            assert!(world.is_hosted(user.space).await);

            let id = SubscriptionId::Space(user.space);
            let mut entries = world.store().ledger_entries(&id).await.unwrap();
            entries.retain(|entry| !matches!(entry.event, Event::Usage(_)));
            let events: Vec<_> = entries.iter().map(|entry| entry.event).collect();
            assert!(
                matches!(events[..], [Event::Payment(_), Event::OfflineTime(_)]),
                "{events:?}"
            );
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeated_decision_survives_a_restore() {
    for kind in ["suspension", "takedown", "revocation"] {
        let prepare = async || {
            let (world, user) = customer().await;
            let operator = json!({ "name": "ann", "role": "viewer", "days": 1 });
            world.admin("POST", "operators", operator).await;
            (world, user)
        };
        let decide = async |world: &World, user: &User| {
            let (method, path) = match kind {
                "suspension" => ("PUT", format!("suspensions/{}", user.account.did())),
                "takedown" => ("POST", format!("spaces/{}/takedown", user.space)),
                _ => ("DELETE", "operators/ann".to_owned()),
            };
            let body = (kind == "takedown").then(|| json!({ "reason": "spam", "erase": true }));
            world
                .try_admin(method, &path, body.unwrap_or_default())
                .await
        };
        crash_at_each_write(
            prepare,
            async |world, user| _ = decide(world, user).await,
            async |world, user| {
                let (status, text) = decide(world, user).await;
                assert!(matches!(status, 200 | 204 | 404), "{kind}: {text}");

                world.restore().await;
                let operators = world.admin("GET", "operators", Value::Null).await;
                assert_eq!(operators == json!([]), kind == "revocation");
                assert_eq!(world.is_hosted(user.space).await, kind == "revocation");
            },
        )
        .await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeated_closure_of_sign_ups_survives_a_restore() {
    crash_at_each_write(
        customer,
        async |world, _| {
            _ = world
                .try_admin("PUT", "sign-ups", json!({ "closed": true }))
                .await
        },
        async |world, user| {
            set_closed(world, true).await;
            world.restore().await;
            assert_closed(world, &User::new(2), true).await;
            user.pay(world, 5).await;
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeated_closing_survives_a_restore() {
    let date = json!({ "date": START + 40 * DAY });
    crash_at_each_write(
        customer,
        async |world, _| _ = world.try_admin("PUT", "closing", date.clone()).await,
        async |world, user| {
            world.admin("PUT", "closing", date.clone()).await;
            world.restore().await;
            assert_eq!(user.status(world).await["paidUntil"], date["date"]);
            assert_eq!(user.checkout(world, 5, false).await, Err(403));
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn each_step_of_a_rise_survives_a_crash_and_a_restore() {
    for crash_day in [0, 1, 31] {
        let prepare = async || {
            let mut world = World::start(priced()).await;
            let user = User::customer(&mut world, 100).await;
            world.policy.pricing.as_mut().unwrap().per_gb = Money::from_cents(1_500_000);
            world.restart().await;
            for day in [0, 1].into_iter().filter(|day| *day < crash_day) {
                skip_to(&mut world, day).await;
            }
            world.advance(START + crash_day * DAY - now()).await;
            (world, user)
        };
        crash_at_each_write(
            prepare,
            async |world, _| _ = world.service.billing_round().await,
            async |world, user| {
                world.run_jobs().await;
                for day in [1, 30].into_iter().filter(|day| *day > crash_day) {
                    skip_to(world, day).await;
                    assert_price(world, user, 5).await;
                }
                skip_to(world, 31).await;
                world.restore().await;
                assert_price(world, user, 15).await;
                assert_eq!(user.mails(world).len(), 1);
            },
        )
        .await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_interrupted_admission_of_the_paying_accounts_excludes_none() {
    let prepare = async || {
        let (mut world, user) = customer().await;
        turn_on_approval(&mut world).await;
        (world, user)
    };
    crash_at_each_write(
        prepare,
        async |world, user| {
            let path = format!("accounts/{}", user.account.did());
            _ = world.try_admin("PUT", &path, Value::Null).await;
            _ = world.service.billing_round().await;
        },
        async |world, user| {
            world.run_jobs().await;
            assert!(world.is_hosted(user.space).await);

            allow_paying(world).await;
            world.run_jobs().await;
            world.restore().await;
            assert!(world.is_hosted(user.space).await);
            assert_eq!(User::new(2).attach(world).await, 403);
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_subscribers_cancellation_is_audited_and_mailed_or_does_not_happen() {
    let prepare = async || {
        let (world, user, checkout) = monthly_customer().await;
        let page = world.page(&own_page(&world, &user.address).await).await;
        (world, (user, checkout, href(&page, "cancel=").unwrap()))
    };
    crash_at_each_write(
        prepare,
        async |world, (_, _, link)| _ = post(world, link).await,
        async |world, (user, checkout, _)| {
            world.run_jobs().await;
            world.reconcile().await;
            send_all_mail(world).await;
            let is_cancelled = !world.stripe.is_renewing(checkout);
            let mut mails = user.mails(world);
            mails.retain(|mail| mail.text.contains("is cancelled"));
            assert_eq!(mails.len(), usize::from(is_cancelled));
            let audit = world.admin("GET", "audit", Value::Null).await;
            assert!(!is_cancelled || audit[0]["actor"] == "the subscriber");
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_address_is_announced_whenever_it_is_added() {
    let prepare = async || {
        let (world, user) = customer().await;
        let body = json!({ "email": "new@mail.example" });
        user.call(&world, "POST", "/remind", body).await;
        let mail = world.inbox.take("new@mail.example").remove(0);
        let link = mail.link("/host/remind/confirm").to_owned();
        let first = world.store().recipients_of(&user.id()).await.unwrap()[0].id;
        (world, (user, link, first))
    };
    crash_at_each_write(
        prepare,
        async |world, (_, link, first)| {
            post(world, link).await;
            let reminders = Reminders::new(&world.service);
            let due = reminders.recipients_to_remind().await.unwrap_or_default();
            // The first address gets its mail later, because a crash during a delivery repeats it.
            for id in due.into_iter().filter(|id| id != first) {
                _ = reminders.remind(id).await;
            }
        },
        async |world, (user, ..)| {
            send_all_mail(world).await;
            let addresses = world.service.addresses_of(&user.id()).await.unwrap();
            assert_eq!(user.mails(world).len(), addresses.len() - 1);
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeated_removal_of_an_address_survives_a_restore() {
    crash_at_each_write(
        customer,
        async |world, user| _ = remove_address(world, user).await,
        async |world, user| {
            let (status, text) = remove_address(world, user).await;
            assert!(matches!(status, 200 | 404), "{text}");
            world.restore().await;
            assert!(
                world
                    .service
                    .addresses_of(&user.id())
                    .await
                    .unwrap()
                    .is_empty()
            );
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_payer_is_asked_whenever_the_webhook_is_repeated() {
    let prepare = async || {
        let world = World::start(priced()).await;
        let url = card_payers::checkout(&world, &User::new(1), false).await;
        let event = world.stripe.complete(&url).events.remove(0);
        (world, event)
    };
    crash_at_each_write(
        prepare,
        async |world, event| {
            // The first attempt at the mail runs in the background, and may die at any point.
            world.try_deliver(event).await;
            let patience = std::time::Duration::from_millis(500);
            let _ = tokio::time::timeout(patience, card_payers::unsent_mails(world)).await;
        },
        async |world, event| {
            world.deliver(std::slice::from_ref(event)).await;
            world.advance(HOUR).await;
            world.send_mail().await;
            // A crash between sending and recording repeats the mail.
            testkit::eventually!(world.inbox.has_mail_with(PAYER, CONFIRM));
            assert!(world.inbox.take(PAYER).len() <= 2);
        },
    )
    .await;
}
