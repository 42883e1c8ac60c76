//! The writer name that a host puts on its temporary files in a folder bucket (05 §14.3).
//!
//! Hosts that share a database also share the bucket, and must not mistake each other's temporary
//! files for their own. Each data folder therefore has a random name that is generated once.

use std::io::{self, ErrorKind};
use std::path::Path;

use minca_record::hex;

use durable_fs::write_private;

/// The file in the data folder that stores the name.
pub(crate) const BUCKET_WRITER_FILE: &str = "bucket-writer";

/// Reads the data folder's writer name, or creates one from the random bytes `new_id`.
pub(crate) fn open_or_create(data: &Path, new_id: &[u8; 8]) -> io::Result<String> {
    let file = data.join(BUCKET_WRITER_FILE);
    match std::fs::read_to_string(&file) {
        Ok(name) => Ok(name.trim_end().to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let name = format!("host-{}", hex::encode(new_id));
            write_private(&file, format!("{name}\n").as_bytes())?;
            Ok(name)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writer_name_is_stable_and_differs_between_data_folders() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let name = open_or_create(one.path(), &[1; 8]).unwrap();
        assert_eq!(name, "host-0101010101010101");
        assert_eq!(open_or_create(one.path(), &[2; 8]).unwrap(), name);
        assert_ne!(open_or_create(other.path(), &[2; 8]).unwrap(), name);
    }
}
