//! Point and range reads within one space.

use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use rows::{RecordRow, RowQuery, RowSet, VersionRow};
use store::Store;

use super::model::{collection_runs, commit, head, insert_batch, stored, stub, version};
use super::{host_space, space};

pub(crate) async fn missing_data_reads_as_empty(store: &Store) {
    let (space_id, _) = host_space(store, 1).await;
    let wanted = RowQuery {
        versions: vec![version(1).id],
        records: vec![version(1).key],
        bodies: vec![version(1).id],
        chains: vec![version(1).id],
        ..RowQuery::default()
    };
    for queried in [space_id, space(2)] {
        assert_eq!(
            store.read(&queried, &wanted).await.unwrap(),
            Default::default()
        );
        assert_eq!(
            store.read(&queried, &RowQuery::default()).await.unwrap(),
            Default::default()
        );
        assert_eq!(
            store
                .items(&queried, "notes", Depth::Full, &[Span::ALL])
                .await
                .unwrap(),
            [[]]
        );
        assert_eq!(collection_runs(store, queried, "notes").await, []);
        assert_eq!(
            store
                .versions(&queried, &wanted.versions, 10)
                .await
                .unwrap(),
            []
        );
        assert_eq!(store.versions(&queried, &[], 10).await.unwrap(), []);
        assert_eq!(store.unflushed_versions(&queried, 10).await.unwrap(), []);
        assert_eq!(store.segments(&queried).await.unwrap(), []);
    }
}

pub(crate) async fn reading_a_record_also_returns_its_current_version(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let mut edit = version(2);
    edit.key = "quote\" and ü".to_owned();
    edit.seq = 1;
    edit.genesis = Some(version(1).id);
    edit.retain = true;
    let first = VersionRow {
        key: edit.key.clone(),
        ..stub(1)
    };
    let record = RecordRow {
        key: edit.key.clone(),
        current: edit.id,
        first: Some(first.id),
    };
    let mut batch = insert_batch(vec![first.clone(), edit.clone(), version(3)]);
    batch.records = vec![record.clone(), head(&version(3))];
    commit(store, &lease, space_id, batch).await;

    let wanted = RowQuery {
        versions: vec![version(3).id, version(9).id, version(3).id],
        records: vec![edit.key.clone(), "none".to_owned()],
        ..RowQuery::default()
    };
    let found = store.read(&space_id, &wanted).await.unwrap();
    assert_eq!(found.records.len(), 1);
    assert_eq!(found.records[&edit.key], record);
    assert_eq!(found.versions.len(), 2);
    assert_eq!(found.versions[&edit.id], edit.meta());
    assert_eq!(found.versions[&version(3).id], version(3).meta());

    let chains = RowQuery {
        chains: vec![edit.id, version(9).id, first.id],
        ..RowQuery::default()
    };
    let found = store.read(&space_id, &chains).await.unwrap();
    let expected = [(edit.id, first.id), (first.id, first.id)];
    assert_eq!(found.chains, expected.into());

    let only_first = RowQuery {
        versions: vec![first.id],
        ..RowQuery::default()
    };
    let found = store.read(&space_id, &only_first).await.unwrap();
    assert_eq!(found.versions[&first.id], first.meta());
    assert!(!found.versions[&first.id].whole);
}

pub(crate) async fn only_whole_versions_return_bodies(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    commit(
        store,
        &lease,
        space_id,
        insert_batch(vec![version(1), stub(2)]),
    )
    .await;
    let wanted = RowQuery {
        bodies: vec![version(1).id, version(2).id, version(3).id, version(1).id],
        ..RowQuery::default()
    };
    let found = store.read(&space_id, &wanted).await.unwrap();
    let body = version(1).body.unwrap();
    assert_eq!(found.bodies, [(version(1).id, body)].into());
    assert!(found.versions.is_empty() && found.records.is_empty());
}

pub(crate) async fn versions_are_returned_in_request_order_up_to_a_byte_limit(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let rows: Vec<VersionRow> = (0..300).map(version).collect();
    commit(store, &lease, space_id, insert_batch(rows.clone())).await;

    let shuffled: Vec<&VersionRow> = (0..300).map(|index| &rows[index * 7 % 300]).collect();
    let mut requested = vec![version(999).id];
    requested.extend(shuffled.iter().map(|row| row.id));
    let all = store
        .versions(&space_id, &requested, usize::MAX)
        .await
        .unwrap();
    let expected: Vec<_> = shuffled.iter().map(|row| stored(row)).collect();
    assert!(all == expected);

    let prefix_bytes = |count: usize| -> u64 {
        let first = shuffled.iter().take(count);
        first.map(|row| row.stored_bytes()).sum()
    };
    let five_bytes = prefix_bytes(5);
    for (max_bytes, count) in [
        (prefix_bytes(40), 40),
        (prefix_bytes(41) - 1, 40),
        (five_bytes, 5),
        (five_bytes - 1, 4),
        (five_bytes + 1, 5),
        (1, 1),
        (0, 1),
    ] {
        let page = store
            .versions(&space_id, &requested, max_bytes as usize)
            .await
            .unwrap();
        assert!(page == expected[..count], "{count} in {max_bytes} bytes");
    }
}

