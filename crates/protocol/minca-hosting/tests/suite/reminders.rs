//! The schedule of reminders, and the addresses that are accepted.

use minca_hosting::billing::{Event, Money, Posting};
use minca_hosting::policy::{FreeTier, Policy, Pricing};
use minca_hosting::reminder::{EmailAddress, Progress, Reminder, Step};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::derive::identity_key;
use proptest::prelude::*;

const DAY: u64 = 86_400;
const END: u64 = 1_000 * DAY;

fn paid_until(paid_until: u64) -> Subscription {
    let id = SubscriptionId::Account(identity_key(&[1; 32]).did());
    Subscription {
        paid_until,
        ..Subscription::new(id, 1)
    }
}

/// Runs the steps that are due, as the job does.
struct Inbox {
    policy: Policy,
    /// `None` once the address is removed.
    progress: Option<Progress>,
    notice_until: Option<u64>,
}

impl Inbox {
    fn new(policy: Policy) -> Inbox {
        let progress = Some(Progress::default());
        Inbox {
            policy,
            progress,
            notice_until: None,
        }
    }

    fn at(&mut self, subscription: Option<&Subscription>, now: u64) -> Vec<Reminder> {
        let mut mails = Vec::new();
        for _ in 0..5 {
            let step = |progress: Progress| {
                progress.next_step(subscription, self.notice_until, &self.policy, now)
            };
            self.progress = match self.progress.map_or(Step::Wait, step) {
                Step::Wait => return mails,
                Step::Remove => None,
                Step::Record(next) => Some(next),
                Step::Send(reminder, next) => {
                    mails.push(reminder);
                    Some(next)
                }
            };
        }
        panic!("the steps do not converge");
    }

    /// The mails of a daily review, each with its day.
    fn over(
        &mut self,
        subscription: &Subscription,
        days: std::ops::Range<u64>,
    ) -> Vec<(u64, Reminder)> {
        let review = |day| {
            let mails = self.at(Some(subscription), day * DAY);
            mails.into_iter().map(move |mail| (day, mail))
        };
        days.flat_map(review).collect()
    }
}

#[test]
fn each_stage_is_mailed_once_and_the_address_is_removed_with_the_subscription() {
    let mut inbox = Inbox::new(Policy::paid());
    let lapses_at = END + 30 * DAY;
    let warning = Reminder::Warning {
        runs_out_at: END,
        lapses_at: Some(lapses_at),
    };
    let expected = [
        (986, warning),
        (997, warning),
        (1_001, Reminder::Grace { lapses_at }),
        (1_031, Reminder::Lapsed { since: lapses_at }),
    ];
    assert_eq!(inbox.over(&paid_until(END), 900..1_100), expected);
    assert_eq!(inbox.at(None, 1_100 * DAY), []);
    assert_eq!(inbox.progress, None);
}

#[test]
fn a_balance_on_the_free_tier_ends_in_the_free_plan() {
    let dollar = Money::from_micros(1_000_000);
    let policy = Policy {
        pricing: Some(Pricing {
            per_gb: dollar,
            min_payment: dollar,
        }),
        free_tier: Some(FreeTier {
            account_bytes: 0,
            space_writers: 1,
            space_bytes: 1,
            window_days: 1,
            grace_days: 1,
            keep_days: 1,
            idle_days: None,
        }),
        ..Policy::paid()
    };
    let (mut inbox, mut subscription) = (Inbox::new(policy.clone()), paid_until(0));
    assert_eq!(inbox.over(&subscription, 900..970), []);
    let payment = Posting {
        key: "card:1".into(),
        event: Event::Payment(dollar),
    };
    let terms = policy.terms(&subscription.id, 1_000_000_000);
    subscription.ledger.append(terms, vec![payment], 970 * DAY);
    let warning = Reminder::Warning {
        runs_out_at: END,
        lapses_at: None,
    };
    let free_plan = Reminder::FreePlan { since: END };
    let expected = [(986, warning), (997, warning), (1_000, free_plan)];
    assert_eq!(inbox.over(&subscription, 970..1_100), expected);
    for (notice_until, is_new) in [
        (Some(5), true),
        (None, false),
        (Some(5), false),
        (Some(9), true),
    ] {
        inbox.notice_until = notice_until;
        let expected = notice_until.filter(|_| is_new).map(|until| {
            (
                1_100,
                Reminder::OverQuota {
                    until,
                    is_enforced: true,
                },
            )
        });
        assert_eq!(inbox.over(&subscription, 1_100..1_110), expected.as_slice());
    }
    assert_eq!(Inbox::new(policy).over(&subscription, 1_100..1_110), []);

    // A notice that outlasts the paid time is mailed again.
    let until = 1_120 * DAY;
    let over_quota = |is_enforced| Reminder::OverQuota { until, is_enforced };
    inbox.notice_until = Some(until);
    assert_eq!(
        inbox.over(&subscription, 1_110..1_112),
        [(1_110, over_quota(false))]
    );
    subscription.paid_until = 1_130 * DAY;
    assert_eq!(inbox.over(&subscription, 1_112..1_131).len(), 1);
    let free_plan = Reminder::FreePlan { since: 1_130 * DAY };
    let expected = [(1_131, free_plan), (1_131, over_quota(true))];
    assert_eq!(inbox.over(&subscription, 1_131..1_140), expected);
}

