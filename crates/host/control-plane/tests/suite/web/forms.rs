//! The console's forms under Back, reload, a double click and an outdated page.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use billing::policy::Policy;
use futures::future::join_all;

use super::browser::add_spaces;
use super::{AdminPort, Reply, did, new_space, priced};
use crate::NOW;

const ACCOUNTS: &str = "/console/accounts";
const OPERATORS: &str = "/console/operators";

pub(super) fn private() -> Policy {
    Policy {
        allowlist: Some(BTreeSet::from([did(254)])),
        ..priced()
    }
}

impl AdminPort {
    /// The audit log's operations without the logins, oldest first.
    pub(super) async fn operations(&self) -> Vec<String> {
        let audit = self.api("audit").await.json();
        let entries = audit.as_array().unwrap().iter().rev();
        let names = entries.map(|entry| entry["operation"].as_str().unwrap().to_owned());
        names.filter(|name| name != "login").collect()
    }

    pub(super) async fn add_applicant(&self, number: u8) {
        let account = did(number);
        let store = &self.host.store;
        let add = store.add_pending_account(&account, "a network", NOW);
        add.await.unwrap();
    }
}

fn token(page: &Reply) -> Option<&str> {
    let rest = page.text.split("id=\"token\">").nth(1)?;
    rest.split('<').next()
}

#[tokio::test]
async fn every_form_applies_once_and_is_refused_on_a_colleagues_outdated_page() {
    let port = AdminPort::start(private(), || NOW).await;
    let subscription = format!("/console/subscriptions/{}", port.subscribe(1, NOW).await);
    add_spaces(&port, &[1]).await;
    let space = format!("/console/spaces/{}", new_space("1").space);
    port.add_applicant(9).await;
    let applicant = did(9).to_string();
    let code = control_plane::wording::approval_code(&applicant);
    let ann = port.log_in().await;
    let bob = port.log_in().await;

    let issue = [("name", "sam"), ("role", "viewer"), ("days", "1")];
    let forms: [(&str, &str, &[_], &str); 11] = [
        (&subscription, "credit", &[("amount", "5")], "is $5.00"),
        (&subscription, "suspend", &[], "is in effect"),
        (&subscription, "resume", &[], "is not suspended"),
        (&subscription, "quota", &[("size", "2 GB")], "(custom)"),
        (&subscription, "allowances", &[("size", "2 GB")], "raised"),
        (
            &subscription,
            "paid-until",
            &[("date", "2090-01-31")],
            "ends on 2090-01-31",
        ),
        (&space, "takedown", &[("reason", "spam")], "is taken down"),
        (&space, "lift", &[], "is not taken down"),
        (ACCOUNTS, "admit", &[("account", code)], "is admitted"),
        (ACCOUNTS, "note", &[("note", "Nina")], "the note “Nina”"),
        (OPERATORS, "issue", &issue, "has a token"),
    ];
    for (path, action, fields, state) in forms {
        let mut fields = [fields, &[("action", action)]].concat();
        let before = port.operations().await.len();
        let pages = [ann.get(path).await, bob.get(path).await];

        let clicks = [(); 2].map(|()| ann.submit_from(&pages[0], path, &fields));
        for reply in join_all(clicks).await {
            reply.assert_page(200, &[state]);
        }
        if action == "admit" {
            fields[0].1 = &applicant;
        }
        let refused = bob.submit_from(&pages[1], path, &fields).await;
        let cause = if matches!(action, "admit" | "issue") {
            "already in use"
        } else {
            "out of date"
        };
        refused.assert_page(409, &[cause, state]);

        let added = port.operations().await.split_off(before);
        assert!(
            added.len() == 2 && added[1] == "repeat",
            "{action}: {added:?}"
        );
    }
}

#[tokio::test]
async fn the_same_credit_needs_a_confirmation_which_works_once() {
    static CLOCK: AtomicU64 = AtomicU64::new(NOW);
    let port = AdminPort::start(priced(), || CLOCK.load(Ordering::Relaxed)).await;
    let path = format!("/console/subscriptions/{}", port.subscribe(1, NOW).await);
    let session = port.log_in().await;
    let credit = |amount, note| [("action", "credit"), ("amount", amount), ("note", note)];
    let first = session.get(&path).await;
    session.submit(&path, &credit("25", "one")).await;
    CLOCK.fetch_add(5, Ordering::Relaxed);

    let cached = session
        .submit_from(&first, &path, &credit("25", "two"))
        .await;
    cached.assert_page(409, &["The balance is $25.00", "value=\"two\""]);
    let asked = session.send(&cached, &path, &credit("25,00", "two")).await;
    let question = session.get(asked.header("location")).await;
    let (_, report) = asked.header("location").split_once("report=").unwrap();
    let report = minca_record::base64url::decode(report).unwrap();
    assert!(!String::from_utf8_lossy(&report).contains("\"two\""));
    question.assert_page(200, &["Add the same credit again?"]);
    for _ in 0..2 {
        let done = session.submit_from(&question, &path, &[]).await;
        done.assert_page(
            200,
            &["is $50.00", "by bootstrap: one", "by bootstrap: two"],
        );
    }

    let back = session.get(asked.header("location")).await;
    back.assert_page(200, &["The balance is $50.00"]);
    assert!(!back.text.contains("Add it again"));
    assert_eq!(port.operations().await, ["credit", "credit", "repeat"]);
}

