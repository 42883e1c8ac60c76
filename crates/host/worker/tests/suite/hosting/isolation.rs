//! One payer's limits: its ceiling, and its share of memory and CPU time.

use std::sync::Arc;
use std::time::Duration;

use billing::policy::Policy;
use engine::EngineConfig;
use minca_hosting::pass::{pass_body, pass_key};
use minca_hosting::policy::FreeTier;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::json::{self, Object};
use minca_sync::close::Close;
use minca_sync::message::Message;
use store::{FailedObject, RecordKey, Resource};
use testkit::signer::{self, Draft, VersionSigner, key, space, version_id};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

use super::fixture::{Account, Fixture, config, new_record, seal};
use crate::support::file_source::{file_contents, named_file, version_with_files};

const QUOTA: u64 = 1_000_000;
const CEILING: u64 = 4 * QUOTA;

async fn start(config: WorkerConfig) -> Fixture {
    Fixture::start_with_quota(tempfile::tempdir().unwrap(), config, QUOTA).await
}

fn id(account: &Account) -> SubscriptionId {
    SubscriptionId::Account(account.did())
}

/// A public space with its founder's connection.
struct Club {
    space: Constitution,
    signer: VersionSigner,
    connection: u64,
    pass: Object,
    written: usize,
}

impl Club {
    /// `number` distinguishes the space, and is its connection.
    async fn host(fixture: &mut Fixture, account: &mut Account, number: u64) -> Club {
        let space = space(&[&account.key], &[&key(1_000 + number)]);
        fixture.attach(account).await;
        let pass = account.pass(&space, None);
        fixture.write(1_000 + number, account, &pass).await;
        fixture
            .host
            .front
            .join(number, space.id(), account.did())
            .await;
        let signer = VersionSigner::new(account.key.clone(), &space);
        Club {
            space,
            signer,
            connection: number,
            pass,
            written: 0,
        }
    }

    /// A new record of 200 kB.
    fn record(&mut self, seen: &[ContentId]) -> Object {
        self.written += 1;
        let name = format!("r{}", self.written);
        let text = "x".repeat(200_000);
        self.signer
            .write_with_seen(&Draft::first(&name, &text), seen)
    }

    /// Whether the host acknowledges a version, instead of discarding it.
    async fn offer(&self, fixture: &mut Fixture, version: &Object) -> bool {
        let discarded = fixture.host.limit_hits("ceiling");
        fixture.host.front.push(self.connection, version).await;
        while fixture.host.limit_hits("ceiling") == discarded {
            let next = fixture
                .host
                .front
                .next_sync_within(self.connection, Duration::from_millis(5));
            if matches!(next.await, Some(Message::Stored(stored)) if stored.ids.contains(&version_id(version)))
            {
                return true;
            }
        }
        false
    }

