//! Faults of the highly available Postgres. Each is injected and lifted by one call.

use std::time::{Duration, Instant};

use testkit::cluster::Cluster;
use testkit::postgres_server::patroni::{MEMBERS, Patroni};

use super::load::Load;

/// How long commits are left waiting for a standby that is gone.
const STALL: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DatabaseFault {
    Switchover,
    /// The primary's machine dies.
    Failover,
    /// Only Patroni dies on the primary, whose Postgres keeps its connections and accepts writes.
    OldPrimaryKeepsRunning,
    /// All standbys die, and return to the same primary.
    LostStandbys,
    /// All standbys die, and the function with this name interrupts the commits that wait for them.
    /// Then the primary dies, and a standby that lacks those commits is promoted.
    InterruptedCommits(&'static str),
}

pub const DATABASE_FAULTS: [DatabaseFault; 6] = [
    DatabaseFault::Switchover,
    DatabaseFault::Failover,
    DatabaseFault::OldPrimaryKeepsRunning,
    DatabaseFault::LostStandbys,
    DatabaseFault::InterruptedCommits("pg_cancel_backend"),
    DatabaseFault::InterruptedCommits("pg_terminate_backend"),
];

impl DatabaseFault {
    pub async fn run(self, cluster: &mut Cluster, load: &mut Load) {
        let patroni = cluster.patroni();
        let old = patroni.until_healthy().await;
        let standbys = || (0..MEMBERS).filter(move |index| *index != old);
        match self {
            DatabaseFault::Switchover => patroni.switch_over().await,
            DatabaseFault::Failover | DatabaseFault::OldPrimaryKeepsRunning => {
                patroni.kill_patroni(old);
                if self == DatabaseFault::Failover {
                    patroni.crash_postgres(old);
                }
                patroni.until_promoted(old).await;
                // Service must not depend on the old primary's return.
                load.until_served().await;
            }
            DatabaseFault::LostStandbys => {
                standbys().for_each(|index| kill(patroni, index));
                tokio::time::sleep(2 * STALL).await;
            }
            DatabaseFault::InterruptedCommits(function) => {
                // Otherwise it would record that no standby is synchronous, and none could be
                // promoted.
                patroni.kill_patroni(old);
                standbys().for_each(|index| kill(patroni, index));
                let interrupt = format!(
                    "SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
                );
                let started = Instant::now();
                while started.elapsed() < STALL {
                    patroni.query(Some(old), &interrupt).unwrap();
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                patroni.crash_postgres(old);
                standbys().for_each(|index| patroni.start_member(index));
                patroni.until_promoted(old).await;
            }
        }
        (0..MEMBERS).for_each(|index| patroni.start_member(index));
    }
}

fn kill(patroni: &mut Patroni, member: usize) {
    patroni.kill_patroni(member);
    patroni.crash_postgres(member);
}