#[tokio::test]
async fn a_banner_has_the_current_state_and_only_in_its_own_session() {
    let port = AdminPort::start(priced(), || NOW).await;
    let path = format!("/console/subscriptions/{}", port.subscribe(1, NOW).await);
    let session = port.log_in().await;
    let page = session.get(&path).await;
    let suspended = session.send(&page, &path, &[("action", "suspend")]).await;
    session.submit(&path, &[("action", "resume")]).await;
    let link = suspended.header("location");
    session
        .get(link)
        .await
        .assert_page(200, &["is not suspended"]);
    assert!(
        !port
            .log_in()
            .await
            .get(link)
            .await
            .text
            .contains("id=\"banner\"")
    );

    // The first page is true again, so its form is no repeat.
    let again = session
        .submit_from(&page, &path, &[("action", "suspend")])
        .await;
    again.assert_page(200, &["is in effect"]);
    let unguarded = session.post(&path, &[("action", "resume")]).await;
    assert_eq!(session.get(unguarded.header("location")).await.status, 409);

    session.post("/console/logout", &[]).await;
    let late = session
        .submit_from(&again, &path, &[("action", "resume")])
        .await;
    late.assert_page(200, &["Your session had ended"]);
}

#[tokio::test]
async fn an_admission_survives_an_outdated_dismissal_and_keeps_its_author() {
    let port = AdminPort::start(private(), || NOW).await;
    port.add_applicant(9).await;
    let sam = port
        .log_in_with(&port.add_operator("sam", "support").await)
        .await;
    let session = port.log_in().await;
    let outdated = session.get(ACCOUNTS).await;
    sam.submit(ACCOUNTS, &[("action", "allow")]).await;

    let refused = session
        .submit_from(&outdated, ACCOUNTS, &[("action", "deny")])
        .await;
    refused.assert_page(409, &["is admitted, by sam"]);
    session
        .submit(ACCOUNTS, &[("action", "note"), ("note", "Nina")])
        .await;
    let account = &port.api("accounts").await.json()[0];
    assert!(account["admitted_by"] == "sam" && account["note"] == "Nina");

    let second = session.get(&format!("{ACCOUNTS}?after={}", did(9))).await;
    assert!(!second.text.contains("No account is waiting"));
}

#[tokio::test]
async fn a_new_token_is_shown_after_a_double_click_but_not_for_long() {
    static CLOCK: AtomicU64 = AtomicU64::new(NOW);
    let port = AdminPort::start(priced(), || CLOCK.load(Ordering::Relaxed)).await;
    let session = port.log_in().await;
    let page = session.get(OPERATORS).await;
    let fields = [
        ("action", "issue"),
        ("name", "sam"),
        ("role", "viewer"),
        ("days", "1"),
    ];
    let first = session.submit_from(&page, OPERATORS, &fields).await;
    let second = session.submit_from(&page, OPERATORS, &fields).await;
    assert_eq!(token(&first), token(&second));
    port.log_in_with(token(&second).unwrap()).await;

    // The same form does not bring a revoked token back.
    let question = session.submit(OPERATORS, &[("action", "revoke")]).await;
    question.assert_page(200, &["Revoke this token?", "sam"]);
    port.log_in_with(token(&second).unwrap()).await;
    session
        .submit_from(&question, OPERATORS, &[])
        .await
        .assert_page(200, &["has no token"]);
    let issued = session.send(&page, OPERATORS, &fields).await;
    let link = issued.header("location");
    assert_ne!(
        token(&session.get(link).await).unwrap(),
        token(&first).unwrap()
    );
    assert_eq!(token(&port.log_in().await.get(link).await), None);
    CLOCK.fetch_add(300, Ordering::Relaxed);
    assert_eq!(token(&session.get(link).await), None);
}

#[tokio::test]
async fn only_a_deduction_that_ends_the_service_asks_first() {
    let port = AdminPort::start(priced(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    port.credit(id, "20", "first").await.json();
    let path = format!("/console/subscriptions/{id}");
    let session = port.log_in().await;
    let credit = |amount| [("action", "credit"), ("amount", amount)];

    session
        .submit(&path, &credit("-5"))
        .await
        .assert_page(200, &["The balance is $15.00"]);
    let question = session.submit(&path, &credit("-500")).await;
    question.assert_page(200, &["End the paid service?"]);
    assert_eq!(port.operations().await, ["credit", "credit"]);
    session
        .submit_from(&question, &path, &[])
        .await
        .assert_page(200, &["485.00"]);
}

#[tokio::test]
async fn a_form_says_that_nothing_was_saved_while_the_database_is_down() {
    let port = AdminPort::start(priced(), || NOW).await;
    let path = format!("/console/subscriptions/{}", port.subscribe(1, NOW).await);
    let session = port.log_in().await;
    port.host.store.close().await;

    let refused = session
        .post(&path, &[("action", "credit"), ("amount", "5")])
        .await;
    refused.assert_page(503, &["nothing was saved"]);
    assert!(!refused.text.contains("<form"));
}

#[tokio::test]
async fn the_audit_log_shows_dates_and_sizes_and_filters_by_account_or_operator() {
    let port = AdminPort::start(priced(), || NOW).await;
    let sam = port
        .log_in_with(&port.add_operator("sam", "support").await)
        .await;
    let session = port.log_in().await;
    let [first, second] = [port.subscribe(1, NOW).await, port.subscribe(2, NOW).await]
        .map(|id| format!("/console/subscriptions/{id}"));
    sam.submit(&first, &[("action", "quota"), ("size", "20 GB")])
        .await;
    session
        .submit(&second, &[("action", "paid-until"), ("date", "2090-01-31")])
        .await;

    for (filter, shown, hidden) in [
        ("sam".to_owned(), "20 GB", "2090"),
        (did(253).to_string(), "2090-01-31", "20 GB"),
    ] {
        let page = session.get(&format!("/console/audit?q={filter}")).await;
        page.assert_page(200, &[shown]);
        assert!(
            !page.text.contains(&format!("<div>{hidden}")),
            "{}",
            page.text
        );
    }
}
