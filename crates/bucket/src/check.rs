//! Trying a bucket out at length: whether it does what a host relies on. For whoever is
//! about to trust a vendor.

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use minca_record::hex;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt};

use crate::bucket::Bucket;
use crate::error::BucketError;
use crate::keys;
use crate::multipart::{PART_BYTES, put_parts};
use crate::probe::ProbeError;

/// What a host relies on, in the order it is tried in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// What each start of a host tries.
    Probe,
    /// What was written is read at once.
    ReadAfterWrite,
    /// What is written again has the new bytes.
    Overwrite,
    /// What isn't there is told from what fails, when it is read and when it is deleted.
    Missing,
    /// A key with percent signs comes back as it was written (08 §14.1).
    PercentSigns,
    /// A listing has everything under its prefix and nothing else, over two pages where a
    /// page has 1,000.
    Listing,
    /// Many objects are deleted together, and no listing has them after.
    BulkDelete,
    /// A large object is put in parts and read in ranges.
    LargeObject,
    /// Nothing is left of all this.
    NothingLeft,
}

impl Check {
    /// All of them.
    pub const ALL: [Check; 9] = [
        Self::Probe,
        Self::ReadAfterWrite,
        Self::Overwrite,
        Self::Missing,
        Self::PercentSigns,
        Self::Listing,
        Self::BulkDelete,
        Self::LargeObject,
        Self::NothingLeft,
    ];

    /// A word for programs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::ReadAfterWrite => "read-after-write",
            Self::Overwrite => "overwrite",
            Self::Missing => "missing",
            Self::PercentSigns => "percent-signs",
            Self::Listing => "listing",
            Self::BulkDelete => "bulk-delete",
            Self::LargeObject => "large-object",
            Self::NothingLeft => "nothing-left",
        }
    }
}

impl std::fmt::Display for Check {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Probe => "start-up probe: put, get, ranged get, list, multipart upload, delete",
            Self::ReadAfterWrite => "a new object is readable immediately",
            Self::Overwrite => "an overwritten object returns the new content",
            Self::Missing => "reading a missing object returns not found, and deleting it succeeds",
            Self::PercentSigns => "percent signs in keys are preserved",
            Self::Listing => "a listing of 1,001 objects is complete and limited to its prefix",
            Self::BulkDelete => "bulk delete removes objects from the listing",
            Self::LargeObject => "multipart upload and ranged reads of a 20 MiB object",
            Self::NothingLeft => "all test objects are removed",
        })
    }
}

/// Why a bucket isn't one to rely on.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The bucket refused or failed, in the vendor's words.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// What each start tries failed.
    #[error(transparent)]
    Probe(#[from] ProbeError),
    /// The bucket answered, and something else than it should.
    #[error("expected {expected}, got {got}")]
    Unexpected {
        /// What a host relies on.
        expected: &'static str,
        /// What came.
        got: String,
    },
    /// The system gave no random bytes.
    #[error("the system's random number generator failed: {0}")]
    Randomness(#[from] getrandom::Error),
}

fn expect(is_so: bool, expected: &'static str, got: impl ToString) -> Result<(), CheckError> {
    if is_so {
        return Ok(());
    }
    let got = got.to_string();
    Err(CheckError::Unexpected { expected, got })
}

/// One more than S3 and Google list on a page; Azure lists 5,000.
const MANY: usize = 1_001;
const AT_ONCE: usize = 16;
const LARGE_PARTS: usize = 4;
const LARGE_BYTES: usize = LARGE_PARTS * PART_BYTES;
/// No small object here is larger.
const SMALL_BYTES: u64 = 1_024;
/// As the document of an account is named (08 §14.1).
const PERCENT_SIGNS: &str = "did%3Akey%3AzDnaerDaTF5BXEavCrfRZEk316dpbLsfPDZ3WJ5hRTPFU2169.json";

impl Bucket {
    /// Tries out all a host relies on, one after the other whatever became of those
    /// before, with some 25 MB and 1,100 objects of its own, which it removes. `told` is
    /// given each outcome as it comes.
    pub async fn check(&self, mut told: impl FnMut(Check, &Result<(), CheckError>)) {
        let mut nonce = [0; 8];
        let drawn = getrandom::fill(&mut nonce);
        let trial = Trial {
            bucket: self,
            at: keys::probe(&nonce),
        };
        for check in Check::ALL {
            let outcome = match drawn {
                Ok(()) => trial.run(check).await,
                Err(error) => Err(error.into()),
            };
            told(check, &outcome);
        }
    }
}

/// One run, with a part of the bucket to itself.
struct Trial<'a> {
    bucket: &'a Bucket,
    at: String,
}

