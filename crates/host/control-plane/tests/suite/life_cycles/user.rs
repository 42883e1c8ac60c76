//! An account with a subscription, and the requests that its app makes.

use billing::ledger::Event;
use billing::service::idle_deadline;
use minca_hosting::billing::Money;
use minca_hosting::request::Request;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, identity_key};
use minca_record::signing::SigningKey;
use serde_json::{Value, json};
use testkit::accounts::{invite, private_space, with_member};
use testkit::stripe_server::Payment;

use super::inbox::Mail;
use super::world::{MB, World, day, host_time, payload};

#[derive(Clone)]
pub(super) struct User {
    pub(super) account: SigningKey,
    pub(super) subscription: SigningKey,
    pub(super) carry_space: ContentId,
    /// A space that the user has founded, and can host.
    pub(super) space: ContentId,
    pub(super) address: String,
    pub(super) invite: String,
    pub(super) number: u64,
}

fn seed(purpose: &str, number: u64) -> [u8; 32] {
    *ContentId::of(format!("{purpose} {number}").as_bytes()).digest()
}

/// The key of the space that the account `number` has founded.
pub(super) fn own_space_key(number: u64) -> SpaceKey {
    SpaceKey::new(seed("space", number))
}

/// The ordinary space that the account `number` has founded.
pub(super) fn own_space(number: u64) -> Constitution {
    let founder = identity_key(&seed("account", number)).did();
    let derived = private_space(&[founder], &own_space_key(number));
    with_member(&derived, "createdAt", "2026-09-26T11:00:00.000Z")
}

impl User {
    pub(super) fn new(number: u64) -> User {
        User::with_subscription(number, number)
    }

    /// The account `number`, with the subscription key and the carry space of `subscription`.
    pub(super) fn with_subscription(number: u64, subscription: u64) -> User {
        let account = identity_key(&seed("account", number));
        let key = SpaceKey::new(seed("carry space", subscription));
        let carry = private_space(&[account.did()], &key);
        User {
            invite: invite(&carry, Some(&key), None, &account, None),
            account,
            subscription: identity_key(&seed("subscription", subscription)),
            carry_space: carry.id(),
            space: own_space(number).id(),
            number,
            address: format!("user{subscription}@mail.example"),
        }
    }

    /// The same account and carry space with another subscription key, as after a recovery.
    pub(super) fn with_new_key(&self, key: u64) -> User {
        User {
            subscription: identity_key(&seed(&format!("key {key} of"), self.number)),
            address: format!("key{key}.{}", self.address),
            ..self.clone()
        }
    }

    /// Pays, unless `dollars` is 0, and then subscribes, confirms an address and stores `bytes`.
    pub(super) async fn sign_up(world: &mut World, number: u64, dollars: u64, bytes: u64) -> User {
        let user = User::new(number);
        if dollars > 0 {
            user.pay(world, dollars).await;
        }
        user.start(world, bytes).await;
        user
    }

    /// Like [`User::sign_up`], with a megabyte.
    pub(super) async fn customer(world: &mut World, dollars: u64) -> User {
        User::sign_up(world, 1, dollars, MB).await
    }

    pub(super) async fn start(&self, world: &mut World, bytes: u64) {
        assert_eq!(self.attach(world).await, 200);
        self.confirm_address(world).await;
        world.found(&own_space(self.number));
        world.set_pass(self.carry_space, self.space, true).await;
        world.resize(self.space, bytes).await;
        world.run_jobs().await;
    }

    pub(super) fn id(&self) -> SubscriptionId {
        SubscriptionId::Account(self.subscription.did())
    }

    pub(super) async fn call(
        &self,
        world: &World,
        method: &str,
        resource: &str,
        body: Value,
    ) -> (u16, String) {
        let target = format!("/host/subscriptions/{}{resource}", self.subscription.did());
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = Request {
            method,
            target: &target,
            body: body.as_bytes(),
        };
        let header = (
            "authorization",
            &*request.authorize(&self.subscription, host_time()),
        );
        world.request((method, &target), &[header], body).await
    }

    /// Counts as activity, like every signed request.
    pub(super) async fn status(&self, world: &World) -> Value {
        payload(&self.call(world, "GET", "", Value::Null).await.1)
    }

