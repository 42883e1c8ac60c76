//! Tests of `src/member/hosts/status.rs`.

use client_cli::internals::{ShownLimits, format_age, format_status};
use minca_client::Account;
use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::limits_report::{Allowance, LimitsReport, StorageReport};
use minca_hosting::status::{Fund, QuotaNotice, Status};
use minca_hosting::subscription::{Plan, State, SubscriptionId};

const NOW: u64 = 1_790_424_000;

fn status() -> Status {
    let did = Account::from_seed([5; 16]).did();
    Status {
        subscription: SubscriptionId::Account(did),
        host: did,
        state: State::Active,
        paid_until: 1_790_000_000,
        shown_until: None,
        renews: true,
        is_carrying: true,
        spaces: 3,
        at: NOW - 2 * 3600,
        bytes: Some(15 << 30),
        quota: Some(10 << 30),
        full: Some(QuotaNotice {
            since: 1_790_000_000,
            until: NOW,
        }),
        read_key: None,
        fund: None,
        plan: None,
        over: Vec::new(),
        usage: None,
        notices: Vec::new(),
        offline: None,
        is_suspended: false,
        taken_down: Vec::new(),
        ceiling: None,
        allowances: None,
        quote: Default::default(),
        deleted_at: None,
        restore: Default::default(),
        has_reminders: None,
        rise: None,
        closes_at: None,
    }
}

#[test]
fn formats_a_full_status() {
    let expected = [
        "state    active",
        "paid     until 2026-09-21, renews automatically",
        "spaces   3",
        "storage  16.1 GB of 10.7 GB",
        "full     since 2026-09-21: no new spaces or files are accepted",
        "updated  2 hours ago",
    ];
    assert_eq!(format_status(&status(), ShownLimits::All, NOW), expected);
}

#[test]
fn a_balance_is_spent_only_while_it_pays_for_hosting() {
    let line = |state, plan, balance| {
        let fund = Some(Fund {
            balance,
            daily: 3_333,
        });
        format_status(
            &Status {
                state,
                plan,
                fund,
                ..status()
            },
            ShownLimits::All,
            NOW,
        )
        .join(
            "
",
        )
    };
    let paid = line(State::Active, Some(Plan::Paid), 4_987_654);
    assert!(
        paid.contains("balance  $4.98, spending $0.003333 a day"),
        "{paid}"
    );
    let free = line(State::Active, Some(Plan::Free), 0);
    assert!(free.contains("balance  $0, nothing is charged"), "{free}");
    let deleted = line(State::None, None, -5_000_000);
    assert!(
        deleted.contains("-$5, nothing") && deleted.contains("settles this debt"),
        "{deleted}"
    );
    assert!(!line(State::Grace, None, -1).contains("paid     until"));
}

#[test]
fn a_new_subscriber_sees_only_the_limits_that_are_nearly_used_up() {
    let text = |shown, stored, uploads| {
        let allowance = |scope, used| Allowance {
            kind: Traffic::BucketWrites,
            scope,
            used,
            limit: 1_000,
        };
        let allowances = Some(LimitsReport {
            storage: Some(StorageReport {
                limit: 1_000,
                used: stored,
                ..StorageReport::default()
            }),
            traffic: vec![
                allowance(Scope::Personal, uploads),
                allowance(Scope::Shared, 0),
            ],
            minimum_rate: 32_000,
        });
        format_status(
            &Status {
                allowances,
                ..status()
            },
            shown,
            NOW,
        )
        .join("\n")
    };

    for (shown, stored, uploads, expected) in [
        (ShownLimits::All, 0, 0, "limits ceiling personal shared"),
        (ShownLimits::NearlyUsedUp, 0, 0, ""),
        (ShownLimits::NearlyUsedUp, 900, 0, "limits ceiling"),
        (ShownLimits::NearlyUsedUp, 0, 900, "limits personal"),
    ] {
        let text = text(shown, stored, uploads);
        for word in ["limits", "ceiling", "personal", "shared"] {
            assert_eq!(text.contains(word), expected.contains(word), "{text}");
        }
    }
}

#[test]
fn omits_unknown_fields() {
    let minimal = Status {
        state: State::Lapsed,
        paid_until: 0,
        at: NOW + 5,
        bytes: None,
        full: None,
        ..status()
    };
    let expected = [
        "state    lapsed: unpaid",
        "spaces   3",
        "storage  at most 10.7 GB",
        "updated  just now",
    ];
    assert_eq!(format_status(&minimal, ShownLimits::All, NOW), expected);
}

#[test]
fn age_uses_the_largest_unit() {
    let formatted = [59, 60, 3599, 7200, 86_400, 400 * 86_400].map(format_age);
    let expected = [
        "just now",
        "1 minute ago",
        "59 minutes ago",
        "2 hours ago",
        "1 day ago",
        "400 days ago",
    ];
    assert_eq!(formatted, expected);
}