pub(crate) async fn items_are_returned_per_span_in_sync_order(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let mut rows: Vec<VersionRow> = (0..500).map(version).collect();
    for row in &mut rows {
        // Use few distinct timestamps, including 0, so that most bounds fall between equal ones.
        row.timestamp = (row.timestamp * 13) % 7;
    }
    let mut all: Vec<Item> = rows.iter().map(VersionRow::item).collect();
    all.sort_unstable();
    let elsewhere = VersionRow {
        collection: "elsewhere".to_owned(),
        ..version(1000)
    };
    rows.push(elsewhere);
    commit(store, &lease, space_id, insert_batch(rows)).await;

    let max_item = Item {
        timestamp: u64::MAX,
        id: [255; 32],
    };
    let bounds = [
        None,
        Some(all[0]),
        Some(all[71]),
        Some(all[72]),
        Some(all[499]),
    ];
    let bounds = bounds.into_iter().chain([Some(max_item)]);
    let spans = bounds
        .clone()
        .flat_map(|from| bounds.clone().map(move |to| Span { from, to }));
    let spans: Vec<Span> = spans.collect();
    let found = store
        .items(&space_id, "notes", Depth::Full, &spans)
        .await
        .unwrap();
    assert_eq!(found.len(), spans.len());
    for (span, found) in spans.iter().zip(found) {
        let expected: Vec<Item> = all
            .iter()
            .copied()
            .filter(|item| span.contains(item))
            .collect();
        assert!(found == expected, "{span:?}");
    }
    assert_eq!(
        store
            .items(&space_id, "notes", Depth::Full, &[])
            .await
            .unwrap(),
        [[]; 0]
    );
}

pub(crate) async fn runs_are_returned_per_collection_in_request_order(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let in_collection = |collection: &str, number| VersionRow {
        collection: collection.to_owned(),
        ..version(number)
    };
    let rows = vec![
        in_collection("b", 1),
        in_collection("a", 2),
        in_collection("a", 3),
        in_collection("c", 4),
    ];
    commit(store, &lease, space_id, insert_batch(rows)).await;
    let requested = ["c", "none", "a", "b"].map(str::to_owned);
    let runs = store
        .runs(&space_id, &requested, Depth::Full)
        .await
        .unwrap();
    let counts = runs
        .iter()
        .map(|runs| runs.iter().map(|run| run.sum.count()).sum());
    assert_eq!(counts.collect::<Vec<u64>>(), [1, 0, 2, 1]);
    assert_eq!(
        store.runs(&space_id, &[], Depth::Full).await.unwrap(),
        [[]; 0]
    );

    let spans = [("c", 1), ("none", 1), ("a", 2), ("b", 1)];
    let spans = spans.map(|(name, count)| (name.to_owned(), vec![Span::ALL; count]));
    let items = store.items_of_collections(&space_id, &spans, Depth::Full);
    let items = items.await.unwrap();
    assert_eq!(
        items.iter().map(Vec::len).collect::<Vec<_>>(),
        [1, 0, 2, 2, 1]
    );
    assert_eq!(items[0], [version(4).item()]);
}

pub(crate) async fn opening_a_space_returns_its_access_versions_whole(store: &Store) {
    // 02 §6.4.
    let access = [
        "sys.role",
        "sys.assign",
        "sys.remove",
        "sys.invite",
        "sys.revoke",
        "sys.collection",
        "sys.key",
        "sys.relays",
        "sys.keepers",
        "sys.fork",
        "sys.stepdown",
        "sys.succeed",
    ];
    let ordinary = [
        "sys.profile",
        "sys.memberkey",
        "sys.box",
        "notes",
        "sys",
        "sys.roles",
    ];
    let (space_id, lease) = host_space(store, 1).await;
    let rows: Vec<VersionRow> = (0_u64..)
        .zip(access.iter().chain(&ordinary).cycle().take(54))
        .map(|(number, collection)| VersionRow {
            collection: (*collection).to_owned(),
            proof: (number % 2 == 0).then(|| b"note".to_vec()),
            ..version(number)
        })
        .collect();
    commit(store, &lease, space_id, insert_batch(rows.clone())).await;

    let opened = store.open_space(&space_id).await.unwrap().unwrap();
    assert_eq!(opened.sums.len(), 18);
    let mut found = opened.access;
    found.sort_by_key(|version| version.id);
    let mut expected: Vec<_> = rows
        .iter()
        .filter(|row| access.contains(&row.collection.as_str()))
        .map(stored)
        .collect();
    expected.sort_by_key(|version| version.id);
    assert_eq!(found, expected);
}

pub(crate) async fn a_read_of_many_spaces_keeps_their_rows_apart(store: &Store) {
    // The same record key has a different version in each space.
    let row = |number| VersionRow {
        key: "shared".to_owned(),
        ..version(number)
    };
    for number in 1..3 {
        let (space_id, lease) = host_space(store, number).await;
        commit(
            store,
            &lease,
            space_id,
            insert_batch(vec![row(number.into())]),
        )
        .await;
    }
    let wanted = RowQuery {
        versions: vec![row(1).id, row(2).id],
        records: vec![row(1).key],
        ..RowQuery::default()
    };
    let nothing = RowQuery::default();
    let queries = [(2, &wanted), (3, &wanted), (1, &nothing), (1, &wanted)];
    let queries = queries.map(|(number, query)| (space(number), query));
    let rows_of = |row: VersionRow| RowSet {
        versions: [(row.id, row.meta())].into(),
        records: [(row.key.clone(), head(&row))].into(),
        ..RowSet::default()
    };
    let empty = RowSet::default;
    assert_eq!(
        store.read_many(&queries).await.unwrap(),
        [rows_of(row(2)), empty(), empty(), rows_of(row(1))]
    );
}
