//! Reads everything that subscribers and staff are told, and compares it with what has happened.

use std::collections::HashMap;

use billing::statement::ServiceState;
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use serde_json::Value;

use super::super::world::{World, now};
use super::{Life, Outcome, Simulation};

type Row = HashMap<String, String>;

/// The subscription as the admin API shows it, if it exists.
pub(super) async fn view(world: &World, id: &SubscriptionId) -> Option<Value> {
    let (status, body) = world
        .try_admin("GET", &format!("subscriptions/{id}"), Value::Null)
        .await;
    assert!(matches!(status, 200 | 404), "{body}");
    (status == 200).then(|| serde_json::from_str::<Value>(&body).unwrap()["subscription"].take())
}

async fn console(world: &World, cookie: &str, path: &str) -> String {
    let path = format!("/console{path}");
    let (status, page) = world
        .request(("GET", &path), &[("cookie", cookie)], String::new())
        .await;
    assert_eq!(status, 200, "{page}");
    page
}

/// The value that follows the term `name` in a list of a page.
pub(super) fn fact<'a>(page: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = page.split_once(&format!(">{name}<"))?;
    rest.split_once("<dd>")?.1.split('<').next()
}

impl Simulation {
    pub(super) async fn check(&mut self, lives: &mut [Life]) {
        let cookie = self.world.log_in().await;
        for life in lives.iter_mut() {
            self.check_return_pages(life).await;
            self.check_space_page(life).await;
            self.read_mails(life);
            // Only an address that an erasure has removed is not told.
            assert!(
                !life.awaits_failure_mail || self.stored(life) == 0,
                "no mail about a failed debit: {}",
                self.context(life)
            );
            assert!(
                life.awaited.is_empty() || self.stored(life) == 0,
                "no mail says {:?}: {}",
                life.awaited,
                self.context(life)
            );
        }

        let (_, csv) = self.world.try_admin("GET", "usage.csv", Value::Null).await;
        let mut reader = csv::Reader::from_reader(csv.as_bytes());
        let rows: Vec<Row> = reader.deserialize().map(Result::unwrap).collect();
        for row in &rows {
            self.count(&row["state"]);
            if let Ok(SubscriptionId::Space(space)) = SubscriptionId::parse(&row["subscription"])
                && row["state"] == "lapsed"
                && self.world.is_hosted(space).await
            {
                assert_eq!(row["delete_at"], "", "seed {}", self.seed);
            }
        }

        for life in lives {
            let view = view(&self.world, &life.user.id()).await;
            self.check_collections(life, view.as_ref()).await;
            if let Some(view) = view {
                let row = rows.iter().find(|row| view["id"] == *row["subscription"]);
                self.check_payment_page(life, &view).await;
                self.check_own_page(life, &view).await;
                self.check_agreement(life, &view, row.unwrap(), &cookie)
                    .await;
            }
        }
        self.check_counts(&rows, &cookie).await;
    }

    async fn check_return_pages(&self, life: &mut Life) {
        let context = self.context(life);
        for checkout in life
            .checkouts
            .iter_mut()
            .filter(|checkout| !checkout.is_checked)
        {
            let page = self.world.return_page(&checkout.url).await;
            let heading = match checkout.outcome {
                Outcome::Abandoned | Outcome::Failed => "<h1>Not paid",
                Outcome::Pending(_) => "<h1>Your payment is on its way",
                Outcome::Paid(_) => "<h1>Payment received",
                Outcome::Refunded => "<h1>Payment returned",
            };
            assert!(
                page.contains(heading),
                "expected {heading} in {page}: {context}"
            );

            let is_running = self.world.stripe.is_renewing(&checkout.url);
            assert!(
                is_running || !page.contains("repeats every month"),
                "{page}: {context}"
            );
            checkout.is_checked = true;
        }
    }

    /// The bytes that the host has of the user's space.
    pub(super) fn stored(&self, life: &Life) -> u64 {
        let is_gone = life.is_erased || self.world.deleted.contains_key(&life.user.space);
        if is_gone { 0 } else { life.bytes }
    }

