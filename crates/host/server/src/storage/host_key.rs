//! The host key: created once, stored in a file, never silently replaced (08 §2.3).
//!
//! Devices treat a new key as a different host. A missing key for existing data, or a key that does
//! not match the data, is therefore an error that the operator must fix.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use billing::document::BucketSecret;
use minca_record::did::Did;
use minca_record::signing::SigningKey;
use minca_record::{base64url, derive};
use rustix::fs::{Access, StatVfsMountFlags, statvfs};
use rustix::process::{getegid, geteuid, getgroups};

use super::data_folder::{AccessError, check_access, check_writable};
use durable_fs::{hide_file_from_git, write_private};

/// The name of the host property that records the host's DID in the database.
pub const HOST_DID_PROPERTY: &str = "host-did";

const SEED_BYTES: usize = 32;

/// Read limit for the key file. A valid file is much shorter.
const MAX_FILE_BYTES: u64 = 256;

/// The existing data that the host key is checked against.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExistingData {
    /// Whether the database or the bucket contains any data.
    pub has_data: bool,
    /// The host DID recorded with the data ([`HOST_DID_PROPERTY`]), if any.
    pub did: Option<String>,
}

/// Why the host key cannot be used. Messages never contain key material.
#[derive(Debug, thiserror::Error)]
pub enum HostKeyError {
    /// The key file is missing although the host has data.
    #[error(
        "the host key file {} is missing, but the database or bucket has data that belongs to \
         it. Restore the file from your backup: devices would treat a new key as a different \
         host. To start a new host instead, use an empty database and bucket", path.display()
    )]
    MissingWithData {
        /// The key file.
        path: PathBuf,
    },
    /// The key file is missing and the operation does not create it.
    #[error("the host key file {} does not exist: for a new host, run `holdfast key --create` once \
         and give every process that file; otherwise restore it from your backup", path.display())]
    Missing {
        /// The key file.
        path: PathBuf,
    },
    /// The data belongs to a different key.
    #[error(
        "the host key in {} is not the one that the database or bucket belongs to: check `host-key`, \
         `data` and the store and bucket settings", path.display()
    )]
    OtherHost {
        /// The key file.
        path: PathBuf,
    },
    /// The folder of the host that is being taken over lacks its key.
    #[error(
        "{} does not exist: copy the old host's whole data folder, because devices would treat a \
         new key as a different host", path.display()
    )]
    MissingOldKey {
        /// The old host's key file.
        path: PathBuf,
    },
    /// This installation already has another key than the host that it should take over.
    #[error(
        "this installation already has another host key ({}) than {}: migrate into a new data \
         folder and database, as described in docs/operations/migration.md",
        path.display(), adopted.display()
    )]
    Conflict {
        /// The old host's key file.
        adopted: PathBuf,
        /// The key file.
        path: PathBuf,
    },
    /// The database or the bucket belongs to another key than that of the host to take over.
    #[error(
        "Holdfast has already used the {storage} with another host key than {}: migrate into a new \
         database, and into the old host's bucket or an empty bucket or prefix, as described in \
         docs/operations/migration.md", adopted.display()
    )]
    UsedStorage {
        /// The old host's key file.
        adopted: PathBuf,
        /// `database` or `bucket`.
        storage: &'static str,
    },
    /// Other users could read or replace the key.
    #[error(
        "the host key file {} has mode {mode:04o}, which gives other users access: run `chmod 600` on \
         it, or mount it as a read-only secret", path.display()
    )]
    Permissions {
        /// The key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The path is not a regular file.
    #[error("the host key {} is not a regular file", path.display())]
    NotAFile {
        /// The key file.
        path: PathBuf,
    },
    /// The file does not contain a valid seed.
    #[error(
        "the host key file {} is malformed: expected one line of 43 base64url characters (a \
         32-byte seed)", path.display()
    )]
    Malformed {
        /// The key file.
        path: PathBuf,
    },
    /// This process may not read or create the file.
    #[error("host key: {0}")]
    Access(#[from] AccessError),
    /// The file cannot be read or created.
    #[error("cannot access the host key file {}: {source}", path.display())]
    Io {
        /// The key file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// Opens the host key, or creates it from the random `new_seed` if there is neither a key nor data.
/// Also returns which of the two happened.
pub fn open_or_create(
    path: &Path,
    existing: &ExistingData,
    new_seed: &[u8; SEED_BYTES],
) -> Result<(SigningKey, KeyOrigin), HostKeyError> {
    if let Some(key) = open(path, existing)? {
        return Ok((key, KeyOrigin::Existing));
    }
    write(path, new_seed)?;
    hide_file_from_git(path);
    // Some volumes ignore the requested mode. Fail now rather than at the next start.
    read(path)?;
    Ok((derive::identity_key(new_seed), KeyOrigin::Created))
}

/// Opens the host key without creating it. `None` if there is neither a key nor data, so a key may
/// be created.
pub fn open(path: &Path, existing: &ExistingData) -> Result<Option<SigningKey>, HostKeyError> {
    match read(path)? {
        Some(seed) => {
            let key = derive::identity_key(&seed);
            check_did(path, &key, existing)?;
            Ok(Some(key))
        }
        None if existing.has_data || existing.did.is_some() => Err(HostKeyError::MissingWithData {
            path: path.to_owned(),
        }),
        None => {
            check_writable(path.parent().unwrap_or(path))?;
            Ok(None)
        }
    }
}

/// Copies the key file `source` to `path`, unless that is the same key. Replaces no key. `storage`
/// names where `existing` is recorded.
pub(crate) fn adopt(
    source: &Path,
    path: &Path,
    existing: &ExistingData,
    storage: &'static str,
) -> Result<(), HostKeyError> {
    let seed = read(source)?.ok_or_else(|| HostKeyError::MissingOldKey {
        path: source.to_owned(),
    })?;
    let adopted = source.to_owned();
    let is_used = check_did(source, &derive::identity_key(&seed), existing).is_err();

    match read(path)? {
        Some(own) if own != seed => Err(HostKeyError::Conflict {
            adopted,
            path: path.to_owned(),
        }),
        _ if is_used => Err(HostKeyError::UsedStorage { adopted, storage }),
        Some(_) => Ok(()),
        None => {
            write(path, &seed)?;
            hide_file_from_git(path);
            Ok(())
        }
    }
}

/// A warning if users outside this process's groups can read the key file.
pub fn exposure_warning(path: &Path) -> Option<String> {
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
    if groups.iter().any(|group| group.as_raw() == metadata.gid()) {
        metadata.mode() & 0o007
    } else {
        metadata.mode() & 0o077
    }
}

/// Reads the DID of an existing host key.
pub fn read_did(path: &Path) -> Result<Did, HostKeyError> {
    Ok(derive::identity_key(&read_existing(path)?).did())
}

/// The secret that encrypts the host's documents in the bucket (08 §14.2).
pub fn read_bucket_secret(path: &Path) -> Result<BucketSecret, HostKeyError> {
    Ok(BucketSecret::from_host_seed(&read_existing(path)?))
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

/// Whether the host key was created or already existed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOrigin {
    /// The key was just created, so this host is new.
    Created,
    /// The key was loaded from its file.
    Existing,
}

fn check_did(path: &Path, key: &SigningKey, existing: &ExistingData) -> Result<(), HostKeyError> {
    match &existing.did {
        Some(did) if *did != key.did().to_string() => Err(HostKeyError::OtherHost {
            path: path.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Reads the seed. `None` if the file does not exist.
fn read(path: &Path) -> Result<Option<[u8; SEED_BYTES]>, HostKeyError> {
    let io_error = |source| HostKeyError::Io {
        path: path.to_owned(),
        source,
    };

    check_access(path, Access::READ_OK)?;
    // Follows symlinks, because secrets are commonly mounted through them.
    let metadata = match std::fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_dangling(path) => {
            return Ok(None);
        }
        Err(error) => return Err(io_error(error)),
    };
    if !metadata.is_file() {
        return Err(HostKeyError::NotAFile {
            path: path.to_owned(),
        });
    }

    let mode = metadata.mode() & 0o7777;
    let is_read_only =
        statvfs(path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
    // Kubernetes mounts secrets as 0644 by default. Only the file's owner can change the mode, so a
    // file owned by another user may be world-readable.
    let forbidden = if metadata.uid() == geteuid().as_raw() {
        0o066
    } else {
        0o022
    };
    if !is_read_only && foreign_access(&metadata) & forbidden != 0 {
        return Err(HostKeyError::Permissions {
            path: path.to_owned(),
            mode,
        });
    }

    let mut text = String::new();
    let file = File::open(path).map_err(io_error)?;
    let read = file.take(MAX_FILE_BYTES).read_to_string(&mut text);
    match read {
        Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(io_error(error)),
        _ => {}
    }

    let seed = base64url::decode_exact::<SEED_BYTES>(text.trim());
    let seed = seed.map_err(|_| HostKeyError::Malformed {
        path: path.to_owned(),
    })?;
    Ok(Some(seed))
}

/// A dangling symlink means that the key is not mounted, so a new one must not be created.
fn is_dangling(path: &Path) -> bool {
    std::fs::symlink_metadata(path).is_ok()
}

fn write(path: &Path, seed: &[u8; SEED_BYTES]) -> Result<(), HostKeyError> {
    let line = format!("{}\n", base64url::encode(seed));
    write_private(path, line.as_bytes()).map_err(|source| HostKeyError::Io {
        path: path.to_owned(),
        source,
    })
}
