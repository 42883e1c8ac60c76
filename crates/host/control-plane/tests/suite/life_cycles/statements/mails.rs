//! Compares each mail, and the pages that it links to, with what staff see and what has happened.

use control_plane::wording::{FormatMoney, FormatNumber};
use serde_json::Value;

use super::super::inbox::{Mail, quoted_dollars};
use super::super::user::User;
use super::checks::{fact, view};
use super::{Life, Simulation};

/// The words with which a mail asks for a payment to the account.
const REQUESTS: [&str; 5] = [
    "A payment of at least",
    "A payment by",
    "pay before",
    "pay or remove",
    "make a single payment",
];

const SPACE_REQUEST: &str = "can pay for the space";

fn long_date(time: &Value) -> String {
    time.as_u64().unwrap().long_date()
}

/// Asserts that `paragraph` has the dates of a `notice` of the admin API.
pub(super) fn assert_dates(paragraph: &str, notice: &Value, context: &str) {
    let kept = format!("is kept until {}", long_date(&notice["delete_at"]));
    let end = format!(" on {}, because", long_date(&notice["ends_at"]));
    assert!(
        paragraph.contains(&kept) && (paragraph.contains(&end) || notice["cause"] == "idle"),
        "expected {notice} in {paragraph}: {context}"
    );
}

impl Simulation {
    /// Checks the mails that have arrived. Nothing may have changed since the last one was sent.
    pub(super) async fn check_mails(&mut self, life: &mut Life) {
        let mails = self.read_mails(life);
        let (Some(mail), Some(view)) = (mails.last(), view(&self.world, &life.user.id()).await)
        else {
            return;
        };
        let context = format!("{mail:?}, {view}: {}", self.context(life));

        let notices = view["notices"].as_array().unwrap();
        assert_eq!(mail.dates().count(), notices.len(), "{context}");
        for ((_, paragraph), notice) in mail.dates().zip(notices) {
            self.count("date in a mail");
            assert_dates(paragraph, notice, &context);

            let link = if paragraph.contains(SPACE_REQUEST) {
                mail.space_link()
            } else if REQUESTS.iter().any(|words| paragraph.contains(words)) {
                mail.own_link()
            } else {
                continue;
            };
            let page = self.world.page(link.expect(&context)).await;
            assert!(page.contains("<form"), "{page}: {context}");

            if let Some(dollars) = quoted_dollars(paragraph) {
                self.count("amount in a mail");
                assert!(!self.world.is_hosted(life.user.space).await, "{context}");
                assert_eq!(quoted_dollars(&page), Some(dollars), "{page}: {context}");
                if !paragraph.contains(SPACE_REQUEST) && view["state"] != "left" {
                    assert_eq!(view["owed"], dollars * 1_000_000, "{context}");
                }
            }
        }

        if let Some((_, date)) = mail.subject.split_once(" after ") {
            let is_stated = |notice: &Value| long_date(&notice["delete_at"]) == date;
            assert!(notices.iter().any(is_stated), "{context}");
        }
        // A monthly payment that is due extends a paid plan by some days.
        if let Some((_, rest)) = mail.text.split_once("expected to run out on ")
            && view["monthly_payments"][0].is_null()
        {
            assert!(
                rest.starts_with(&long_date(&view["paid_until"])),
                "{context}"
            );
        }
        if let Some((_, rest)) = mail.text.split_once("The account stores ") {
            self.count("size in a mail");
            assert!(rest.starts_with(&self.stored(life).size()), "{context}");
        }

        assert!(
            view["state"] != "deleted" || !mail.text.contains("the data is kept"),
            "{context}"
        );
        let mut running = life.checkouts.iter();
        assert!(
            !mail.text.contains("monthly payment is cancelled")
                || !running.any(|checkout| self.world.stripe.is_renewing(&checkout.url)),
            "{context}"
        );
    }

    /// Takes the mails that have arrived, and remembers their links.
    pub(super) fn read_mails(&self, life: &mut Life) -> Vec<Mail> {
        let mails = life.user.mails(&self.world);
        for mail in &mails {
            life.awaits_failure_mail &= !mail.text.contains("has failed, so it was not added");
            life.awaited.retain(|text| !mail.text.contains(text));
            life.link = mail.own_link().map(str::to_owned).or(life.link.take());
            life.space_link = mail
                .space_link()
                .map(str::to_owned)
                .or(life.space_link.take());

            let is_asking = REQUESTS.iter().any(|words| mail.text.contains(words));
            assert!(
                !is_asking || mail.own_link().or(mail.space_link()).is_some(),
                "no way to pay in {mail:?}: {}",
                self.context(life)
            );
        }
        mails
    }

    /// The page behind the latest mail's link agrees with the signed status and the admin API.
    pub(super) async fn check_payment_page(&self, life: &Life, view: &Value) {
        let Some(link) = &life.link else {
            return;
        };
        let page = self.world.page(link).await;
        let status = life.user.status(&self.world).await;
        let context = format!("{page}, {view}: {}", self.context(life));

        let is_payable = !matches!(view["state"].as_str(), Some("suspended" | "deleted"));
        assert_eq!(page.contains("<form"), is_payable, "{context}");
        if !is_payable {
            return;
        }

        let due = status["amountDue"].as_u64().map(|due| due / 1_000_000);
        assert_eq!(quoted_dollars(&page), due, "{context}");
        assert!(due.is_none() || self.stored(life) > 0, "{context}");

        // A link shows the rest only for some weeks.
        let Some(balance) = fact(&page, "Balance") else {
            return;
        };
        assert_eq!(
            balance,
            status["balance"].as_i64().unwrap().dollars(2),
            "{context}"
        );
        if let Some(size) = fact(&page, "Stored") {
            self.assert_size(life, size, &context);
        }

        let notices = view["notices"].as_array().unwrap();
        let paragraphs: Vec<_> = page
            .split("<p>")
            .filter(|text| text.contains("is kept until"))
            .collect();
        assert_eq!(paragraphs.len(), notices.len(), "{context}");
        for (paragraph, notice) in paragraphs.iter().zip(notices) {
            assert_dates(paragraph, notice, &context);
        }
    }

    /// A space's id opens a form without the account's details, or the page of an unknown space.
    pub(super) async fn check_space_page(&self, life: &Life) {
        let open = async |user: &User| {
            self.world
                .page(&format!("/host/pay?space={}", user.space))
                .await
        };
        let page = open(&life.user).await;

        let is_discreet = if page.contains("<form") {
            !self.world.is_hosted(life.user.space).await
                && (fact(&page, "Balance").is_none() || page.contains("has its own balance"))
        } else {
            page == open(&User::new(u64::MAX)).await
                || (page.contains("The data is deleted") && self.stored(life) == 0)
        };
        assert!(is_discreet, "{page}: {}", self.context(life));
    }
}
