//! Each row of the books adds up, the entries add up to the rows, and one period's closing balance
//! opens the next.

use std::collections::BTreeMap;

use billing::ledger::{Entry, Event, Opening};
use control_plane::wording::FormatNumber;
use minca_hosting::billing::Money;
use serde_json::{Value, json};
use store::{AuditedCall, BackupState};

use super::user::User;
use super::world::{DAY, MB, START, World, now, priced};

/// The amounts of each row, by its name.
pub(super) type Books = BTreeMap<String, [i64; 11]>;

const DOLLAR: i64 = 1_000_000;

const UNFINISHED: &str = "period_unfinished";

/// The list of entries from the day of `from` until before the day of `to`.
async fn entries(world: &World, from: u64, to: u64) -> Vec<BTreeMap<String, String>> {
    let path = format!(
        "books.csv?from={}&to={}&entries=true",
        from.date(),
        to.date()
    );
    let (status, csv) = world.try_admin("GET", &path, Value::Null).await;
    assert_eq!(status, 200, "{csv}");
    let mut reader = csv::Reader::from_reader(csv.as_bytes());
    reader.deserialize().map(Result::unwrap).collect()
}

/// The books from the day of `from` until before the day of `to`. Checks every sum in them.
pub(super) async fn books(world: &World, from: u64, to: u64) -> Books {
    let path = format!("books.csv?from={}&to={}", from.date(), to.date());
    let (status, csv) = world.try_admin("GET", &path, Value::Null).await;
    assert_eq!(status, 200, "{csv}");

    let header: Vec<_> = csv.lines().next().unwrap().split(',').skip(1).collect();
    let mut listed = Books::new();
    for line in entries(world, from, to).await {
        let sums = listed.entry(line["ledger"].clone()).or_default();
        if line["ledger"] == UNFINISHED {
            continue;
        }
        let name = format!("{}_microusd", line["kind"]);
        let column = header.iter().position(|each| *each == name).unwrap();
        assert_eq!(line["key"].is_empty(), line["kind"] == "storage");
        assert!(line["kind"] != "storage" || sums[column] == 0, "{line:?}");
        assert!(
            (from.date()..to.date()).contains(&line["time_utc"]),
            "{line:?}"
        );
        sums[column] += line["amount_microusd"].parse::<i64>().unwrap();
    }
    let is_unfinished = to - to % DAY > now();
    assert_eq!(listed.contains_key(UNFINISHED), is_unfinished);

    let mut books = Books::new();
    let mut total = [0; 11];
    let mut owed = [0; 11];
    for record in csv::Reader::from_reader(csv.as_bytes()).records() {
        let record = record.unwrap();
        let name = &record[0];
        let row: [i64; 11] = std::array::from_fn(|index| record[index + 1].parse().unwrap_or(0));
        if !name.starts_with("owed_") {
            assert_eq!(row[..10].iter().sum::<i64>(), row[10], "{record:?}");
        }
        if name.contains(':') {
            (0..11).for_each(|index| total[index] += row[index]);
            owed[0] += row[0].max(0);
            owed[10] += row[10].max(0);
        }
        if name != "total" {
            let sums = listed.remove(name).unwrap_or_default();
            assert_eq!(sums[1..10], row[1..10], "the entries of {name}");
        }
        assert!(books.insert(name.to_owned(), row).is_none(), "{csv}");
    }

    assert_eq!(listed, Books::new());
    assert_eq!(books.remove(UNFINISHED).is_some(), is_unfinished);
    assert_eq!((books["total"], books["owed_to_customers"]), (total, owed));
    for index in [0, 10] {
        assert_eq!(
            books["owed_by_customers"][index],
            total[index] - owed[index]
        );
    }
    books
}

/// Returns the books of all time, after checking that they equal two periods that meet at `split`.
pub(super) async fn books_split_at(world: &World, split: u64) -> Books {
    let end = now() + 1_000 * DAY;
    let first = books(world, 0, split).await;
    let second = books(world, split, end).await;
    let whole = books(world, 0, end).await;

    for (name, row) in &whole {
        let earlier = first.get(name).copied().unwrap_or_default();
        let later = second[name];
        assert_eq!((earlier[10], later[10]), (later[0], row[10]), "{name}");
        for index in 1..10 {
            assert_eq!(earlier[index] + later[index], row[index], "{name}");
        }
    }
    whole
}

