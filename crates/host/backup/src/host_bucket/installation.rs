//! Tells the original database from its copies, without asking whether another host is running
//! (decision 0040).

use minca_record::hash::sha256;
use minca_record::hex;
use serde::{Deserialize, Serialize};
use store::ServerIdentity;

/// The length of each list in the record. Processes may reach one database at different addresses, such as
/// those of their own poolers.
const MAX_ENTRIES: usize = 48;

/// Where a process has its database and its bucket, according to its settings and its file system.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// Differs in a copy of the bucket.
    pub bucket: String,
    /// The configured address of Postgres, or the path of SQLite's folder.
    pub address: String,
    /// `None` if the process has no data folder.
    pub folder: Option<FolderIdentity>,
}

/// What tells a data folder from its copies.
#[derive(Clone, Debug, Default)]
pub struct FolderIdentity {
    /// Differs in a copy of the folder's files.
    pub inode: String,
    /// Identifies the running machine and the mount, so it also differs in a block-level copy.
    pub mount: String,
}

/// The installation that owns a bucket. Its identifiers are hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// Increases with each change, so that a copy of the database falls behind.
    pub(super) revision: u64,
    /// The bucket that the record was written to.
    pub(super) bucket: String,
    /// What only standbys and block-level copies share with the database.
    pub(super) lineage: String,
    pub(super) timeline: u64,
    /// One run of the database server, or of SQLite's machine. No copy shares it.
    pub(super) run: String,
    /// The earlier runs that were assumed to have ended in a restart, oldest first.
    ended_runs: Vec<String>,
    /// The addresses at which the database has been used, oldest first.
    addresses: Vec<String>,
    /// The mounted data folders of the owner's processes, each with its address, oldest first.
    machines: Vec<String>,
}

fn hash(parts: &[&str]) -> String {
    hex::encode(&sha256(parts.join("\n").as_bytes())[..8])
}

impl Installation {
    /// The installation of a process that is connected to `server`.
    pub(super) fn new(site: &Site, server: &ServerIdentity) -> Installation {
        let folder = site.folder.clone().unwrap_or_default();
        // SQLite has no server, and its database is in the folder.
        let (lineage, started) = match server.lineage.as_str() {
            "" => (hash(&[&folder.inode]), &folder.mount),
            lineage => (hash(&[lineage]), &server.started_at),
        };
        let timeline = server.timeline.to_string();
        Installation {
            revision: 0,
            bucket: hash(&[&site.bucket]),
            run: hash(&[&lineage, started, &timeline]),
            lineage,
            timeline: server.timeline,
            ended_runs: Vec::new(),
            addresses: vec![hash(&[&site.address])],
            machines: site
                .folder
                .as_ref()
                .map(|it| hash(&[&it.inode, &it.mount, &site.address]))
                .into_iter()
                .collect::<Vec<_>>(),
        }
    }

    /// Whether `own` is this installation, possibly after a restart or a failover.
    ///
    /// `last_run` is the run in which the asking process last owned the bucket. `is_behind` is whether
    /// its database lacks changes that the bucket has.
    pub(super) fn admits(
        &self,
        own: &Installation,
        last_run: Option<&str>,
        is_behind: bool,
    ) -> bool {
        let has_lineage = self.lineage == own.lineage;
        let is_in_place = has_lineage && own.addresses.iter().all(|it| self.addresses.contains(it));
        let has_restarted = own.timeline == self.timeline && !is_behind;
        self.run == own.run
            // The record was copied with its bucket, and says nothing about the copy.
            || self.bucket != own.bucket
            // That run has not ended, so the database that replaced it is a copy.
            || self.ended_runs.contains(&own.run)
            // The owner's own process was moved to this server.
            || (last_run == Some(&self.run) && (has_lineage || !is_behind))
            // The same happened while that process was stopped.
            || (last_run.is_none() && own.machines.iter().any(|it| self.machines.contains(it)))
            || (is_in_place && (has_restarted || own.timeline > self.timeline))
    }