    /// A space that must pay for itself does not count for its members.
    pub(super) fn assert_size(&self, life: &Life, size: &str, context: &str) {
        let is_excluded = life.is_shared && size == 0_u64.size();
        assert!(
            size == self.stored(life).size() || is_excluded,
            "{size}: {context}"
        );
    }

    /// The host knows each monthly payment that Stripe can collect, and has cancelled the others.
    async fn check_collections(&self, life: &Life, view: Option<&Value>) {
        let context = self.context(life);
        let paid = life.user.paid_cents(&self.world).await;
        assert_eq!(paid, life.paid_cents, "{context}");

        let stripe = &self.world.stripe;
        let running: Vec<_> = life
            .checkouts
            .iter()
            .filter(|checkout| stripe.is_renewing(&checkout.url))
            .collect();
        assert!(
            running.iter().all(|checkout| !checkout.is_withdrawn),
            "Stripe still collects: {context}"
        );

        let listed = view.map_or(&[][..], |view| view["monthly_payments"].as_array().unwrap());
        assert_eq!(listed.len(), running.len(), "{view:?}: {context}");
        for (listed, checkout) in listed.iter().zip(running) {
            let state = match checkout.outcome {
                _ if stripe.is_paused(&checkout.url) => "paused",
                Outcome::Pending(_) => "pending",
                Outcome::Failed => "failing",
                _ if checkout.is_draft => "failing",
                _ => "paid",
            };
            assert_eq!(listed["state"], state, "{context}");
        }

        if view.is_none() {
            let id = life.user.id();
            let ledger = self.world.store().ledger_state(&id).await.unwrap();
            let unused = self.world.list("unused-balance").await;
            assert_eq!(
                unused.iter().any(|other| other["id"] == id.to_string()),
                ledger.balance().amount(now()) > Money::ZERO,
                "{context}"
            );
        }

        // A payer who starts again is a new customer.
        if let Some(view) = view.filter(|_| life.is_erased && !life.has_returned) {
            assert!(
                matches!(view["state"].as_str(), Some("deleted" | "unused")),
                "{view}: {context}"
            );
            let unused = self.world.list("unused-balance").await;
            let is_listed = unused.iter().any(|other| other["id"] == view["id"]);
            assert_eq!(
                is_listed,
                view["balance"].as_i64() > Some(0),
                "{view}: {context}"
            );
        }
    }

