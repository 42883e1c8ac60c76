//! Tests that SQLite reads what a statement names and no more: every table of ours
//! is searched by its key or an index, never gone through, and nothing is sorted.

use sqlx::{AssertSqlSafe, Row};

use super::commit::{self, heads, versions};
use super::files::{deleting as deleting_files, keeping, putting, withheld};
use super::{
    SqliteStore, attaching, audit, behind, compacting, deleting, giving_up, holding, listing,
    narrowing, passes, proving, read, requests, restoring, room, runs, segments, spaces,
    subscriptions, suspending,
};

/// What of a plan would read or hold more than was named.
async fn faults(store: &SqliteStore, sql: &str) -> Vec<String> {
    let explain = format!("EXPLAIN QUERY PLAN {sql}");
    let is_remover = narrowing::REMOVE.contains(&sql);
    let runs_on = if is_remover {
        &store.remover
    } else {
        &store.writer
    };
    let rows = sqlx::query(AssertSqlSafe(explain))
        .fetch_all(runs_on)
        .await
        .unwrap();
    assert!(!rows.is_empty());
    let steps = rows.iter().map(|row| row.get::<String, _>("detail"));
    steps.filter(|step| is_fault(step)).collect()
}

fn is_fault(step: &str) -> bool {
    let named_by_the_statement = [
        "VIRTUAL TABLE INDEX", // json_each over a bound value
        "CONSTANT ROW",
        "ROWS IN VALUES CLAUSE",
        "SCAN asked",
        "SCAN here",
        "SCAN heads",
        "SCAN named",
        "SCAN head",
        "SCAN filled",
        "SCAN held",
        "SCAN one",
        "SCAN counted", // up to a bound value
        // From their start, and in ordinary times there are none.
        "SCAN noted",
        "INDEX spaces_unexplained",
    ];
    let scans = step.contains("SCAN")
        && !named_by_the_statement
            .iter()
            .any(|named| step.contains(named));
    // Of these tables a statement never names all that a space has, but for the files that are
    // at a stage, of which it takes the first.
    let whole_space = step.ends_with("(space=?)")
        && !["files_to_fetch", "files_to_delete"]
            .iter()
            .any(|index| step.contains(index))
        && [
            "versions", "v", "r", "runs", "current", "first", "f", "k", "n",
        ]
        .iter()
        .any(|table| step.starts_with(&format!("SEARCH {table} ")));
    scans
        || whole_space
        || step.contains("USE TEMP B-TREE FOR ORDER BY")
        || step.contains("AUTOMATIC")
}

#[tokio::test]
async fn nothing_is_read_that_was_not_named() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path()).await.unwrap();
    for sql in [
        read::OPEN,
        read::BYTES_TAKEN,
        read::READ,
        read::BODIES,
        read::VERSIONS,
        runs::RUNS,
        runs::ITEMS,
        runs::TOUCHED,
        runs::BETWEEN,
        versions::LOCATE,
        segments::UNSEGMENTED,
        segments::SPACES_TO_SEGMENT,
        behind::BEHIND,
        spaces::CARRIED,
        deleting::SPACES_TO_DELETE,
        listing::SPACES_TO_LIST,
        compacting::SPACES_TO_COMPACT,
        compacting::DROPPED_BODIES,
        compacting::REMOVED_VERSIONS,
        proving::SPACES_TO_PROVE,
        proving::TALLY,
        proving::DELETE_SET_ASIDE,
        restoring::SPACES_TO_RESTORE,
        subscriptions::ONE,
        subscriptions::writing::REPLACE,
        subscriptions::OVERDUE,
        subscriptions::TO_DOCUMENT,
        audit::FORGET,
        audit::PAGE,
        audit::END,
        subscriptions::ALL,
        subscriptions::OF_CARRY_SPACE,
        requests::FORGET,
        attaching::KEEP_UNTIL,
        giving_up::HELD_AS,
        giving_up::WHY_HELD,
        giving_up::GIVEN_UP,
        narrowing::TO_NARROW,
        narrowing::FIRST_RUN,
        narrowing::VERSIONS,
        narrowing::REMOVE[1],
        narrowing::REMOVE[2],
        narrowing::REMOVE[3],
        narrowing::REMOVE[4],
        narrowing::REMOVE[5],
        giving_up::KNOWS_ALL,
        giving_up::GIVE_UP,
        holding::HELD_FOR,
        passes::NOTE,
        passes::NOTE_ALL,
        passes::CHANGED,
        passes::CHANGED_OF,
        passes::SPACE_BY_KEY,
        room::TAKEN,
        room::WITH_ROOM,
        room::ALL,
        room::TO_MEASURE,
        room::WRITE_FULLNESS,
        room::CARRIED,
        room::WRITE,
        suspending::ASKED_BY_ACCOUNT,
        suspending::SUSPENDED,
        versions::COUNT_BODIES,
        versions::DROP,
        commit::SPACE,
        commit::files::TOUCHED,
        commit::files::ADD_REFS,
        commit::files::REMOVE_REFS,
        commit::files::DELETE,
        putting::TO_FETCH,
        putting::UPLOAD,
        withheld::WITHHELD,
        withheld::WITHHOLD,
        withheld::AMONG,
        withheld::FORGET,
        read::WAITING_VERSIONS,
        super::commit::waiting::DELETE,
        keeping::KEPT,
        keeping::KEPT_FILES,
        deleting_files::SPACES_WITH_DROPPED_FILES,
        deleting_files::BEGIN_DELETING,
        deleting_files::END_DELETING[0],
        deleting_files::END_DELETING[1],
        deleting_files::END_DELETING[2],
        &format!(
            "{}VALUES (?1, ?2, ?3), (?4, ?5, ?6){}",
            versions::FILL_START,
            versions::FILL_END
        ),
        &format!(
            "{}VALUES (?1, ?2, ?3, ?4), (?5, ?6, ?7, ?8){}",
            heads::START,
            heads::END
        ),
        &format!(
            "{}VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7){}",
            holding::HOLD_START,
            holding::HOLD_END
        ),
    ] {
        assert_eq!(faults(&store, sql).await, [""; 0], "{sql}");
    }
}

#[tokio::test]
async fn a_statement_that_goes_through_a_table_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path()).await.unwrap();
    for sql in [
        "SELECT id FROM versions WHERE envelope = ?1",
        "SELECT id FROM versions WHERE space = ?1 AND collection = ?2 ORDER BY key",
        "SELECT v.id FROM versions v WHERE v.space = ?1 AND v.seq = ?2",
        "SELECT count(*) FROM json_each(?1) AS asked CROSS JOIN versions v ON v.key = asked.value",
    ] {
        assert_ne!(faults(&store, sql).await, [""; 0], "{sql}");
    }
}

#[tokio::test]
async fn what_a_sweep_has_to_do_is_read_off_an_index_alone() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path()).await.unwrap();
    let explain = format!("EXPLAIN QUERY PLAN {}", subscriptions::OVERDUE);
    let rows = sqlx::query(AssertSqlSafe(explain));
    let rows = rows.fetch_all(&store.writer).await.unwrap();
    let [step] = rows.as_slice() else {
        panic!("expected one step, got {}", rows.len());
    };
    let step: String = step.get("detail");
    assert!(
        step.contains("SEARCH subscriptions USING COVERING INDEX subscriptions_to_sweep"),
        "{step}"
    );
}
