//! The host key: created once, stored in a file, never silently replaced (08 §2.3).
//!
//! A new key is a new host to every device, so a key that has gone missing
//! beside data is an error to be put right by hand, and so is a key that is not
//! the one the data was kept under.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hosting::document::BucketSecret;
use minca_record::did::Did;
use minca_record::signing::SigningKey;
use minca_record::{base64url, derive};
use rustix::fs::{Access, StatVfsMountFlags, statvfs};
use rustix::process::{getegid, geteuid, getgroups};

use crate::data_folder::{AccessError, check_access, check_writable};
use crate::private_file;

/// The name under which a store keeps the host's DID among its facts.
pub const HOST_DID_FACT: &str = "host-did";

/// Bytes of the seed.
const SEED_BYTES: usize = 32;

/// No file we write is longer; more is not read.
const MOST_FILE_BYTES: u64 = 256;

/// What is known of the data beside the key, before the key is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeptData {
    /// Whether the database or the bucket holds anything at all.
    pub is_any: bool,
    /// The DID the database was kept under ([`HOST_DID_FACT`]), if it has one.
    pub did: Option<String>,
}

/// Why there is no host key to serve with. None says anything of the key itself.
#[derive(Debug, thiserror::Error)]
pub enum HostKeyError {
    /// There is data and no key.
    #[error(
        "the host key file {} is missing, but the database or bucket has data that belongs to \
         it. Restore the file from your backup: devices would treat a new key as a different \
         host. To start a new host instead, use an empty database and bucket", path.display()
    )]
    MissingBesideData {
        /// Where the key should be.
        path: PathBuf,
    },
    /// There is no key, and none was to be made.
    #[error("the host key file {} does not exist: for a new host, run `holdfast key --create` once \
         and give every process that file; otherwise restore it from your backup", path.display())]
    Missing {
        /// Where the key should be.
        path: PathBuf,
    },
    /// The key is not the one the database was kept under.
    #[error(
        "the host key in {} is not the one that the database or bucket belongs to: check `host-key`, \
         `data` and the store and bucket settings", path.display()
    )]
    OtherHost {
        /// Where the key is.
        path: PathBuf,
    },
    /// Others could read or replace the key.
    #[error(
        "the host key file {} has mode {mode:04o}, which gives other users access: run `chmod 600` on \
         it, or mount it as a read-only secret", path.display()
    )]
    Permissions {
        /// Where the key is.
        path: PathBuf,
        /// The permission bits it has.
        mode: u32,
    },
    /// What has the key's name is no regular file.
    #[error("the host key {} is not a regular file", path.display())]
    NoFile {
        /// Where the key should be.
        path: PathBuf,
    },
    /// The file doesn't hold a seed.
    #[error(
        "the host key file {} is malformed: expected one line of 43 base64url characters (a \
         32-byte seed)", path.display()
    )]
    Contents {
        /// Where the key is.
        path: PathBuf,
    },
    /// This process may not read or create the file.
    #[error("host key: {0}")]
    Access(#[from] AccessError),
    /// The file can't be read or made.
    #[error("cannot access the host key file {}: {source}", path.display())]
    Io {
        /// Where the key is, or was to be.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}

/// Opens the host key, and makes it where there is neither a key nor data.
///
/// `fresh` is the seed of a key to be made: 32 random bytes. The answer says
/// whether it was used.
pub fn open_or_make(
    path: &Path,
    kept: &KeptData,
    fresh: &[u8; SEED_BYTES],
) -> Result<(SigningKey, Made), HostKeyError> {
    if let Some(key) = open(path, kept)? {
        return Ok((key, Made::Before));
    }
    write(path, fresh)?;
    // Some volumes ignore the requested mode. Fail now rather than at the next start.
    read(path)?;
    Ok((key_of(fresh), Made::Now))
}

/// Opens the host key without creating it. `None` means that a new host can create it.
pub(crate) fn open(path: &Path, kept: &KeptData) -> Result<Option<SigningKey>, HostKeyError> {
    match read(path)? {
        Some(seed) => {
            let key = key_of(&seed);
            check_did(path, &key, kept)?;
            Ok(Some(key))
        }
        None if kept.is_any || kept.did.is_some() => Err(HostKeyError::MissingBesideData {
            path: path.to_owned(),
        }),
        None => {
            check_writable(path.parent().unwrap_or(path))?;
            Ok(None)
        }
    }
}

/// A warning if users outside this process's groups can read the key file.
pub(crate) fn exposure_warning(path: &Path) -> Option<String> {
    let metadata = std::fs::metadata(path).ok()?;
    (foreign_access(&metadata) & 0o044 != 0).then(|| {
        format!(
            "other users can read the host key file {}: give it mode 0440 and a group of this \
             process (in Kubernetes, `defaultMode: 0440` and `fsGroup`)",
            path.display()
        )
    })
}

/// The mode bits that apply to neither the file's owner nor a group of this process.
fn foreign_access(metadata: &Metadata) -> u32 {
    let mut groups = getgroups().unwrap_or_default();
    groups.push(getegid());
    match groups.iter().any(|group| group.as_raw() == metadata.gid()) {
        true => metadata.mode() & 0o007,
        false => metadata.mode() & 0o077,
    }
}

/// The DID of an existing host key.
pub fn did_in(path: &Path) -> Result<Did, HostKeyError> {
    Ok(key_of(&read_existing(path)?).did())
}

/// The secret that encrypts the host's documents in the bucket (08 §14.2).
pub fn bucket_secret_in(path: &Path) -> Result<BucketSecret, HostKeyError> {
    Ok(BucketSecret::of_host(&read_existing(path)?))
}

/// A secret that all processes of the host share, independent for each `label`.
pub(crate) fn derive_secret(path: &Path, label: &str) -> Result<[u8; 32], HostKeyError> {
    Ok(derive::hkdf(&read_existing(path)?, label))
}

fn read_existing(path: &Path) -> Result<[u8; SEED_BYTES], HostKeyError> {
    read(path)?.ok_or_else(|| HostKeyError::Missing {
        path: path.to_owned(),
    })
}

/// When the key was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Made {
    /// Just now: this host is new.
    Now,
    /// When the host was first served.
    Before,
}

/// The host key of a seed (08 §2.3).
fn key_of(seed: &[u8; SEED_BYTES]) -> SigningKey {
    derive::identity_key(seed)
}

fn check_did(path: &Path, key: &SigningKey, kept: &KeptData) -> Result<(), HostKeyError> {
    match &kept.did {
        Some(did) if *did != key.did().to_string() => Err(HostKeyError::OtherHost {
            path: path.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// The seed in the file, `None` if there is no file.
fn read(path: &Path) -> Result<Option<[u8; SEED_BYTES]>, HostKeyError> {
    let failed = |source| HostKeyError::Io {
        path: path.to_owned(),
        source,
    };
    check_access(path, Access::READ_OK)?;
    // A link to the file is the operator's own choice: how secrets are mounted.
    let metadata = match std::fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_dangling(path) => {
            return Ok(None);
        }
        Err(error) => return Err(failed(error)),
    };
    if !metadata.is_file() {
        return Err(HostKeyError::NoFile {
            path: path.to_owned(),
        });
    }
    let mode = metadata.mode() & 0o7777;
    let is_read_only =
        statvfs(path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
    // Kubernetes mounts secrets as 0644 by default. Only the owner could change that.
    let forbidden = match metadata.uid() == geteuid().as_raw() {
        true => 0o066,
        false => 0o022,
    };
    if !is_read_only && foreign_access(&metadata) & forbidden != 0 {
        return Err(HostKeyError::Permissions {
            path: path.to_owned(),
            mode,
        });
    }
    let mut text = String::new();
    let file = File::open(path).map_err(failed)?;
    let read = file.take(MOST_FILE_BYTES).read_to_string(&mut text);
    match read {
        Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(failed(error)),
        _ => {}
    }
    let seed = base64url::decode_exact::<SEED_BYTES>(text.trim());
    let seed = seed.map_err(|_| HostKeyError::Contents {
        path: path.to_owned(),
    })?;
    Ok(Some(seed))
}

/// A link to nothing is a key that is not mounted, not one that is yet to be made.
fn is_dangling(path: &Path) -> bool {
    std::fs::symlink_metadata(path).is_ok()
}

fn write(path: &Path, seed: &[u8; SEED_BYTES]) -> Result<(), HostKeyError> {
    let line = format!("{}\n", base64url::encode(seed));
    private_file::write(path, line.as_bytes()).map_err(|source| HostKeyError::Io {
        path: path.to_owned(),
        source,
    })
}
