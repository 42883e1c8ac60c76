//! Tests of SQLite's query plans: every table is searched by its key or an index, and nothing is
//! scanned or sorted.

use std::assert_matches;

use rusqlite::StatementStatus;
use rusqlite::config::DbConfig;

use super::pool::Pool;
use super::query::Query;
use super::{DATABASE_FILE, SqliteBackend, list, read, transaction};
use crate::model::RecordKind;
use crate::sql::commit;
use crate::sql::dialect::Sql;
use crate::sql::list::ListStatement;
use crate::sql::operations::backup::{
    compaction, deferrals, flush, quarantine, records, recovery, restore, scrub, scrub_listings,
    scrub_schedule,
};
use crate::sql::operations::hosting::{
    attachments, hosting_state, ledger, mailbox, offline, passes, payers, queued_mails, quota,
    recipients, references, reviews, shared_space_limit, subscription_row, subscriptions,
};
use crate::sql::operations::operators::{audit, decisions, erasure, sales, search};
use crate::sql::operations::spaces::{
    deletion, files, lifecycle, strip, summaries, tombstones, versions,
};

/// The plan steps of every statement in `sql`.
async fn plan(pool: &Pool, sql: impl Into<Sql>) -> Vec<String> {
    let mut steps = Vec::new();
    for statement in sql.into().for_sqlite().as_str().split(';') {
        let explain = Sql::generated(format!("EXPLAIN QUERY PLAN {statement}"));
        let rows = pool.run(Query::new(explain, &[])).await.unwrap().rows;
        steps.extend(rows.iter().map(|row| row.get::<String>("detail").unwrap()));
    }
    assert!(!steps.is_empty());
    steps
}

/// The steps that read or buffer more rows than the statement asks for.
async fn unbounded_steps(pool: &Pool, sql: impl Into<Sql>) -> Vec<String> {
    let mut steps = plan(pool, sql).await;
    steps.retain(|step| is_unbounded(step));
    steps
}

fn is_unbounded(step: &str) -> bool {
    let bounded_scans = [
        // Lists of parameters, and subqueries derived from them.
        "VIRTUAL TABLE INDEX",
        "CONSTANT ROW",
        "ROWS IN VALUES CLAUSE",
        "SCAN requested",
        "SCAN target",
        "SCAN head",
        "SCAN selected",
        "SCAN filled",
        "SCAN one",
        // A parameter limits the number of rows in this scan.
        "SCAN counted",
        // These scans read from the start of a table or index that is normally empty.
        "SCAN queued",
        "INDEX spaces_unclaimed",
    ];
    let is_scan = step.contains("SCAN") && !bounded_scans.iter().any(|scan| step.contains(scan));

    // No statement needs all of a space's rows in these tables. The partial indexes of `files` are
    // exempt, because only their first entry is read.
    let large_tables = [
        "versions",
        "v",
        "r",
        "runs",
        "m",
        "first",
        "f",
        "k",
        "n",
        "file_refs",
        "files",
        "dropped_bodies",
        "waiting",
        "withheld_versions",
    ];
    let reads_whole_space = step.ends_with("(space=?)")
        && !step.contains("files_to_fetch")
        && !step.contains("files_to_delete")
        && large_tables
            .iter()
            .any(|table| step.starts_with(&format!("SEARCH {table} ")));

    is_scan
        || reads_whole_space
        || step.contains("USE TEMP B-TREE FOR ORDER BY")
        || step.contains("AUTOMATIC")
}

