//! Finds the processes that use a database, because an incompatible migration must not run beside
//! any of them.
//!
//! Two signals are combined, which every release gives and which any role can read. A server of any
//! role renews its rows in `processes`, `workers` and `leases`, whatever its connections are called.
//! A command, and a server that is starting or frozen, has no such row, but has a session.

use std::time::Duration;

use sqlx::{AssertSqlSafe, PgConnection};

use super::OpenError;
use super::cluster::REMAINING_TTL;
use super::error::store_error;
use crate::model::ProcessReport;

/// Sessions get this many more looks, [`LOOK_INTERVAL`] apart. The session of a process that has
/// just exited ends soon, and so does that of a newer release, which exits when it sees the schema.
const EXTRA_LOOKS: usize = 8;
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The most servers or sessions that a refusal names.
const MAX_NAMED: usize = 10;

/// Selects the other sessions that have Holdfast's default `application_name`, or the one in the
/// operator's connection string. A pooler resets the name when its client leaves. A session that
/// waits for one of the migration's locks is harmless, because it then reads the new schema version.
const SESSIONS: &str = "SELECT pid FROM pg_stat_get_activity(NULL)
    WHERE datid = (SELECT oid FROM pg_database WHERE datname = current_database())
        AND application_name IN ('holdfast', nullif(current_setting('application_name'), ''))
        AND pg_backend_pid() <> ALL (pid || pg_blocking_pids(pid))
    ORDER BY pid";

/// Fails with [`OpenError::InUse`] if another process uses the database.
pub(super) async fn check_stopped(connection: &mut PgConnection) -> Result<(), OpenError> {
    let mut looks = 0..EXTRA_LOOKS;
    loop {
        let servers = servers(connection).await.map_err(store_error)?;
        if !servers.is_empty() {
            return Err(OpenError::InUse(format!(
                "{} (a killed process counts until its `lease-ttl` has passed)",
                list(&servers)
            )));
        }

        let sessions = sessions(connection).await.map_err(store_error)?;
        if sessions.is_empty() {
            return Ok(());
        }
        if looks.next().is_none() {
            return Err(OpenError::InUse(format!(
                "a command, or a server that is starting or frozen (in pg_stat_activity, see {})",
                list(&sessions)
            )));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Describes each process that has an unexpired report, registration or lease.
async fn servers(connection: &mut PgConnection) -> sqlx::Result<Vec<String>> {
    let sql = format!(
        "SELECT max(report), max(name) FROM (
            SELECT id, report, NULL AS name FROM processes WHERE {REMAINING_TTL} > 0
            UNION ALL SELECT id, NULL, name FROM workers WHERE {REMAINING_TTL} > 0
            UNION ALL SELECT holder, NULL, NULL FROM leases
                WHERE holder IS NOT NULL AND {REMAINING_TTL} > 0
        ) AS live GROUP BY id"
    );
    let rows: Vec<(Option<String>, Option<String>)> = sqlx::query_as(AssertSqlSafe(sql))
        .fetch_all(connection)
        .await?;

    let describe = |(report, worker): (Option<String>, Option<String>)| {
        let report = report.and_then(|text| serde_json::from_str::<ProcessReport>(&text).ok());
        match (worker, report) {
            (Some(name), _) => format!("the worker {name}"),
            (None, Some(report)) if report.links.is_some() => {
                format!("the front-end {}", report.name)
            }
            (None, Some(report)) => format!("the server {}", report.name),
            (None, None) => "a server".to_owned(),
        }
    };
    let mut servers: Vec<_> = rows.into_iter().map(describe).collect();
    servers.sort_unstable();
    Ok(servers)
}

async fn sessions(connection: &mut PgConnection) -> sqlx::Result<Vec<String>> {
    // A transaction would otherwise keep its first view of the sessions.
    sqlx::raw_sql("SELECT pg_stat_clear_snapshot()")
        .execute(&mut *connection)
        .await?;
    let pids: Vec<i32> = sqlx::query_scalar(SESSIONS).fetch_all(connection).await?;
    Ok(pids.iter().map(|pid| format!("pid {pid}")).collect())
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