    /// The signed status, the admin API, the CSV and the console say the same.
    async fn check_agreement(&self, life: &Life, view: &Value, row: &Row, cookie: &str) {
        let status = life.user.status(&self.world).await;
        let context = format!("{view}, {status}: {}", self.context(life));
        let page = console(
            &self.world,
            cookie,
            &format!("/subscriptions/{}", life.user.id()),
        )
        .await;

        let state = view["state"].as_str().unwrap();
        let signed: &[&str] = match state {
            "active" | "partly-offline" => &["active"],
            "grace" => &["grace"],
            "lapsed" | "stopped" => &["lapsed"],
            _ => &["active", "grace", "lapsed"],
        };
        assert!(
            signed.contains(&status["state"].as_str().unwrap()),
            "{context}"
        );
        assert!(
            row["state"] == state && page.contains(&format!(">{state}</span>")),
            "{context}"
        );
        assert_eq!(
            status["deletedAt"].is_u64(),
            state == "deleted",
            "{context}"
        );
        assert_eq!(status["balance"], view["balance"], "{context}");

        if state == "deleted" {
            assert!(
                view["owed"].is_null() && view["paid_until"] == 0,
                "{context}"
            );
        } else if matches!(state, "left" | "stopped" | "suspended") {
            assert_eq!(view["paid_until"], 0, "{context}");
        } else if status["paidUntil"].as_u64() >= view["created_at"].as_u64() {
            let stated = status.get("lastsUntil").unwrap_or(&status["paidUntil"]);
            assert_eq!(*stated, view["paid_until"], "{context}");
        } else {
            assert_eq!(view["paid_until"], 0, "{context}");
        }
        assert!(
            matches!(state, "active" | "partly-offline" | "grace") || view["daily_rate"] == 0,
            "{context}"
        );
        if state == "left" && view["payment_state"] == "active" {
            assert!(view["owed"].is_null(), "{context}");
        } else if view["account"].is_string()
            && !matches!(state, "active" | "grace")
            && status["amountDue"].is_u64()
        {
            assert_eq!(status["amountDue"], view["owed"], "{context}");
        }
        let debt = view["balance"].as_i64().map(|balance| -balance);
        assert_eq!(
            view["debt"].as_i64(),
            debt.filter(|debt| *debt > 0),
            "{context}"
        );
        assert!(
            view["quote"].is_null() || view["quote"] == view["owed"],
            "{context}"
        );
        for (field, name, column) in [
            ("debt", "Debt", "owed_usd"),
            ("quote", "Quote to resume", "quote_usd"),
        ] {
            let amount = view[field].as_i64();
            let shown = amount.map(|amount| amount.dollars(2));
            assert_eq!(fact(&page, name), shown.as_deref(), "{context}");
            let exact = amount.map(|amount| Money::from_micros(amount).to_string());
            assert_eq!(row[column], exact.unwrap_or_default(), "{context}");
        }

        // Each cause has one banner.
        let banners = page.split("<p class=\"alert").skip(1);
        let ended = banners.filter_map(|text| text.split_once("</p>"));
        let ended = ended.filter(|(text, _)| text.contains("because it is not paid for"));
        assert!(ended.count() <= 1, "{page}: {context}");

        for (field, name) in [
            ("paid_until", "Paid until"),
            ("offline_at", "Offline from"),
            ("delete_at", "Data kept until"),
        ] {
            let date = view[field].as_u64().filter(|at| *at > 0).map(u64::date);
            assert_eq!(fact(&page, name), date.as_deref(), "{context}");
            assert_eq!(row[field], date.unwrap_or_default(), "{context}");
        }

        // The CSV has the size at the last review, which may precede a deletion.
        let stats = page.split_once(r#"<dl class="stats"#).unwrap().1;
        let size = fact(stats, "Stored").map_or(0_u64.size(), str::to_owned);
        self.assert_size(life, &size, &context);
        if self.world.deleted.get(&life.user.space) != Some(&now()) {
            assert_eq!(
                row["bytes"].parse::<u64>().unwrap().size(),
                size,
                "{context}"
            );
        }
        // An app is told what counts against the quota, which includes a deleted space.
        if let Some(bytes) = status["bytes"].as_u64().filter(|_| self.stored(life) > 0) {
            assert_eq!(bytes.size(), size, "{context}");
        }

        let notices = view["notices"].as_array().unwrap();
        if notices
            .iter()
            .all(|notice| notice["kept_by_others"] == false)
        {
            assert_eq!(status["deleteAt"], view["delete_at"], "{context}");
        }
    }

    async fn check_counts(&self, rows: &[Row], cookie: &str) {
        let world = &self.world;
        let mut lengths = HashMap::new();
        for state in ServiceState::ALL.map(ServiceState::as_str) {
            let expected = rows.iter().filter(|row| row["state"] == state).count();
            // Money that has outlived its subscription is listed as well.
            let mut listed = world.list(state).await;
            listed.retain(|view| {
                state != "deleted" || rows.iter().any(|row| view["id"] == *row["subscription"])
            });
            assert_eq!(listed.len(), expected, "{state}: seed {}", self.seed);
            lengths.insert(state, expected);
        }

        let dated = rows
            .iter()
            .filter(|row| !row["delete_at"].is_empty())
            .count();
        assert_eq!(
            world.list("deletion-date").await.len(),
            dated,
            "seed {}",
            self.seed
        );

        testkit::eventually!(console(world, cookie, "").await.contains("Totals as of"));
        let page = console(world, cookie, "").await;
        for (name, length) in [
            ("Lapsed", lengths["lapsed"]),
            ("In grace", lengths["grace"]),
            ("With a deletion date", dated),
        ] {
            assert_eq!(
                fact(&page, name),
                Some(&*length.to_string()),
                "{name}: seed {}",
                self.seed
            );
        }

        let customers = rows.iter().filter(|row| {
            row["subscription"].starts_with("did:")
                && matches!(&*row["state"], "active" | "partly-offline" | "grace")
        });
        let paying: usize = fact(&page, "Paying accounts").unwrap().parse().unwrap();
        assert!(paying <= customers.count(), "seed {}", self.seed);
    }
}
