//! The relay mailbox and hosted links.

use futures::future::join_all;
use minca_hosting::link::HostedLink;
use minca_record::hash::sha256;
use minca_sync::relay::{Post, Refusal};
use rows::VersionRow;
use store::{ChangedPass, Lease, NewMail, Store, StoreResult, SuspensionTarget};

use super::hosting_helpers::{DEFAULT_DELETE_AT, account_of, attach_and_lease, detach};
use super::model::{commit, insert_batch, version};
use super::space;

pub(crate) const NOW: u64 = 1_000;
const TTL: u64 = 100;
pub(crate) const CAPACITY: usize = 1 << 20;

pub(crate) fn mail(topic: &str, blob: &str, source: i64) -> NewMail {
    let post = Post {
        topic: topic.to_owned(),
        blob: blob.to_owned(),
        sender: -source,
    };
    NewMail {
        post,
        source,
        ttl: TTL,
    }
}

pub(crate) async fn put(
    store: &Store,
    topic: &str,
    blob: &str,
    source: i64,
) -> Result<(), Refusal> {
    let mail = mail(topic, blob, source);
    store.store_mail(&mail, CAPACITY, NOW).await.unwrap()
}

pub(crate) async fn blobs(store: &Store, topic: &str, now: u64) -> Vec<String> {
    let items = store.fetch_mail(topic, 0, 100, now).await.unwrap();
    items.into_iter().map(|item| item.blob).collect()
}

pub(crate) async fn bytes(store: &Store) -> u64 {
    store.mailbox_usage().await.unwrap().bytes
}

pub(crate) async fn mail_is_stored_once_paged_purged_and_expired(store: &Store) {
    for (topic, blob) in [
        ("b", "1"),
        ("a", "2"),
        ("b", "3"),
        ("c", "4"),
        ("b", "1"),
        ("b", "5"),
    ] {
        put(store, topic, blob, 1).await.unwrap();
    }
    assert_eq!(blobs(store, "b", NOW).await, ["1", "3", "5"]);
    assert_eq!(bytes(store).await, 5 * 513);
    let first = store.fetch_mail("b", 0, 1, NOW).await.unwrap();
    let rest = store.fetch_mail("b", first[0].seq.unwrap(), 9, NOW).await;
    assert_eq!((first.len(), rest.unwrap().len()), (1, 2));

    let ids = [sha256(b"3"), sha256(b"4")];
    assert_eq!(store.purge_mail("b", Some(&[])).await.unwrap(), 0);
    assert_eq!(store.purge_mail("b", Some(&ids)).await.unwrap(), 1);
    assert_eq!(store.purge_mail("a", None).await.unwrap(), 1);
    assert_eq!(blobs(store, "b", NOW + TTL - 1).await, ["1", "5"]);
    assert_eq!(bytes(store).await, 3 * 513);
    assert!(!store.expire_mail(NOW + TTL - 1).await.unwrap());

    // An expired blob is absent even before it is deleted.
    let later = NOW + TTL;
    assert_eq!(blobs(store, "b", later).await, [""; 0]);
    let again = store.store_mail(&mail("b", "1", 1), CAPACITY, later).await;
    again.unwrap().unwrap();
    assert!(store.expire_mail(later).await.unwrap());
    assert_eq!(blobs(store, "b", NOW).await, ["1"]);
    assert_eq!(bytes(store).await, 513);
}

pub(crate) async fn mail_quotas_hold_under_concurrent_drops(store: &Store) {
    // Each batch is small enough not to exceed the pool's timeout.
    let flood = async |count: i64, make: &dyn Fn(i64) -> NewMail| {
        let mut results = Vec::new();
        for batch in (0..count).map(make).collect::<Vec<_>>().chunks(10) {
            let drops = batch
                .iter()
                .map(|mail| store.store_mail(mail, CAPACITY, NOW));
            results.extend(join_all(drops).await.into_iter().map(Result::unwrap));
        }
        let stored = results.iter().filter(|result| result.is_ok()).count();
        (stored, results.into_iter().find_map(Result::err).unwrap())
    };
    let large = "a".repeat(12_000);
    let one_source = flood(10, &|number| mail("a", &number.to_string(), 0)).await;
    assert_eq!(one_source, (8, Refusal::AddressQuota));
    let one_topic = flood(70, &|number| mail("b", &number.to_string(), 1 + number)).await;
    assert_eq!(one_topic, (64, Refusal::TopicFull));
    let many_topics = flood(10, &|number| mail(&format!("c{number}"), &large, 100)).await;
    assert_eq!(many_topics, (2, Refusal::AddressQuota));

    let free = CAPACITY - bytes(store).await as usize;
    let all = flood(90, &|number| {
        mail(&format!("d{number}"), &large, 200 + number)
    })
    .await;
    assert_eq!(all, (free / 12_512, Refusal::MailboxFull));
}

pub(crate) async fn the_mail_feed_has_stored_and_recently_published_blobs(store: &Store) {
    let publish = async |blob: &str| store.publish_mail(&mail("a", blob, 2).post, NOW).await;
    put(store, "a", "stored", 1).await.unwrap();
    publish("published").await.unwrap();
    let feed = store.mail_after(0, 9, NOW).await.unwrap();
    let [(first, stored), (last, published)] = &feed[..] else {
        panic!("{feed:?}");
    };
    assert_eq!((stored.sender, stored.item.seq), (-1, Some(*first)));
    assert_eq!((published.sender, published.item.seq), (-2, None));
    assert_eq!(store.mailbox_usage().await.unwrap().last_seq, *last);
    assert_eq!(store.mail_after(*first, 9, NOW).await.unwrap(), feed[1..]);
    assert_eq!(store.mail_after(0, 9, NOW + 60).await.unwrap(), feed[..1]);
    assert_eq!(blobs(store, "a", NOW).await, ["stored"]);
    assert_eq!(bytes(store).await, 518);
}