    /// The subscription as the operator sees it.
    pub(super) async fn view(&self, world: &World) -> Value {
        let details = world
            .admin("GET", &format!("subscriptions/{}", self.id()), Value::Null)
            .await;
        details["subscription"].clone()
    }

    /// The day of the status's deletion date.
    pub(super) async fn deletion_day(&self, world: &World) -> Option<u64> {
        self.status(world).await["deleteAt"].as_u64().map(day)
    }

    pub(super) async fn attach(&self, world: &World) -> u16 {
        self.try_attach(world).await.0
    }

    /// The response's status and body.
    pub(super) async fn try_attach(&self, world: &World) -> (u16, String) {
        let body = json!({ "account": self.account.did().to_string(), "invite": self.invite });
        self.call(world, "PUT", "/carry", body).await
    }

    pub(super) async fn leave(&self, world: &World) -> (u16, String) {
        self.call(world, "DELETE", "/carry", Value::Null).await
    }

    /// Records a connected device, as the worker does.
    pub(super) async fn sync(&self, world: &World) {
        if let Some(period) = world.policy.idle_seconds() {
            let idle_at = idle_deadline(period, host_time());
            world
                .store()
                .record_syncs(&[self.space], idle_at)
                .await
                .unwrap();
        }
    }

    pub(super) async fn confirm_address(&self, world: &World) {
        let body = json!({ "email": self.address });
        assert_eq!(self.call(world, "POST", "/remind", body).await.0, 200);
        let mail = self.mails(world).pop().unwrap();
        let confirmed = world.request(
            ("POST", mail.link("/host/remind/confirm")),
            &[],
            String::new(),
        );
        assert_eq!(confirmed.await.0, 200);
    }

    /// Takes the mails that have arrived.
    pub(super) fn mails(&self, world: &World) -> Vec<Mail> {
        world.inbox.take(&self.address)
    }

    /// The checkout page, or the status of the refusal.
    pub(super) async fn checkout(
        &self,
        world: &World,
        dollars: u64,
        is_monthly: bool,
    ) -> Result<String, u16> {
        let body =
            json!({ "amount": dollars.to_string(), "method": "checkout", "monthly": is_monthly });
        let (status, body) = self.call(world, "POST", "/pay", body).await;
        let body: Value = serde_json::from_str(&body).unwrap();
        body["checkout"].as_str().map(str::to_owned).ok_or(status)
    }

    pub(super) async fn pay(&self, world: &World, dollars: u64) -> Payment {
        let payment = world
            .stripe
            .complete(&self.checkout(world, dollars, false).await.unwrap());
        world.deliver(&payment.events).await;
        payment
    }

    /// Starts a monthly payment, and returns its checkout page.
    pub(super) async fn pay_monthly(&self, world: &World, dollars: u64) -> String {
        let checkout = self.checkout(world, dollars, true).await.unwrap();
        world
            .deliver(&world.stripe.complete(&checkout).events)
            .await;
        checkout
    }

    /// The ledger's payments minus its reversals, in cents.
    pub(super) async fn paid_cents(&self, world: &World) -> i64 {
        let entries = world.store().ledger_entries(&self.id()).await.unwrap();
        let events = entries.iter().map(|entry| entry.event);
        let from_stripe =
            events.filter(|event| !matches!(event, Event::Credit(_) | Event::OfflineTime(_)));
        from_stripe
            .fold(Money::ZERO, |sum, event| sum + event.amount())
            .cents()
    }

    /// The ledger's charges for time offline, in cents.
    pub(super) async fn offline_cents(&self, world: &World) -> i64 {
        let entries = world.store().ledger_entries(&self.id()).await.unwrap();
        let charges = entries.iter().map(|entry| match entry.event {
            Event::OfflineTime(amount) => amount,
            _ => Money::ZERO,
        });
        charges
            .fold(Money::ZERO, |sum, charge| sum + charge)
            .cents()
    }

    /// The last mail that has arrived.
    pub(super) fn last_mail(&self, world: &World) -> Mail {
        self.mails(world).pop().expect("a mail")
    }

    pub(super) async fn balance_cents(&self, world: &World) -> i64 {
        let ledger = world.store().ledger_state(&self.id()).await.unwrap();
        ledger.balance().amount(host_time()).cents()
    }
}