/// The statements whose plans need no exception.
fn statements() -> Vec<Sql> {
    let single_text = [
        audit::FINISH,
        audit::PAGE,
        audit::BY_SUBJECT,
        flush::PENDING_METADATA_OF_SHARD,
        flush::TO_FLUSH,
        compaction::DROPPED_BODIES,
        compaction::REMOVED_VERSIONS,
        files::SPACES_WITH_DROPPED_FILES,
        files::SPACES_WITH_FILES_TO_FETCH,
        files::STORED_FILE,
        files::UPLOAD,
        ledger::ENTRIES,
        ledger::PAGE,
        ledger::BALANCE_PAGE,
        ledger::BY_NAME,
        ledger::HAS_KEY,
        records::LEDGER_ENTRY_IDS,
        records::PENDING,
        records::PENDING_BY_KEYS,
        records::TOMBSTONES,
        records::select_rows(RecordKind::Decision),
        records::select_rows(RecordKind::LedgerEntry),
        records::select_rows(RecordKind::Subscription),
        records::select_rows(RecordKind::Recipient),
        records::select_rows(RecordKind::AuditEntry),
        records::select_rows(RecordKind::Wallet),
        ledger::BALANCES,
        ledger::ANY_EMPTY,
        decisions::BY_NAMES,
        decisions::SUSPENDED_SPACES,
        shared_space_limit::BY_CARRY_SPACE,
        shared_space_limit::RECORD_USER,
        shared_space_limit::REMOVE_WRITER,
        shared_space_limit::STATUSES,
        mailbox::AFTER,
        mailbox::EXPIRE,
        mailbox::FETCH,
        mailbox::HAS_EXPIRED,
        mailbox::HOSTED_LINK,
        mailbox::PURGE,
        mailbox::SOURCE_BYTES,
        mailbox::TOPIC_BLOBS,
        offline::OFFLINE,
        passes::CHANGED_IN_CARRY_SPACE,
        passes::SPACE_BY_KEY,
        passes::VERSIONS_BY_KEYS,
        deletion::FILES_WITH_OBJECTS,
        deletion::DELETE_FILE_RANGE,
        strip::FIRST_RUN,
        strip::FIRST_VERSIONS,
        strip::TO_STRIP,
        queued_mails::CLAIM,
        queued_mails::DUE,
        quota::ADMIT_PASSES,
        quota::AFFECTED_SPACES,
        quota::CARRY_SPACE,
        quota::PASS_USAGE,
        quota::WITHHOLD,
        read::ITEMS,
        read::RUNS,
        read::SPACE,
        read::UNFLUSHED,
        read::VERSION,
        recipients::BY_SUBSCRIPTION,
        recipients::PAGE,
        recipients::REMOVE,
        recipients::SUBSCRIPTIONS,
        references::ARE_REFERENCES_CURRENT,
        references::HOSTING_STATES,
        references::IS_RESTORE_COMPLETE,
        references::ORPHANED,
        references::ORPHAN_UNCLAIMED,
        references::REFERENCES,
        references::UNCLAIMED,
        recovery::INVALIDATE[0],
        recovery::INVALIDATE[1],
        recovery::INVALIDATE[2],
        recovery::RECOVERY_STATES,
        recovery::TO_INVALIDATE,
        restore::RECORD_DROPPED_BODIES,
        restore::TO_RESTORE,
        scrub_listings::SPACE_LISTING,
        deferrals::HAS_RECORD_BETWEEN,
        deferrals::IN_SHARD,
        deferrals::IS_SUBSCRIPTION_DEFERRED,
        deferrals::MAY_HIDE_REFERENCES,
        reviews::HISTORY,
        reviews::POSTPONE_RANGE,
        reviews::RANGE_END,
        reviews::RESIZED_SPACES,
        sales::REMAINS,
        scrub::COUNTERS,
        quarantine::DELETE_COPIES,
        scrub::KEPT_SPACE,
        scrub::KEPT_SPACES,
        scrub::NEXT_COLLECTION,
        scrub::RUN_PAGE,
        scrub::UNFLUSHED_AMONG,
        scrub_schedule::IN_SCRUB,
        scrub_schedule::TO_SCRUB,
        summaries::SUMMARIES,
        tombstones::BY_DIGEST,
        tombstones::WITHOUT_ROW,
        files::KEPT_FILES,
        files::MAY_REAPPEAR,
        scrub::REQUEUE,
        search::ALL_OR_ACTIVE,
        search::RELATED,
        lifecycle::PAGE,
        lifecycle::TO_DELETE,
        subscription_row::BY_CARRY_SPACE,
        subscriptions::BY_ID,
        subscriptions::BY_ACCOUNT,
        subscriptions::TO_SWEEP,
        subscriptions::WITH_NOTICE,
        subscriptions::UNATTACHED,
        subscriptions::WITH_RENEWAL,
        subscriptions::PAGE,
        subscriptions::UPDATE,
        decisions::PAGE,
        decisions::FLAGS,
        subscriptions::HELD_SPACES,
        erasure::PLANNED_SPACES,
        attachments::PAUSE_INPUTS,
        attachments::PENDING_SUSPENSION,
        attachments::PENDING_SUSPENSIONS,
        passes::UNCLAIMED_BY_KEY,
        passes::SHARED_SPACE,
        passes::CURRENT_TARGET,
        transaction::COUNT_WRITE,
        transaction::LEASE,
        transaction::SPACE,
        versions::ACCESS_IDS,
        versions::BODIES,
        versions::BYTES_USED,
        versions::CARRY_SPACE_STATES,
        versions::CHAINS,
        versions::WAITING_SINCE,
        versions::WAITING_VERSIONS,
    ];

    let per_database = [
        attachments::DETACH,
        audit::DELETE_EXPIRED,
        flush::LAG,
        compaction::TO_COMPACT,
        files::BEGIN_DELETING_DROPPED,
        files::FINISH_DELETING,
        files::STORED_FILES,
        files::TO_FETCH,
        files::EMBARGOED_VERSIONS,
        hosting_state::REFERENCES,
        hosting_state::WRITE_STATES,
        passes::CHANGED_IN_SHARD,
        passes::QUEUE_ALL,
        reviews::DUE,
        reviews::PRUNE_HISTORY,
        scrub::VERSION_IDS,
        subscriptions::DELETE_EXPIRED_REQUESTS,
        versions::OPEN,
    ];

    let text: fn(&ListStatement<'_>) -> String = |statement| list::text(statement).to_owned();
    let mut lists = Vec::new();
    lists.extend(commit::map_statements(text));
    lists.extend(crate::sql::backup_writes::map_statements(text));
    lists.push(text(&recovery::update_stale_statement(&[])));
    for sql in [versions::PROBE, versions::READ] {
        lists.push(text(&versions::read_statement(&[], sql)));
    }
    lists.push(text(&lifecycle::read_policies_statement(&[])));
    // Skip the plain inserts, which read no rows. Their plans do list a search of the tables that
    // refer to the inserted row, but SQLite runs that search only while a foreign key is violated.
    lists.retain(|sql| !(sql.starts_with("INSERT") && sql.contains("VALUES")));

    single_text
        .map(Sql::from)
        .into_iter()
        .chain(per_database)
        .chain(lists.into_iter().map(Sql::generated))
        .collect()
}

/// How often SQLite has planned `statement` again after running it with new parameters.
fn count_new_plans(connection: &rusqlite::Connection, statement: &str) -> i32 {
    let mut prepared = connection.prepare(statement).unwrap();
    for index in 1..=prepared.parameter_count() {
        prepared.raw_bind_parameter(index, 1).unwrap();
    }
    // The parameters may violate a constraint, but SQLite plans before it checks them.
    let _ = prepared.raw_query().next();
    prepared.get_status(StatementStatus::RePrepare)
}

#[tokio::test]
async fn statements_keep_their_plans_when_the_parameters_change() {
    let folder = tempfile::tempdir().unwrap();
    let _backend = SqliteBackend::open(folder.path()).await.unwrap();
    let connection = rusqlite::Connection::open(folder.path().join(DATABASE_FILE)).unwrap();
    // The build may have turned this on, and it would hide every new plan.
    let stable_plans = DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG;
    connection.set_db_config(stable_plans, false).unwrap();
    assert_eq!(
        count_new_plans(&connection, "SELECT id FROM spaces LIMIT $1"),
        1
    );

    let mut planned_again = Vec::new();
    for sql in statements() {
        let text = sql.for_sqlite();
        let parts = text.as_str().split(';');
        let parts = parts.filter(|part| count_new_plans(&connection, part) > 0);
        planned_again.extend(parts.map(str::to_owned));
    }
    assert_eq!(planned_again, [""; 0]);
}

#[tokio::test]
async fn statements_read_only_the_requested_rows() {
    let folder = tempfile::tempdir().unwrap();
    let backend = SqliteBackend::open(folder.path()).await.unwrap();
    for sql in statements() {
        assert_eq!(
            unbounded_steps(&backend.writer, sql.clone()).await,
            [""; 0],
            "{sql:?}"
        );
    }

    // The sort in `POSTPONE_BY_SPACE` is allowed, because it covers only the subscriptions that
    // host the requested spaces. The statement sorts them to lock them in order.
    let steps = unbounded_steps(&backend.writer, reviews::POSTPONE_BY_SPACE).await;
    assert_eq!(steps, ["USE TEMP B-TREE FOR ORDER BY"]);

    // `RETAINING` sorts the passes of one space, and searches its readers once for a member.
    let mut steps = unbounded_steps(&backend.writer, subscriptions::RETAINING).await;
    steps.retain(|step| step != "SEARCH r USING PRIMARY KEY (space=?)");
    assert_eq!(steps, ["USE TEMP B-TREE FOR ORDER BY"]);

    // `SMALL_PAYER_LISTS` sorts at most 16 subscriptions for each requested space.
    let steps = unbounded_steps(&backend.writer, payers::SMALL_PAYER_LISTS).await;
    assert_eq!(steps, ["USE TEMP B-TREE FOR ORDER BY"]);

    // `SMALL_LOAD_SIZES` counts the rows of small spaces, so it may read all of a space's rows in a
    // table.
    let mut steps = unbounded_steps(&backend.writer, versions::SMALL_LOAD_SIZES).await;
    steps.retain(|step| !step.ends_with("(space=?)"));
    assert_eq!(steps, ["USE TEMP B-TREE FOR ORDER BY"]);

    let steps = unbounded_steps(&backend.unchecked_writer, strip::REMOVE_VERSIONS).await;
    assert_eq!(steps, [""; 0]);
}

#[tokio::test]
async fn a_table_scan_is_detected() {
    let folder = tempfile::tempdir().unwrap();
    let backend = SqliteBackend::open(folder.path()).await.unwrap();
    for sql in [
        "SELECT id FROM versions WHERE envelope = ?1",
        "SELECT id FROM versions WHERE space = ?1 AND collection = ?2 ORDER BY key",
        "SELECT v.id FROM versions v WHERE v.space = ?1 AND v.seq = ?2",
        "SELECT count(*) FROM json_each(?1) AS requested CROSS JOIN versions v ON v.key = requested.value",
    ] {
        assert_ne!(
            unbounded_steps(&backend.writer, sql).await,
            [""; 0],
            "{sql}"
        );
    }
}

#[tokio::test]
async fn the_sweep_reads_only_a_covering_index() {
    let folder = tempfile::tempdir().unwrap();
    let backend = SqliteBackend::open(folder.path()).await.unwrap();
    let steps = plan(&backend.writer, subscriptions::TO_SWEEP).await;
    let expected = "SEARCH subscriptions USING COVERING INDEX subscriptions_to_sweep";
    assert_matches!(&steps[..], [step] if step.contains(expected));
}

#[tokio::test]
async fn the_search_for_unpaid_subscriptions_reads_only_their_index_entries() {
    let folder = tempfile::tempdir().unwrap();
    let backend = SqliteBackend::open(folder.path()).await.unwrap();
    let steps = plan(&backend.writer, search::UNPAID).await;
    let expected = "COVERING INDEX subscriptions_by_end (<expr>=? AND <expr><?)";
    assert!(steps[0].contains(expected), "{steps:?}");
}