pub(crate) async fn only_the_newest_published_blobs_are_kept(store: &Store) {
    put(store, "a", "stored", 1).await.unwrap();
    for number in 0..1026 {
        let post = mail("a", &number.to_string(), 2).post;
        store.publish_mail(&post, NOW).await.unwrap();
    }
    let feed = store.mail_after(0, 9_999, NOW).await.unwrap();
    let oldest = [0, 1].map(|index| feed[index].1.item.blob.as_str());
    assert_eq!((feed.len(), oldest), (1 + 1024, ["stored", "2"]));
}

/// Link number `number`, whose topic and blob are that number. Higher numbers are newer.
pub(crate) fn link(number: u64) -> HostedLink {
    HostedLink {
        topic: number.to_string(),
        blob: number.to_string(),
        written_at: number,
        until: Some(NOW + TTL),
    }
}

/// Commits version `seq` of a link's record to carry space 1, and returns its queue entry.
pub(crate) async fn commit_link(
    store: &Store,
    lease: &Lease,
    number: u64,
    seq: u64,
) -> ChangedPass {
    let row = VersionRow {
        collection: "sys.link".to_owned(),
        key: format!("link:{number}"),
        seq,
        ..version(number * 10 + seq)
    };
    commit(store, lease, space(1), insert_batch(vec![row])).await;
    let mut queued = store.changed_passes_in(&space(1), 9).await.unwrap();
    assert_eq!(queued.len(), 1);
    queued.remove(0)
}

pub(crate) async fn apply_link(
    store: &Store,
    lease: &Lease,
    changed: &ChangedPass,
    link: Option<HostedLink>,
) -> StoreResult<()> {
    let links = [(changed.clone(), link)];
    store.apply_links(lease, &space(1), &links, NOW).await
}

pub(crate) async fn expired_links_make_room_and_unchanged_ones_are_not_rewritten(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    let changed = commit_link(store, &lease, 0, 0).await;
    let entry = |link: HostedLink| {
        let key = format!("link:{}", link.topic);
        let changed = changed.clone();
        (ChangedPass { key, ..changed }, Some(link))
    };
    let apply = async |links: &[_], now| {
        let applied = store.apply_links(&lease, &space(1), links, now).await;
        applied.unwrap();
    };
    let mut oldest = link(0);
    oldest.until = None;
    let mut links: Vec<_> = (1..64).map(link).map(entry).collect();
    links.push(entry(oldest.clone()));
    apply(&links, NOW).await;

    // A real link's key determines its blob. Here, a different blob reveals a rewrite.
    oldest.blob = "rewritten".to_owned();
    let mut links: Vec<_> = (64..128).map(link).map(entry).collect();
    links[0].1.as_mut().unwrap().until = None;
    links.push(entry(oldest.clone()));
    apply(&links, NOW + TTL).await;
    assert_eq!(blobs(store, "0", NOW + TTL).await, ["0"]);
    assert_eq!(blobs(store, "64", NOW + TTL).await, ["64"]);
    for expired in ["1", "65"] {
        assert_eq!(blobs(store, expired, NOW).await, [""; 0]);
    }

    oldest.until = Some(NOW + 2 * TTL);
    apply(&[entry(oldest)], NOW + TTL).await;
    assert_eq!(blobs(store, "0", NOW + TTL).await, ["rewritten"]);
}

pub(crate) async fn the_newest_links_of_a_hosted_carry_space_are_served(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    let is_served = async |number: u64| !blobs(store, &number.to_string(), NOW).await.is_empty();
    for number in 0..=64 {
        let changed = commit_link(store, &lease, number, 0).await;
        let applied = apply_link(store, &lease, &changed, Some(link(number))).await;
        applied.unwrap();
    }
    assert!(!is_served(0).await && is_served(1).await && is_served(64).await);
    assert_eq!(blobs(store, "1", NOW + TTL).await, [""; 0]);
    assert_eq!(store.fetch_mail("1", 1, 9, NOW).await.unwrap(), []);

    // A superseded version has no effect. The oldest link was not kept, so it does not return.
    let stale = commit_link(store, &lease, 64, 1).await;
    let deletion = commit_link(store, &lease, 64, 2).await;
    apply_link(store, &lease, &stale, None).await.unwrap();
    assert!(is_served(64).await);
    apply_link(store, &lease, &deletion, None).await.unwrap();
    assert!(!is_served(0).await && !is_served(64).await);

    let account = SuspensionTarget::Account(account_of(&space(1)));
    for target in [account, SuspensionTarget::Space(space(1))] {
        for is_suspended in [true, false] {
            store.set_suspended(&target, is_suspended).await.unwrap();
            assert_eq!(is_served(1).await, !is_suspended);
        }
    }

    // Attaching the carry space again queues its links instead of reviving the old rows.
    detach(store, 1, DEFAULT_DELETE_AT).await;
    attach_and_lease(store, 1, 1).await;
    assert!(!is_served(1).await);
    assert_eq!(
        store.changed_passes_in(&space(1), 99).await.unwrap().len(),
        65
    );
}
