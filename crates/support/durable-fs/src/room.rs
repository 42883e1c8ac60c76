//! The free space of a volume, less a reserve that keeps it usable.

use std::os::fd::AsFd;

/// The reserve is a sixteenth of the volume, up to this size.
const MAX_RESERVE_BYTES: u64 = 128 << 20;

/// The bytes that new data may take on the volume of `file`. The rest is reserved for the small
/// writes that reading, deleting and restarting need. `u64::MAX` if the file system reports no
/// size.
pub fn room_for_data(file: impl AsFd) -> u64 {
    room(file, reserve)
}

/// Like [`room_for_data`], with half of the reserve. Data that was accepted must still be backed
/// up, and erasing a record from the backup rewrites its neighbours.
pub fn room_for_backups(file: impl AsFd) -> u64 {
    room(file, |size| reserve(size) / 2)
}

/// Like [`room_for_data`], with a reserve of `percent` percent of the volume.
pub fn room_beyond_percent(file: impl AsFd, percent: u8) -> u64 {
    room(file, |size| {
        size.div_ceil(100).saturating_mul(percent.into())
    })
}

fn reserve(volume_size: u64) -> u64 {
    (volume_size / 16).min(MAX_RESERVE_BYTES)
}

fn room(file: impl AsFd, kept: impl FnOnce(u64) -> u64) -> u64 {
    match rustix::fs::fstatvfs(file) {
        Ok(volume) if volume.f_blocks > 0 => {
            let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
            bytes(volume.f_bavail).saturating_sub(kept(bytes(volume.f_blocks)))
        }
        _ => u64::MAX,
    }
}
