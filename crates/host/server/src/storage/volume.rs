//! How full the volume of a folder is.

use std::io;
use std::path::Path;

use super::data_folder::nearest_existing;

/// Less free space than this is always too little, and more than [`PLENTY`] never is.
const MINIMUM: u64 = 128 << 20;
const PLENTY: u64 = 50 << 30;

/// The space on a volume, in bytes, without the part that is reserved for root.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// What this user can still write.
    pub free: u64,
    used: u64,
}

impl Volume {
    /// Measures the volume of `folder`, which need not exist. `None` if it reports no size.
    ///
    /// # Errors
    /// The file system failed.
    pub fn of(folder: &Path) -> io::Result<Option<Volume>> {
        let volume = rustix::fs::statvfs(nearest_existing(folder))?;
        let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
        Ok((volume.f_blocks > 0).then(|| Volume {
            free: bytes(volume.f_bavail),
            used: bytes(volume.f_blocks.saturating_sub(volume.f_bfree)),
        }))
    }

    /// The used share, as `df` computes it.
    pub fn percent_used(self) -> u128 {
        let total = u128::from(self.used) + u128::from(self.free);
        (100 * u128::from(self.used)).div_ceil(total.max(1))
    }

    /// Whether an operator should add space now.
    pub fn is_nearly_full(self) -> bool {
        self.free < MINIMUM || (self.percent_used() >= 90 && self.free < PLENTY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_before_writes_stop() {
        let warns = |used_mib: u64, free_mib: u64| {
            let used = used_mib << 20;
            let free = free_mib << 20;
            Volume { free, used }.is_nearly_full()
        };
        assert!(!warns(17_000, 3_000));
        assert!(warns(18_100, 1_900));
        assert!(warns(10, 100));
        assert!(!warns(9_500_000, 500_000));
    }
}