    /// Tells an operator how `own` differs from this installation. `store` is the kind of database, as in
    /// the owner record.
    pub(super) fn differences(&self, own: &Installation, store: &str) -> Vec<&'static str> {
        let (other_lineage, other_address) = match store {
            "SQLite" => (
                "the data folder is not the recorded one, as after a copy of the folder or on a file \
                 system that renumbers its inodes",
                "the data folder has a new path",
            ),
            _ => (
                "the Postgres server or database is not the recorded one, as after a reloaded dump or \
                 `pg_upgrade`",
                "the database's address (its host, port or name in `store.url`) is new",
            ),
        };
        let mut differences = Vec::new();
        if self.lineage != own.lineage {
            differences.push(other_lineage);
        } else if own.timeline < self.timeline {
            differences
                .push("the Postgres server is on an earlier timeline, as a former primary is");
        }
        if !own
            .addresses
            .iter()
            .all(|address| self.addresses.contains(address))
        {
            differences.push(other_address);
        }
        differences
    }

    /// This record as `own` continues it, with the same revision. `is_starting` is false if the process has
    /// written its details before, so that processes which disagree do not keep rewriting the record.
    pub(super) fn continued_by(&self, own: &Installation, is_starting: bool) -> Installation {
        // Nothing that was recorded by a clone, or for another bucket, may admit anyone later.
        if self.ended_runs.contains(&own.run) || (is_starting && self.bucket != own.bucket) {
            return Installation {
                revision: self.revision,
                ..own.clone()
            };
        }
        let mut next = self.clone();
        let mut ended = Vec::new();
        if self.run != own.run {
            if own.lineage == self.lineage && own.timeline <= self.timeline {
                ended.push(self.run.clone());
            }
            (next.lineage, next.timeline, next.run) =
                (own.lineage.clone(), own.timeline, own.run.clone());
        }
        for (list, entries) in [
            (&mut next.addresses, &own.addresses),
            (&mut next.machines, &own.machines),
            (&mut next.ended_runs, &ended),
        ] {
            for entry in entries {
                if !list.contains(entry)
                    && (is_starting || !ended.is_empty() || list.len() < MAX_ENTRIES)
                {
                    list.push(entry.clone());
                    list.drain(..list.len().saturating_sub(MAX_ENTRIES));
                }
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A Postgres database: its lineage, address, timeline and start time.
    fn postgres(lineage: &str, address: &str, timeline: u64, started_at: &str) -> Installation {
        let site = Site {
            address: address.to_owned(),
            ..Site::default()
        };
        let lineage = lineage.to_owned();
        let started_at = started_at.to_owned();
        Installation::new(
            &site,
            &ServerIdentity {
                lineage,
                timeline,
                started_at,
            },
        )
    }

    #[test]
    fn restarts_and_failovers_are_admitted_and_copies_are_not() {
        let owner = postgres("a", "db", 2, "monday");
        // Whether a new process is admitted with a current database, and with one that is behind.
        for (name, own, expected) in [
            (
                "the same server",
                postgres("a", "pooler", 2, "monday"),
                [true, true],
            ),
            ("a restart", postgres("a", "db", 2, "friday"), [true, false]),
            ("a failover", postgres("a", "db", 3, "friday"), [true, true]),
            (
                "a former primary",
                postgres("a", "db", 1, "friday"),
                [false, false],
            ),
            (
                "a dump with the same settings",
                postgres("b", "db", 2, "friday"),
                [false, false],
            ),
            (
                "a base backup",
                postgres("a", "staging", 2, "friday"),
                [false, false],
            ),
            (
                "a promoted clone",
                postgres("a", "staging", 3, "friday"),
                [false, false],
            ),
        ] {
            assert_eq!(
                [false, true].map(|it| owner.admits(&own, None, it)),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn a_refusal_names_only_what_differs() {
        let owner = postgres("a", "db", 2, "monday");
        for (own, expected) in [
            (postgres("a", "pooler", 2, "friday"), "address"),
            (postgres("b", "db", 1, "friday"), "reloaded dump"),
            (postgres("a", "db", 1, "friday"), "former primary"),
        ] {
            let differences = owner.differences(&own, "Postgres");
            assert!(
                matches!(differences[..], [only] if only.contains(expected)),
                "{differences:?}"
            );
        }
    }

    #[test]
    fn a_running_owner_follows_a_rollback_or_a_complete_logical_copy() {
        let owner = postgres("a", "db", 2, "monday");
        let follows = |own, is_behind| owner.admits(&own, Some(&owner.run), is_behind);
        assert!(follows(postgres("a", "db", 2, "friday"), true));
        assert!(follows(postgres("b", "db", 1, "friday"), false));
        assert!(!follows(postgres("b", "db", 1, "friday"), true));
    }

    #[test]
    fn the_owners_machine_may_find_any_database_at_its_usual_address() {
        let on_machine = |inode: &str, address: &str, lineage: &str| {
            let folder = Some(FolderIdentity {
                inode: inode.to_owned(),
                mount: String::new(),
            });
            let site = Site {
                address: address.to_owned(),
                folder,
                ..Site::default()
            };
            Installation::new(
                &site,
                &ServerIdentity {
                    lineage: lineage.to_owned(),
                    ..Default::default()
                },
            )
        };
        let owner = on_machine("own", "db", "a");
        assert!(owner.admits(&on_machine("own", "db", "b"), None, true));
        assert!(!owner.admits(&on_machine("own", "staging", "b"), None, false));
        assert!(!owner.admits(&on_machine("copied", "db", "b"), None, false));
    }

    #[test]
    fn the_original_takes_the_bucket_back_from_a_clone_that_looked_like_a_restart() {
        let original = postgres("a", "db", 1, "monday");
        let clone = postgres("a", "db", 1, "friday");
        let taken = original
            .continued_by(&postgres("a", "db", 1, "thursday"), true)
            .continued_by(&clone, true);
        assert!(taken.admits(&original, None, true));
        let returned = taken.continued_by(&original, false);
        assert!(!returned.admits(&clone, Some(&clone.run), true));

        // A former primary that keeps running does not undo a failover.
        let promoted = original.continued_by(&postgres("a", "db", 2, "friday"), false);
        assert!(!promoted.admits(&original, Some(&original.run), true));
        // Neither does the source of a logical replica undo the move.
        let moved = original.continued_by(&postgres("b", "db", 1, "friday"), false);
        assert!(!moved.admits(&original, None, true));
    }
}