#[tokio::test]
async fn the_books_split_charges_at_midnight_and_keep_an_erased_customer() {
    let mut world = World::start(priced()).await;
    let erased = User::sign_up(&mut world, 2, 30, MB).await;
    assert_eq!(world.erase(&erased.id()).await.0, 200);
    world.run_jobs().await;

    let user = User::new(1);
    let mut payments = vec![user.pay(&world, 20).await];
    // One dollar a day, from noon.
    user.start(&mut world, 6 * MB).await;
    world.run_until(2).await;
    payments.push(user.pay(&world, 10).await);
    let refund = world.stripe.refund(&payments[0], 300);
    let dispute = world.stripe.dispute(&payments[1]);
    let reinstatement = world.stripe.reinstate(&dispute);
    world.deliver(&[refund, dispute, reinstatement]).await;
    let credits = format!("subscriptions/{}/credits", user.id());
    let credit = json!({ "amount": "-2", "key": "one" });
    world.admin("POST", &credits, credit).await;
    world.run_until(4).await;

    let id = user.id().to_string();
    let half_dollars = |amounts: [i64; 11]| amounts.map(|amount| amount * DOLLAR / 2);
    let first = books(&world, START, START + 2 * DAY).await;
    assert_eq!(
        first[&id],
        half_dollars([0, 40, 0, 0, 0, 0, 0, 0, -3, 0, 37])
    );
    let second = books(&world, START + 2 * DAY, START + 30 * DAY).await;
    assert_eq!(
        second[&id],
        half_dollars([37, 20, 0, -6, -20, 20, -4, 0, -5, 0, 42])
    );
    assert_eq!(second[&erased.id().to_string()][10], 30 * DOLLAR);
    assert_eq!(second["owed_to_customers"][10], 51 * DOLLAR);

    let entries = world.store().ledger_entries(&user.id()).await.unwrap();
    for payment in &payments {
        let key = format!("card:{}", payment.id);
        let entry = entries.iter().find(|entry| entry.key == key).unwrap();
        let day = books(&world, entry.at, entry.at + DAY).await;
        assert_eq!(day[&id][1], payment.cents * 10_000);
    }

    let whole = books_split_at(&world, START + DAY).await;
    world.restore().await;
    assert_eq!(books_split_at(&world, START + 3 * DAY).await, whole);
}

#[tokio::test]
async fn an_entry_has_its_key_and_a_credit_its_note_as_text() {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    let payment = user.pay(&world, 20).await;
    let path = format!("subscriptions/{}/credits", user.id());
    // A busy log must not hide a note.
    let other = AuditedCall {
        at: now(),
        actor: "ann".to_owned(),
        call: "quota".to_owned(),
        subject: Some(user.id().to_string()),
        detail: None,
    };
    for (key, amount, note, status) in [
        ("-1", "5", "=1+1, \"gift\" (key 2)", 200),
        ("-1", "5", "a repeat", 200),
        ("-1", "6", "refused", 409),
        ("2", "-1", "bank transfer", 200),
    ] {
        let credit = json!({ "amount": amount, "key": key, "note": note });
        assert_eq!(world.try_admin("POST", &path, credit).await.0, status);
        for _ in 0..170 {
            world.store().begin_audit_entry(&other).await.unwrap();
        }
    }

    let listed = async |world: &World| -> Vec<String> {
        let lines = entries(world, START, START + DAY).await;
        let lines = lines.iter().filter(|line| line["ledger"] != UNFINISHED);
        let names = ["kind", "key", "amount_microusd", "operator", "note"];
        let fields = lines.map(|line| names.map(|name| line[name].as_str()).join("|"));
        fields.collect()
    };
    assert_eq!(
        listed(&world).await,
        [
            &format!("stripe_payments|card:{}|20000000||", payment.id),
            "credits|credit:-1|5000000|bootstrap|'=1+1, \"gift\" (key 2)",
            "credits|credit:2|-1000000|bootstrap|bank transfer",
        ]
    );

    world.execute("DELETE FROM audit_log").await;
    assert_eq!(listed(&world).await[2], "credits|credit:2|-1000000||");
}

