//! The store that all workers share: the space's rows, and the term that fences commits.

use std::sync::Arc;

use engine::{JobId, StoreFailure};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use rows::{Batch, IngestPolicy};

use crate::support::rows::Rows;

/// A commit on its way to the store. It arrives even if its worker crashes meanwhile.
#[derive(Debug)]
pub struct Commit {
    pub worker: usize,
    /// The number of the worker's engine.
    pub opening: u64,
    pub term: u64,
    pub job: JobId,
    pub batch: Arc<Batch>,
}

pub struct Store {
    rows: Rows,
    /// Every commit, in order.
    log: Vec<Arc<Batch>>,
    term: u64,
    /// The owner that the shard map names.
    pub owner: Option<usize>,
    /// Whether the payer is at its storage ceiling.
    pub is_full: bool,
}

impl Store {
    pub fn new(first_read_key: Option<Did>) -> Store {
        Store {
            rows: Rows {
                first_read_key,
                ..Rows::default()
            },
            log: Vec::new(),
            term: 0,
            owner: None,
            is_full: false,
        }
    }

    pub fn rows(&self) -> &Rows {
        &self.rows
    }

    pub fn contains(&self, id: &ContentId) -> bool {
        self.rows.versions.contains_key(id)
    }

    pub fn read_key(&self) -> Option<Did> {
        self.rows.read_key.or(self.rows.first_read_key)
    }

    pub fn stamp(&self) -> link::Stamp {
        engine::stamp(&self.rows.sums(), self.read_key(), IngestPolicy::default())
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// Fences the commits of all earlier owners.
    pub fn begin_term(&mut self) {
        self.term += 1;
    }

    pub fn commit(&mut self, commit: &Commit) -> Result<(), StoreFailure> {
        if commit.term != self.term {
            return Err(StoreFailure::NotOwner);
        }
        self.rows.commit(&commit.batch).expect("a consistent batch");
        self.log.push(Arc::clone(&commit.batch));
        Ok(())
    }

    /// Undoes the latest `count` commits.
    pub fn roll_back(&mut self, count: usize) {
        self.begin_term();
        self.log.truncate(self.log.len().saturating_sub(count));
        self.rows = Store::new(self.rows.first_read_key).rows;
        for batch in &self.log {
            self.rows.commit(batch).expect("a consistent batch");
        }
    }
}
