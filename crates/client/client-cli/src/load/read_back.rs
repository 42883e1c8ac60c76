//! The read phase: fetches every acknowledged version and checks its hashes.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, stream};
use minca_client::advanced::connection::push_only::want;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::version::{Version, check_body, check_id};
use minca_sync::message::MAX_IDS;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::dialer::{CONCURRENCY, Dialer, redial_delay};

/// Approximate size of one response.
const PAGE_BYTES: usize = 1 << 20;

/// Exceeds the longest delay that a host's per-minute rate limits can cause.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// The versions that the host acknowledged to one device.
#[derive(Debug)]
pub struct Receipt {
    dialer: Dialer,
    ids: Vec<ContentId>,
    page_size: usize,
}

/// The result of the read phase.
#[derive(Debug, Default, Serialize)]
pub struct ReadBack {
    /// Versions returned intact.
    pub found: usize,
    /// Versions that the host did not return, or returned damaged: lost writes.
    pub missing: usize,
    /// Versions not checked, because of `error`.
    pub unreadable: usize,
    /// The failure that ended the phase early.
    pub error: Option<String>,
}

impl ReadBack {
    /// Whether every acknowledged version was found.
    pub fn is_complete(&self) -> bool {
        self.missing == 0 && self.unreadable == 0
    }
}

/// Reads all versions back. Gives up once one device has spent `retry_for` waiting to redial.
pub async fn read_back(receipts: &mut [Receipt], retry_for: Duration) -> ReadBack {
    let mut result = ReadBack {
        unreadable: receipts.iter().map(|receipt| receipt.ids.len()).sum(),
        ..ReadBack::default()
    };
    let reads = receipts
        .iter_mut()
        .filter(|receipt| !receipt.ids.is_empty())
        .map(|receipt| receipt.read(retry_for));
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENCY);
    while result.error.is_none()
        && let Some(read) = reads.next().await
    {
        result.found += read.found;
        result.missing += read.missing;
        result.unreadable -= read.found + read.missing;
        result.error = read.error;
    }
    result
}

impl Receipt {
    pub(super) fn new(dialer: Dialer, ids: Vec<ContentId>, version_bytes: usize) -> Receipt {
        let page_size = (PAGE_BYTES / version_bytes).clamp(1, MAX_IDS);
        Receipt {
            dialer,
            ids,
            page_size,
        }
    }

    /// The ids of the acknowledged versions.
    pub fn ids(&self) -> &[ContentId] {
        &self.ids
    }

    async fn read(&mut self, retry_for: Duration) -> ReadBack {
        let mut result = ReadBack::default();
        let mut failures = 0;
        let mut failing_since = None;
        while let Err(error) = self.read_remaining(&mut result).await {
            // A held handshake takes far longer than the delay between two attempts.
            if failing_since
                .get_or_insert_with(tokio::time::Instant::now)
                .elapsed()
                >= retry_for
            {
                result.error = Some(error.to_string());
                break;
            }
            sleep(redial_delay(failures)).await;
            failures += 1;
        }
        result
    }

    async fn read_remaining(&mut self, result: &mut ReadBack) -> Result<()> {
        let (mut pusher, mut responses) = self.dialer.dial().await?;
        for page in self.ids[result.found + result.missing..].chunks(self.page_size) {
            pusher.send(want(&self.dialer.session(), page)).await?;
            let response = timeout(RESPONSE_TIMEOUT, responses.next_versions()).await;
            let versions = response.context("the host did not answer a request for versions")??;
            let intact: HashSet<ContentId> = versions.into_iter().filter_map(intact_id).collect();
            let found = page.iter().filter(|id| intact.contains(id)).count();
            result.found += found;
            result.missing += page.len() - found;
        }
        Ok(())
    }
}

/// The id of a version that has a body and matches its hashes.
fn intact_id(value: Value) -> Option<ContentId> {
    let version = Version::from_json(value).ok()?;
    let is_intact =
        version.body().is_some() && check_id(&version).is_ok() && check_body(&version).is_ok();
    is_intact.then(|| version.id())
}