#[tokio::test]
async fn money_that_is_left_after_an_erasure_is_listed_and_exported() {
    let mut world = World::start(priced()).await;
    let mut erased = Vec::new();
    for number in 1..=3 {
        let user = User::sign_up(&mut world, number, 10, MB).await;
        if number > 1 {
            assert_eq!(world.erase(&user.id()).await.0, 200);
            erased.push(user.id().to_string());
        }
    }
    world.run_jobs().await;
    erased.sort();

    for filter in ["unused-balance", "deleted"] {
        let listed = world.list(filter).await;
        let ids: Vec<_> = listed.iter().map(|view| view["id"].clone()).collect();
        assert_eq!(ids, erased);
        assert_eq!(listed[0]["balance"], 10 * DOLLAR);
        let rest = world.list(&format!("{filter}&after={}", erased[0])).await;
        assert_eq!(rest, listed[1..]);
    }

    for (query, expected) in [
        ("state=unused-balance".to_owned(), erased),
        (
            format!("q={}", User::new(1).address),
            vec![User::new(1).id().to_string()],
        ),
    ] {
        let path = format!("usage.csv?{query}");
        let (_, csv) = world.try_admin("GET", &path, Value::Null).await;
        let lines = csv.lines().skip(1);
        let ids: Vec<_> = lines.filter_map(|line| line.split(',').next()).collect();
        assert_eq!(ids, expected);
    }
}

#[tokio::test]
async fn a_ledger_may_span_pages_and_hold_an_imported_debt() {
    let world = World::start(priced()).await;
    let opening = Event::Opening(Opening {
        amount: Money::from_micros(-5_000),
        overdraft_limit: Money::ZERO,
        grace_used_seconds: None,
    });
    let ids = [1, 2].map(|number| User::new(number).id());
    for id in &ids {
        let entries = (0..750).map(|sequence| Entry {
            at: START,
            sequence,
            key: format!("credit:{sequence}"),
            event: if sequence == 0 {
                opening
            } else {
                Event::Credit(Money::from_micros(1))
            },
        });
        let entries: Vec<_> = entries.collect();
        let merged = world
            .store()
            .merge_into_ledger(id, &entries, BackupState::BackedUp);
        merged.await.unwrap();
    }

    let books = books_split_at(&world, START + DAY).await;
    for id in ids {
        assert_eq!(
            books[&id.to_string()],
            [0, 0, 0, 0, 0, 0, 749, -5_000, 0, 0, -4_251]
        );
    }
    assert_eq!(books["owed_by_customers"][10], -8_502);
}

#[tokio::test]
async fn the_books_name_a_wrong_period_and_wait_for_a_restore() {
    let world = World::start(priced()).await;
    let cookie = world.log_in().await;
    let download = async |query: &str| {
        let path = format!("/console/books.csv?{query}");
        world
            .request(("GET", &path), &[("cookie", &cookie)], String::new())
            .await
    };

    for (query, status, text) in [
        ("from=+2027-03-01&to=2027-04-01+", 200, "\ntotal,0,"),
        (
            "from=2027-03-01&to=2027-03-01",
            422,
            r#"value="2027-03-01""#,
        ),
        (
            "from=2027-03-01&to=2027-04-31",
            422,
            "`to`: expected a date",
        ),
        (
            "from=1/3/2027&to=2027-04-01",
            422,
            "`from`: expected a date",
        ),
    ] {
        let response = download(query).await;
        assert!(
            response.0 == status && response.1.contains(text),
            "{response:?}"
        );
    }

    world.restore_records().await;
    let path = "books.csv?from=2027-03-01&to=2027-04-01";
    assert_eq!(world.try_admin("GET", path, Value::Null).await.0, 503);
}
