//! Checks against the history that the triggers of `audit.sql` record in the test's database.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use minca_record::content_id::ContentId;
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, PgPool};
use testkit::cluster::Cluster;

pub struct Audit {
    pool: PgPool,
}

impl Audit {
    /// Must be called before any worker starts.
    pub fn install(cluster: &mut Cluster) -> Audit {
        cluster.run_sql(include_str!("audit.sql"));
        // A connection that was kept could still lead to a former primary.
        let options = PgPoolOptions::new().after_release(|_, _| Box::pin(async { Ok(false) }));
        let pool = options.connect_lazy(&cluster.database_url()).unwrap();
        Audit { pool }
    }

    pub fn pool(&self) -> &PgPool {
        &self.pool
    }

    /// `SELECT count(*) FROM <rows>`, retried during a failover.
    pub async fn count(&self, rows: &str) -> i64 {
        let mut count = None;
        super::until(rows, async || {
            let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
            count = query.fetch_one(&self.pool).await.ok();
            count.is_some()
        })
        .await;
        count.unwrap()
    }

    /// The number of leases whose latest term was begun by `process`.
    pub async fn leases_of(&self, process: &str) -> i64 {
        self.count(&format!("audit.owners WHERE process = '{process}'"))
            .await
    }

    /// Fails if a process committed after another had begun a later term, or if a term began twice.
    pub async fn check_terms(&self) -> Result<(), Vec<String>> {
        let query = sqlx::query_scalar(
            "SELECT format('%s wrote %s of shard %s at %s, in term %s of %s',
                           process, relation, shard, at, term, owner)
             FROM audit.writes WHERE process IS DISTINCT FROM owner
             UNION ALL
             SELECT format('term %s of shard %s began twice', term, shard)
             FROM audit.terms GROUP BY shard, term HAVING count(*) > 1",
        );
        let violations: Vec<String> = query.fetch_all(&self.pool).await.unwrap();
        if violations.is_empty() {
            Ok(())
        } else {
            Err(violations)
        }
    }

    /// When each stored version was last inserted. A time after its acknowledgement means that the
    /// version was lost and then uploaded again.
    async fn commit_times(&self) -> HashMap<Vec<u8>, SystemTime> {
        let query = sqlx::query_as(
            "SELECT id, (extract(epoch FROM max(at)) * 1e6)::bigint
             FROM versions JOIN audit.writes ON version = id GROUP BY id",
        );
        let rows: Vec<(Vec<u8>, i64)> = query.fetch_all(&self.pool).await.unwrap();
        let time = |micros: i64| SystemTime::UNIX_EPOCH + Duration::from_micros(micros as u64);
        rows.into_iter()
            .map(|(id, micros)| (id, time(micros)))
            .collect()
    }

    /// Asserts that each version is stored, and has been since before the given time.
    pub async fn assert_durable(&self, acknowledged: &[(ContentId, SystemTime)]) {
        let commits = self.commit_times().await;
        for (id, at) in acknowledged {
            let commit = commits.get(id.digest().as_slice());
            assert!(
                commit.is_some_and(|commit| commit <= at),
                "{id} was acknowledged at {at:?}, but committed at {commit:?}"
            );
        }
    }
}