impl Trial<'_> {
    async fn run(&self, check: Check) -> Result<(), CheckError> {
        match check {
            Check::Probe => Ok(self.bucket.probe().await?),
            Check::ReadAfterWrite => self.read_after_write().await,
            Check::Overwrite => self.overwrite().await,
            Check::Missing => self.missing().await,
            Check::PercentSigns => self.percent_signs().await,
            Check::Listing => self.listing().await,
            Check::BulkDelete => self.bulk_delete().await,
            Check::LargeObject => self.large_object().await,
            Check::NothingLeft => self.nothing_left().await,
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.at)
    }

    /// What a failed call says, without what may name something.
    async fn call<T>(
        &self,
        path: &Path,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, CheckError> {
        let done = call.await;
        Ok(done.map_err(|error| BucketError::of(error, path))?)
    }

    async fn expect_small(&self, key: &str, expected: &[u8]) -> Result<(), CheckError> {
        let bytes = self.bucket.get(key, SMALL_BYTES).await?;
        let is_so = bytes.as_deref() == Some(expected);
        expect(
            is_so,
            "the most recently written content",
            "different content",
        )
    }

    async fn listed(&self, key: &str) -> Result<Vec<Path>, CheckError> {
        let objects = self.bucket.list(key).map_ok(|object| object.location);
        Ok(objects.try_collect().await?)
    }

    async fn read_after_write(&self) -> Result<(), CheckError> {
        for number in 0..10 {
            let key = self.key(&format!("fresh/{number}"));
            let content = hex::encode(&[number; 16]);
            self.bucket.put(&key, content.clone()).await?;
            self.expect_small(&key, content.as_bytes()).await?;
        }
        Ok(())
    }

    async fn overwrite(&self) -> Result<(), CheckError> {
        let key = self.key("replaced");
        for content in ["the first, which is longer", "the second", "the third"] {
            self.bucket.put(&key, content).await?;
            self.expect_small(&key, content.as_bytes()).await?;
        }
        Ok(())
    }

    async fn missing(&self) -> Result<(), CheckError> {
        let key = self.key("missing");
        match self.bucket.get(&key, SMALL_BYTES).await {
            Err(BucketError::NotFound) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return expect(false, "not found", "an object"),
        }
        Ok(self.bucket.delete(&key).await?)
    }

    async fn percent_signs(&self) -> Result<(), CheckError> {
        let folder = self.key("percent");
        let key = format!("{folder}/{PERCENT_SIGNS}");
        self.bucket.put(&key, PERCENT_SIGNS).await?;
        self.expect_small(&key, PERCENT_SIGNS.as_bytes()).await?;
        let listed = self.listed(&folder).await?;
        let names: Vec<&str> = listed.iter().filter_map(Path::filename).collect();
        let is_so = names == [PERCENT_SIGNS];
        expect(is_so, "the key exactly as written", names.join(", "))?;
        Ok(self.bucket.delete(&key).await?)
    }

    fn many(&self) -> impl Iterator<Item = String> {
        (0..MANY).map(|number| self.key(&format!("many/{number:04}")))
    }

    async fn listing(&self) -> Result<(), CheckError> {
        // Begins as the others' prefix does, and isn't below it.
        self.bucket.put(&self.key("many-more"), "beside").await?;
        let puts = self
            .many()
            .map(|key| async move { self.bucket.put(&key, "one of many").await });
        let puts = stream::iter(puts).buffer_unordered(AT_ONCE);
        puts.try_collect::<()>().await?;

        let mut listed = self.listed(&self.key("many")).await?;
        listed.sort();
        let is_so = listed == self.many_paths();
        expect(is_so, "the 1,001 objects written", listed.len())
    }

    fn many_paths(&self) -> Vec<Path> {
        self.many().map(|key| self.bucket.path(&key)).collect()
    }

    async fn bulk_delete(&self) -> Result<(), CheckError> {
        let paths: Vec<_> = self.many_paths().into_iter().map(Ok).collect();
        let deleted = self
            .bucket
            .store()
            .delete_stream(stream::iter(paths).boxed());
        let all = deleted.try_for_each(async |_| Ok(()));
        self.call(&self.bucket.path(&self.at), all).await?;
        let left = self.listed(&self.key("many")).await?.len();
        expect(left == 0, "an empty listing", left)
    }

    async fn large_object(&self) -> Result<(), CheckError> {
        let key = self.key("large");
        let path = self.bucket.path(&key);
        let store = self.bucket.store();
        let content: Bytes = (0..LARGE_BYTES).map(byte_at).collect();
        let parts = (0..LARGE_PARTS).map(|part| {
            let start = part * PART_BYTES;
            content.slice(start..start + PART_BYTES)
        });
        self.call(&path, put_parts(store, &path, parts)).await?;

        let whole = self.bucket.get(&key, LARGE_BYTES as u64).await?;
        expect(
            whole.is_some_and(|read| read == content),
            "the uploaded content",
            "different content",
        )?;
        // Within a part, across the border of two, and to the end.
        for range in [
            10..1_000,
            PART_BYTES - 500..PART_BYTES + 500,
            LARGE_BYTES - 100..LARGE_BYTES,
        ] {
            let asked = range.start as u64..range.end as u64;
            let read = self.call(&path, store.get_range(&path, asked)).await?;
            let is_so = content.get(range) == Some(&*read);
            expect(is_so, "the requested range", "different content")?;
        }
        let last = GetOptions::new().with_range(Some(GetRange::Offset(LARGE_BYTES as u64 - 10)));
        let read = async { store.get_opts(&path, last).await?.bytes().await };
        let length = self.call(&path, read).await?.len();
        expect(length == 10, "the last 10 bytes", length)?;
        Ok(self.bucket.delete(&key).await?)
    }

    async fn nothing_left(&self) -> Result<(), CheckError> {
        for path in self.listed(&self.at).await? {
            self.call(&path, self.bucket.store().delete(&path)).await?;
        }
        let left = self.listed(&self.at).await?.len();
        expect(left == 0, "an empty listing", left)
    }
}

/// Bytes that differ from part to part and from range to range.
fn byte_at(position: usize) -> u8 {
    (position.wrapping_mul(0x9E37_79B1) >> 16) as u8
}