    /// Writes records until one is discarded. Returns those that were stored, and that one.
    async fn fill(&mut self, fixture: &mut Fixture) -> (Vec<Object>, Object) {
        let mut stored = Vec::new();
        loop {
            let record = self.record(&[]);
            if !self.offer(fixture, &record).await {
                return (stored, record);
            }
            stored.push(record);
            assert!(stored.len() <= 40, "nothing is discarded");
        }
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn records_stop_at_the_ceiling_and_resume_after_a_delete() {
    let mut fixture = start(config()).await;
    let mut account = Account::new(1);
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    let (stored, discarded) = club.fill(&mut fixture).await;
    let bytes = fixture.store.bytes_used(&club.space.id()).await.unwrap();
    assert!((CEILING / 4 * 3..CEILING).contains(&bytes), "{bytes}");
    for record in &stored[..3] {
        let delete = club.signer.write(&Draft::after(record, None));
        assert!(club.offer(&mut fixture, &delete).await);
    }
    // The deleted bodies count until they are gone from the bucket.
    eventually!(club.offer(&mut fixture, &discarded).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn no_ceiling_stops_an_account_whose_payment_may_be_in_a_failing_backup() {
    let mut fixture = start(config()).await;
    let mut account = Account::new(1);
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    let (_, discarded) = club.fill(&mut fixture).await;
    let id = id(&account);
    let now = clock::unix_seconds();
    let review = fixture.store.record_usage(&id, CEILING, None, None, now);
    review.await.unwrap();

    let key = RecordKey::subscription(&id);
    let object = FailedObject {
        key: "backup".to_owned(),
        cause: "denied".to_owned(),
    };
    fixture.store.defer_record(&key, &object).await.unwrap();
    fixture = Fixture::start_with_quota(fixture.stop().await, config(), QUOTA).await;
    let front = &mut fixture.host.front;
    front.join(2, club.space.id(), account.did()).await;
    assert!(club.offer(&mut fixture, &discarded).await);

    fixture.store.end_record_deferral(&key).await.unwrap();
    fixture = Fixture::start_with_quota(fixture.stop().await, config(), QUOTA).await;
    let front = &mut fixture.host.front;
    front.join(2, club.space.id(), account.did()).await;
    assert!(club.fill(&mut fixture).await.0.is_empty());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn concurrent_uploads_to_many_spaces_share_one_ceiling() {
    let mut fixture = start(config()).await;
    let mut account = Account::new(1);
    let mut clubs = Vec::new();
    for number in 2..8 {
        clubs.push(Club::host(&mut fixture, &mut account, number).await);
    }
    for _ in 0..10 {
        for club in &mut clubs {
            let record = club.record(&[]);
            fixture.host.front.push(club.connection, &record).await;
        }
    }
    let stored = async || {
        let usage = fixture.store.usage(&account.carry.id()).await.unwrap();
        usage.passed.iter().map(|passed| passed.bytes).sum::<u64>()
    };
    eventually_eq!(
        stored().await / 200_000 + fixture.host.limit_hits("ceiling"),
        60
    );
    assert!(
        (CEILING / 2..CEILING).contains(&stored().await),
        "{}",
        stored().await
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn waiting_versions_count_toward_the_ceiling_and_expire_after_the_retention() {
    let mut fixture = start(config()).await;
    let mut account = Account::new(1);
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    for _ in 0..30 {
        let record = club.record(&[ContentId::of(b"missing")]);
        fixture.host.front.push(2, &record).await;
    }
    let space = club.space.id();
    let waiting = async |fixture: &Fixture| {
        fixture
            .store
            .load_size(&space)
            .await
            .unwrap()
            .unwrap()
            .waiting
            .count
    };
    eventually_eq!(
        waiting(&fixture).await + fixture.host.limit_hits("ceiling"),
        30
    );
    let count = waiting(&fixture).await;
    assert!((10..20).contains(&count), "{count}");
    for (days, expected) in [(29, count), (3, 0)] {
        fixture
            .change_schema(format!("UPDATE waiting SET since = since - {days} * 86400"))
            .await;
        fixture = Fixture::start_with_quota(fixture.stop().await, config(), QUOTA).await;
        // Nobody opens the space.
        eventually_eq!(waiting(&fixture).await, expected);
    }
}

#[tokio::test]
async fn a_full_carry_space_takes_only_deletes_until_there_is_room() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let first = Club::host(&mut fixture, &mut account, 2).await;
    let grow = async |fixture: &Fixture, bytes: i64| {
        let sql = format!("UPDATE spaces SET bytes = bytes + {bytes} WHERE is_carry_space");
        fixture.change_schema(sql).await;
    };
    grow(&fixture, 64 << 20).await;
    fixture = Fixture::start_with(fixture.stop().await, config(), true).await;
    let pass = account.pass(&space(&[&key(7)], &[]), None);
    fixture.push(3, &account, &pass).await;
    eventually_eq!(fixture.host.limit_hits("ceiling"), 1);
    let delete = account.signer.write(&Draft::after(&first.pass, None));
    fixture.write(4, &account, &delete).await;
    grow(&fixture, -(1 << 20)).await;
    fixture.write(5, &account, &pass).await;
}

#[tokio::test]
async fn a_version_with_a_file_over_a_fixed_quota_is_stored_once_the_quota_is_raised() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    fixture.set_quota(&account, Some(1)).await;
    let contents = [file_contents(10, 1)];
    let draft = Draft::first("a", "file");
    let file = named_file(&contents[0]);
    let version = version_with_files(&mut club.signer, &draft, &[file]);
    fixture = Fixture::start_with(fixture.stop().await, config(), true).await;
    fixture
        .host
        .front
        .join(2, club.space.id(), account.did())
        .await;
    assert!(!club.offer(&mut fixture, &version).await);
    fixture.set_quota(&account, None).await;
    eventually!(club.offer(&mut fixture, &version).await);
}

/// Each of the unassignments evaluates every policy against every role.
#[tokio::test]
#[ignore = "slow"]
async fn a_quadratic_replay_runs_in_many_steps_and_is_charged_at_each_opening() {
    let engine = Arc::new(EngineConfig {
        cpu_micros_per_minute: u64::MAX >> 20,
        ..EngineConfig::default()
    });
    let config = WorkerConfig { engine, ..config() };
    let mut fixture = start(config.clone()).await;
    let mut account = Account::new(1);
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    let space = club.space.id();
    let actor = key(7);
    let target = key(8).did();
    let conditions: Vec<_> = (0..40).map(|n| format!(r#"["!=",".","x{n}"]"#)).collect();
    let grant = |nonce| {
        format!(
            r#"{{"iss":"{}","aud":"role:r0","sub":"space:{space}","cmd":"/role/unassign","nonce":"{nonce:04}",
            "pol":[["all",".roles",["and",[{}]]],["==",".role","none{nonce}"]]}}"#,
            account.did(),
            conditions.join(",")
        )
    };
    let mut history = Vec::new();
    let mut seen = Vec::new();
    for number in 0..=100 {
        let name = format!("r{number}");
        let grants: Vec<_> = (0..64).filter(|_| number == 0).map(grant).collect();
        let role = format!(r#"{{"name":"{name}","grants":[{}]}}"#, grants.join(","));
        let role = json::from_slice(role.as_bytes(), 32)
            .unwrap()
            .into_object()
            .unwrap();
        let role = club
            .signer
            .change("sys.role", &format!("role:{name}"), role, &seen);
        let holder = if number == 0 { actor.did() } else { target };
        let assign = club
            .signer
            .assign(&holder, &name, true, &[version_id(&role)]);
        seen = vec![version_id(&assign)];
        history.extend([role, assign]);
    }
    let mut actor = VersionSigner::new(actor, &club.space);
    history.extend((1..=100).map(|n| actor.assign(&target, &format!("r{n}"), false, &seen)));
    for version in &history {
        assert!(club.offer(&mut fixture, version).await);
    }

    let store = &fixture.store;
    let steps = std::sync::atomic::AtomicU64::new(0);
    let run = |step: backup::HistoryStep| {
        steps.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        std::future::ready(Some(step()))
    };
    let loaded = backup::load_history(store, club.space.clone(), None, run);
    loaded.await.unwrap();
    let steps = steps.into_inner();
    assert!(steps >= 50, "{steps} steps");

    let mut charged = Vec::new();
    for _ in 0..3 {
        fixture = Fixture::start_with_quota(fixture.stop().await, config.clone(), QUOTA).await;
        charged.push(fixture.store.recent_usage(&id(&account)).await.unwrap().cpu);
        fixture.host.front.join(2, space, key(50).did()).await;
    }
    // No step takes less than 100 µs.
    assert!(
        charged
            .windows(2)
            .all(|pair| pair[1] > pair[0] + steps * 100),
        "{charged:?}"
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_new_free_account_cannot_take_over_a_space_above_its_ceiling() {
    let tier = FreeTier {
        account_bytes: QUOTA,
        space_writers: 10,
        space_bytes: QUOTA,
        window_days: 30,
        grace_days: 30,
        keep_days: 30,
        idle_days: None,
    };
    let policy = Policy {
        free_tier: Some(tier),
        ..Policy::paid()
    };
    for (bytes, is_taken_over) in [(CEILING / 2, true), (CEILING + 1, false)] {
        let folder = tempfile::tempdir().unwrap();
        let objects = crate::support::objects(&folder).await;
        let mut fixture = Fixture::launch(folder, config(), Some(policy.clone()), objects).await;
        let mut first = Account::new(1);
        let mut next = Account::new(2);
        let club = Club::host(&mut fixture, &mut first, 2).await;
        fixture
            .change_schema(format!(
                "UPDATE spaces SET file_bytes = {bytes} WHERE NOT is_carry_space"
            ))
            .await;
        let deletion = first.signer.write(&Draft::after(&club.pass, None));
        fixture.write(3, &first, &deletion).await;
        fixture.attach(&next).await;
        let pass = next.pass(&club.space, None);
        fixture.write(4, &next, &pass).await;
        assert_eq!(fixture.is_hosted(&club.space).await, is_taken_over);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_account_far_over_its_ceiling_can_delete_but_not_add_even_after_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let mut account = Account::new(1);
    let mut fixture = Fixture::start_with_quota(folder, config(), 2 * QUOTA).await;
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    let mut other = Club::host(&mut fixture, &mut account, 3).await;
    let (stored, _) = club.fill(&mut fixture).await;
    // A restore does not know who made room for a space.
    fixture
        .change_schema("UPDATE spaces SET last_payer = NULL".to_owned())
        .await;
    fixture = Fixture::start_with_quota(fixture.stop().await, config(), QUOTA).await;
    fixture
        .host
        .front
        .join(3, other.space.id(), account.did())
        .await;
    assert!(other.fill(&mut fixture).await.0.is_empty());
    fixture
        .host
        .front
        .join(2, club.space.id(), account.did())
        .await;
    let delete = club.signer.write(&Draft::after(&stored[0], None));
    assert!(club.offer(&mut fixture, &delete).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_guest_lends_at_most_half_its_ceiling_and_gains_only_its_minimum_rate_by_leaving() {
    let mut fixture = start(config()).await;
    let mut founder = Account::new(1);
    let mut guest = Account::new(2);
    let mut shared = Club::host(&mut fixture, &mut founder, 2).await;
    let mut second = Club::host(&mut fixture, &mut founder, 3).await;
    let pass = fixture.host_space(&mut guest, &shared.space).await;
    let second_pass = guest.pass(&second.space, None);
    fixture.write(5, &guest, &second_pass).await;
    Club::host(&mut fixture, &mut founder, 4)
        .await
        .fill(&mut fixture)
        .await;
    // Reopened, so that the spaces know both payers.
    fixture = Fixture::start_with_quota(fixture.stop().await, config(), QUOTA).await;
    for club in [&shared, &second] {
        fixture
            .host
            .front
            .join(club.connection, club.space.id(), founder.did())
            .await;
    }
    // A new space would wait once the guest is over its quota.
    let mut own = Club::host(&mut fixture, &mut guest, 7).await;
    assert_eq!(shared.fill(&mut fixture).await.0.len(), 9);
    let deletion = guest.signer.write(&Draft::after(&pass, None));
    fixture.write(6, &guest, &deletion).await;
    assert_eq!(second.fill(&mut fixture).await.0.len(), 9);
    let store = Arc::clone(&fixture.store);
    // At 1.5 kB of records a second.
    eventually!(store.recent_usage(&id(&guest)).await.unwrap().backlog_ms > 1_000_000);
    assert!(own.fill(&mut fixture).await.0.len() >= 6);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_shared_space_is_usable_while_one_payer_has_room() {
    let mut fixture = start(config()).await;
    let mut full = Account::new(1);
    let mut other = Account::new(2);
    let mut shared = Club::host(&mut fixture, &mut full, 2).await;
    let mut own = Club::host(&mut fixture, &mut full, 3).await;
    own.fill(&mut fixture).await;
    let (stored, discarded) = shared.fill(&mut fixture).await;
    assert!(stored.is_empty());
    fixture.host_space(&mut other, &shared.space).await;
    eventually!(shared.offer(&mut fixture, &discarded).await);
    assert!(own.fill(&mut fixture).await.0.is_empty());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_payer_that_fills_the_memory_gives_way_and_is_reported() {
    let config = WorkerConfig {
        space_memory: 2 << 20,
        ..config()
    };
    let mut fixture = start(config).await;
    let mut heavy = Account::new(1);
    let mut light = Account::new(2);
    let mut club = Club::host(&mut fixture, &mut heavy, 2).await;
    for number in 0..10 {
        let body = Object::from([("padding", "x".repeat(200_000))]);
        let definition = club.signer.define(&format!("app.c{number}"), body, &[]);
        assert!(club.offer(&mut fixture, &definition).await);
    }
    let store = Arc::clone(&fixture.store);
    let top = async |resource| store.heaviest_payers(resource, 1).await.unwrap().pop();
    eventually!(
        top(Resource::Memory)
            .await
            .is_some_and(|(payer, bytes)| payer == id(&heavy) && bytes > 2_000_000)
    );
    assert_eq!(top(Resource::Sockets).await, Some((id(&heavy), 1)));
    assert!(
        top(Resource::Storage)
            .await
            .is_some_and(|(payer, bytes)| payer == id(&heavy) && bytes > 1_900_000)
    );

    let mut other = Club::host(&mut fixture, &mut light, 3).await;
    assert_eq!(
        fixture.host.front.next_code(2).await,
        Close::TryAgainLater.code()
    );
    let record = new_record(&mut other.signer, "a");
    assert!(other.offer(&mut fixture, &record).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_long_history_is_loaded_in_pages_and_charged_or_else_refused() {
    let engine = Arc::new(EngineConfig {
        cpu_micros_per_minute: u64::MAX >> 20,
        ..EngineConfig::default()
    });
    let large = WorkerConfig {
        engine,
        flush_after: Duration::from_secs(300),
        ..config()
    };
    let folder = tempfile::tempdir().unwrap();
    let mut account = Account::new(1);
    let mut fixture = Fixture::start_with_quota(folder, large.clone(), 1 << 30).await;
    let mut club = Club::host(&mut fixture, &mut account, 2).await;
    for number in 0..26 {
        let body = Object::from([("padding", "x".repeat(2_000_000))]);
        let definition = club.signer.define(&format!("app.c{number}"), body, &[]);
        assert!(club.offer(&mut fixture, &definition).await);
    }
    fixture = Fixture::start_with_quota(fixture.stop().await, large.clone(), 1 << 30).await;
    let store = Arc::clone(&fixture.store);
    let cpu = async || store.recent_usage(&id(&account)).await.unwrap().cpu;
    let before = cpu().await;
    fixture
        .host
        .front
        .join(2, club.space.id(), key(50).did())
        .await;
    assert!(fixture.host.metrics.memory.get() > 52_000_000);
    eventually!(cpu().await > before);

    let small = WorkerConfig {
        space_memory: 8 << 20,
        ..large
    };
    fixture = Fixture::start_with_quota(fixture.stop().await, small, 1 << 30).await;
    fixture
        .host
        .front
        .admit(2, club.space.id(), key(50).did())
        .await;
    assert_eq!(
        fixture.host.front.next_code(2).await,
        Close::CouldNotOpen.code()
    );
    assert_eq!(
        fixture
            .host
            .metrics
            .space_opens
            .with_label_values(&["too_large"])
            .get(),
        1
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_access_change_rewrites_no_unchanged_pass() {
    let config = WorkerConfig {
        flush_after: Duration::from_secs(300),
        compact_after: Duration::from_secs(300),
        ..config()
    };
    let mut fixture = start(config).await;
    let mut account = Account::new(1);
    fixture.attach(&account).await;
    for number in 0..40 {
        let pass = account.pass(&space(&[&key(100 + number)], &[]), None);
        fixture.write(number + 1, &account, &pass).await;
    }
    fixture.fail_at("INSERT ON passes").await;
    let before = (
        fixture.subscription_operations(),
        fixture.passes_read("valid"),
    );
    let change = account.signer.revoke(&key(9).did(), &[]);
    fixture.write(99, &account, &change).await;
    assert_eq!(fixture.passes_read("valid") - before.1, 40);
    let operations = fixture.subscription_operations() - before.0;
    assert!(operations < 40, "{operations} operations");
}

#[tokio::test]
async fn attaching_a_shared_space_neither_restricts_its_apps_nor_lets_them_write_passes() {
    let mut fixture = Fixture::start().await;
    let mut owner = Account::new(1);
    let mut viewer = Account::new(2);
    // The owner's pass hosts a private space, which someone has also attached as a carry space.
    fixture.attach(&viewer).await;
    let shared = viewer.carry.clone();
    fixture.host_space(&mut owner, &shared).await;
    let app = key(9);
    let club = space(&[&key(8)], &[]);
    let note = signer::note(&viewer.key, &app.did(), "/record");
    viewer.signer = VersionSigner::new(app, &shared);
    let draft = Draft {
        collection: minca_hosting::constants::PASSES,
        ..Draft::first("", "")
    };
    let location = (&viewer.space_key, shared.id(), &*pass_key(&club.id()));
    let pass = seal(
        &mut viewer.signer,
        &draft,
        location,
        pass_body(&club, None),
        |version| drop(version.insert("proof", note)),
    );
    fixture.write(2, &viewer, &pass).await;
    assert!(!fixture.is_hosted(&club).await);
}

#[tokio::test]
async fn personal_spaces_have_a_share_of_sockets_that_other_accounts_cannot_use() {
    let mut fixture = start(config()).await;
    let mut ann = Account::new(1);
    let bob = key(2).did();
    fixture.attach(&ann).await;
    let members = [
        vec![ann.did()],
        vec![ann.did()],
        vec![ann.did(), bob],
        vec![bob],
    ];

    let mut shares = Vec::new();
    for (number, founders) in (10..).zip(members) {
        let space_key = SpaceKey::new([number; 32]);
        let space = testkit::accounts::private_space(&founders, &space_key);
        let pass = ann.pass(&space, Some(&space_key));
        fixture.write(100 + u64::from(number), &ann, &pass).await;

        let front = &mut fixture.host.front;
        let read_key = *space.read_key().unwrap();
        let peer = *founders.last().unwrap();
        front
            .admit_with_key(number.into(), space.id(), peer, read_key)
            .await;
        shares.push(front.next_share(number.into()).await);
    }

    assert_eq!(shares[0], shares[1]);
    assert_eq!(shares[2], shares[3]);
    assert_ne!(shares[0], shares[2]);
}
