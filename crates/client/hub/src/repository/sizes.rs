//! Decides when the folder's sizes are measured for `hub status`, which takes a pass over all files.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::location::{Location, Login};
use super::lock::Lock;
use super::open::Repository;
use super::summary::Summary;
use crate::fs::{read_cache, update_cache};
use crate::space::Sizes;

/// The cache file that says whether the summary has the sizes of an earlier version.
const FILE: &str = "sizes-outdated";
const FORMAT: &str = "hub/sizes-outdated/1";

/// `hub watch` measures a folder of at least `MIN_PACED_FILES` files only this often.
const INTERVAL: Duration = Duration::from_secs(60);
const MIN_PACED_FILES: usize = 1000;

/// When this process may measure the sizes.
pub(super) struct SizesSchedule {
    is_paced: bool,
    is_outdated: bool,
    not_before: Instant,
}

impl SizesSchedule {
    pub(super) fn load(location: &Location) -> SizesSchedule {
        SizesSchedule {
            is_paced: false,
            is_outdated: read_cache(&location.state_path(FILE), FORMAT),
            not_before: Instant::now(),
        }
    }
}

impl Repository {
    /// Lets the sizes in the summary of a large folder lag by up to a minute.
    pub(crate) fn pace_sizes(&mut self) {
        self.sizes.is_paced = true;
    }

    /// Returns when [`save_caches`](Self::save_caches) updates the sizes, if they are outdated.
    pub(crate) fn sizes_due_at(&self) -> Option<Instant> {
        self.sizes.is_outdated.then_some(self.sizes.not_before)
    }

    /// Updates the sizes if they are outdated, unless another command is about to.
    pub(crate) async fn update_outdated_sizes(login: &Login) -> Result<()> {
        let location = login.location();
        if SizesSchedule::load(location).is_outdated && !Lock::is_held(location) {
            Repository::open(login).await?.save_caches()?;
        }
        Ok(())
    }

    /// Returns the sizes for the summary that follows `last`.
    pub(super) fn next_sizes(&mut self, last: &Summary) -> Result<Sizes> {
        let head = self.store.head().clone();
        if last.head == head && !last.is_outdated() && !self.sizes.is_outdated {
            return Ok(last.sizes);
        }

        let now = Instant::now();
        let is_postponed = now < self.sizes.not_before;
        if is_postponed != self.sizes.is_outdated {
            self.sizes.is_outdated = is_postponed;
            // A full disk must not stop the caller, which warns of it when it saves the summary.
            update_cache(&self.location().state_path(FILE), FORMAT, &is_postponed).ok();
        }
        if is_postponed {
            return Ok(last.sizes);
        }

        if self.sizes.is_paced && self.index.files().count() >= MIN_PACED_FILES {
            self.sizes.not_before = now + INTERVAL;
        }
        let tree = self.tree(&head)?;
        Ok(self.store.sizes(&self.replica, &tree))
    }
}