#[test]
fn only_the_latest_due_mail_is_sent_and_a_payment_rearms_all_of_them() {
    let mut inbox = Inbox::new(Policy::paid());
    assert_eq!(inbox.at(Some(&paid_until(END)), 1), []);
    let mails = inbox.at(Some(&paid_until(END)), END + DAY);
    assert!(matches!(mails[..], [Reminder::Grace { .. }]), "{mails:?}");
    assert_eq!(
        inbox.over(&paid_until(END + 31 * DAY), 1_001..1_100).len(),
        4
    );
}

#[test]
fn a_swept_subscription_gets_the_final_mail_unless_it_was_never_in_service() {
    let mut inbox = Inbox::new(Policy::paid());
    inbox.at(Some(&paid_until(END)), 1);
    assert_eq!(inbox.at(None, END), [Reminder::Lapsed { since: END }]);
    assert_eq!(inbox.progress, None);

    let mut inbox = Inbox::new(Policy::paid());
    assert_eq!(inbox.at(Some(&paid_until(0)), END), []);
    for (day, is_kept) in [(0, true), (89, true), (90, false)] {
        assert_eq!(inbox.at(None, END + day * DAY), []);
        assert_eq!(inbox.progress.is_some(), is_kept);
    }
}

proptest! {
    #[test]
    fn a_drifting_date_repeats_no_warning(percents in prop::collection::vec(75..125_u64, 60)) {
        let mut inbox = Inbox::new(Policy::paid());
        let (mut subscription, mut count) = (paid_until(0), 0);
        for (percent, half_days) in percents.iter().zip((1..=60).rev()) {
            let remaining = half_days * DAY / 2;
            let (now, estimate) = (END - remaining, remaining * percent / 100);
            subscription.paid_until = now + estimate;
            count += inbox.at(Some(&subscription), now).len();
        }
        prop_assert_eq!(count, 2);
    }
}

#[test]
fn addresses_are_normalized_and_cannot_inject_headers() {
    let parse = |text: &str| EmailAddress::try_from(text.to_owned());
    let address = parse(" Ann.O'Neil+host@Mail.Example ").unwrap();
    assert_eq!(address.as_str(), "ann.o'neil+host@mail.example");
    assert_eq!(address.mailbox(), "anno'neil@mail.example");
    for invalid in [
        "",
        "ann",
        "@a.example",
        "ann@localhost",
        "ann@a.example.",
        "ann@-a.example",
        "ann@[127.0.0.1]",
        "ann@a.example\r\nBcc: bob@b.example",
        "ann\n@a.example",
        "ann@a.example,bob@b.example",
        "Ann <ann@a.example>",
        "\"ann\"@a.example",
        "bob%b.example@a.example",
        "änn@a.example",
        &format!("{}@a.example", "a".repeat(65)),
    ] {
        assert!(parse(invalid).is_err(), "{invalid:?}");
    }
}
