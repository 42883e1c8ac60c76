//! Vectored writes at a file offset.

use std::fs::File;
use std::io::{self, IoSlice};

use bytes::Bytes;
use rustix::io::Errno;

const MAX_SMALL_OBJECT_BYTES: u64 = 16 << 10;

/// Writes the buffers consecutively, starting at `offset`, and returns the end offset.
///
/// # Errors
/// Any I/O error. Some data may already have been written.
pub(super) fn write_all_at(file: &File, buffers: &[&Bytes], mut offset: u64) -> io::Result<u64> {
    // The database may share the volume. Small objects, such as the record of a deletion, may use
    // all of it.
    let bytes: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
    if bytes > MAX_SMALL_OBJECT_BYTES && bytes > durable_fs::room_for_backups(file) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let buffers = buffers.iter().filter(|buffer| !buffer.is_empty());
    let mut buffers: Vec<IoSlice<'_>> = buffers.map(|buffer| IoSlice::new(buffer)).collect();
    let mut remaining = &mut buffers[..];
    while !remaining.is_empty() {
        // The system limits the number of buffers per call, so short writes are expected.
        match rustix::io::pwritev(file, remaining, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut remaining, written);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_buffers_than_iov_max_are_written_in_order() {
        let file = tempfile::tempfile().unwrap();
        let buffers = (0..3_000_usize).map(|n| Bytes::from(vec![n as u8; n % 5]));
        let buffers: Vec<Bytes> = buffers.collect();
        let end = write_all_at(&file, &buffers.iter().collect::<Vec<_>>(), 7).unwrap();
        let expected = [vec![0; 7], buffers.concat()].concat();
        assert_eq!(end, expected.len() as u64);
        let mut written = vec![0; expected.len()];
        std::os::unix::fs::FileExt::read_exact_at(&file, &mut written, 0).unwrap();
        assert!(written == expected);
        assert_eq!(write_all_at(&file, &[&Bytes::new()], 5).unwrap(), 5);
    }
}
