//! Applies a subscription's quota: decides which spaces are hosted, waiting or frozen (08 §17.1).

use minca_record::content_id::ContentId;

/// Maximum number of spaces hosted per subscription, excluding its carry space (08 §17.2).
pub const MAX_SPACES: usize = 1_000;

/// Spaces are frozen once usage reaches this multiple of the quota.
const FREEZE_MULTIPLIER: u64 = 2;

/// A subscription's storage usage relative to its quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaLevel {
    /// Below the quota.
    #[default]
    Under,
    /// At or over the quota. A space accepts no more files unless it has another reference with
    /// quota remaining.
    Full,
    /// At least twice the quota. The largest spaces are frozen.
    FarOver,
}

impl QuotaLevel {
    /// Classifies a usage of `bytes`. A `quota` of `None` means unlimited.
    pub fn classify(quota: Option<u64>, bytes: u64) -> QuotaLevel {
        match quota {
            Some(quota) if bytes >= quota.saturating_mul(FREEZE_MULTIPLIER) => QuotaLevel::FarOver,
            Some(quota) if bytes >= quota => QuotaLevel::Full,
            Some(_) | None => QuotaLevel::Under,
        }
    }
}

/// A space named by one of a subscription's passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedSpace {
    /// The space id.
    pub space: ContentId,
    /// The space's stored size.
    pub bytes: u64,
    /// Whether the space is already hosted for this subscription.
    pub is_hosted: bool,
    /// Whether the space has another reference that keeps it from being frozen. References from
    /// subscriptions [far over](QuotaLevel::FarOver) their quota do not count.
    pub is_freeze_exempt: bool,
}

/// A subscription's storage usage and the resulting state of each of its spaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaReport {
    /// The total size of the carry space and the hosted spaces, in bytes.
    pub bytes: u64,
    /// The quota in bytes. `None` means unlimited.
    pub quota: Option<u64>,
    /// Whether a newly requested space would have to wait.
    pub is_full: bool,
    /// The hosted spaces, in input order.
    pub hosted: Vec<ContentId>,
    /// The spaces that are not hosted yet, each with the limit that blocks it.
    pub waiting: Vec<(ContentId, BlockingLimit)>,
    /// The hosted spaces that accept only `sys.*` versions, largest first.
    pub frozen: Vec<ContentId>,
}

/// The limit that prevents a space from being hosted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BlockingLimit {
    /// The storage quota is used up.
    Bytes,
    /// The subscription already has [`MAX_SPACES`] spaces.
    Spaces,
}

impl QuotaReport {
    /// Usage relative to the quota.
    pub fn quota_level(&self) -> QuotaLevel {
        QuotaLevel::classify(self.quota, self.bytes)
    }

    /// Admits spaces until a limit is reached. `requested` must be in the order in which the passes
    /// were first seen. Spaces that are already hosted stay hosted.
    pub fn evaluate(
        quota: Option<u64>,
        carry_space_bytes: u64,
        requested: &[RequestedSpace],
    ) -> QuotaReport {
        let hosted = requested.iter().filter(|candidate| candidate.is_hosted);
        let mut count = hosted.clone().count();
        let mut bytes = hosted.fold(carry_space_bytes, |bytes, candidate| {
            bytes.saturating_add(candidate.bytes)
        });
        let blocking_limit = |count: usize, bytes: u64| {
            if QuotaLevel::classify(quota, bytes) > QuotaLevel::Under {
                return Some(BlockingLimit::Bytes);
            }
            (count >= MAX_SPACES).then_some(BlockingLimit::Spaces)
        };
        let mut report = QuotaReport {
            quota,
            ..QuotaReport::default()
        };
        let mut freezable = Vec::new();
        for candidate in requested {
            if !candidate.is_hosted {
                if let Some(limit) = blocking_limit(count, bytes) {
                    report.waiting.push((candidate.space, limit));
                    continue;
                }
                count += 1;
                bytes = bytes.saturating_add(candidate.bytes);
            }
            report.hosted.push(candidate.space);
            if !candidate.is_freeze_exempt {
                freezable.push((candidate.bytes, candidate.space));
            }
        }
        report.bytes = bytes;
        report.is_full = blocking_limit(count, bytes).is_some();
        report.frozen = select_frozen(quota, bytes, freezable);
        report
    }
}

/// Selects the largest spaces until the remainder is below twice the quota.
fn select_frozen(
    quota: Option<u64>,
    bytes: u64,
    mut spaces: Vec<(u64, ContentId)>,
) -> Vec<ContentId> {
    let mut remaining = bytes;
    // Ties are broken by id to keep the selection deterministic.
    spaces.sort_by(|a, b| b.cmp(a));
    let freeze_next = |(bytes, space): (u64, ContentId)| {
        if QuotaLevel::classify(quota, remaining) < QuotaLevel::FarOver {
            return None;
        }
        remaining = remaining.saturating_sub(bytes);
        Some(space)
    };
    spaces.into_iter().map_while(freeze_next).collect()
}
