//! Copies the reference host's database into the bucket, as the objects that this host would have
//! written if it had always had a bucket. The conversion then treats every bucket alike.
//!
//! The reference host writes its database first, so its documents replace those in the bucket.
//! Every write can be repeated, and one segment or a few parts of files are in memory at a time.

use std::collections::{BTreeSet, HashSet};

use billing::document::{BucketSecret, SUBSCRIPTIONS_PREFIX, decode};
use billing::migration::ReferenceFund;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::json;
use minca_record::segment::SegmentWriter;
use store::{SegmentKey, Store};

use super::comparison::Comparison;
use super::database::{ReferenceDatabase, ReferenceError};
use super::{
    CONCURRENT_REQUESTS, CONVERTING, COPYING, FIRST_REVISION, Migration, ReferenceBilling,
    parse_fund, parse_payment,
};
use crate::error::BucketError;
use crate::host_bucket::HostBucket;
use crate::keys::{self, DOCUMENT_SUFFIX, FileLocation, WriterId};
use crate::records::escape;
use crate::restore::{Result, listed_spaces};

/// The store writer of the copies. It is fixed, so that a repeated copy finds its own objects.
const WRITER: WriterId = *b"reference-import";

/// A segment is closed once it has this many bytes.
const SEGMENT_BYTES: usize = 1 << 20;

const CONCURRENT_FILES: usize = 8;

/// What was copied from the reference host's database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyReport {
    /// What else the bucket lacks, if Holdfast had used it before, so that only files were added.
    pub comparison: Option<Comparison>,
    /// Versions copied.
    pub versions: u64,
    /// Versions that are not JSON. The reference host could not serve them either.
    pub damaged_versions: u64,
    /// Files that the bucket lacked, and now has.
    pub files: u64,
    /// Spaces that no subscription or pass names. The reference host never deletes a space from its
    /// database, and a copy would bring back what a subscriber has removed.
    pub skipped_spaces: u64,
}

/// A kind of document that the reference host keeps both in its database and in its bucket.
#[derive(Clone, Copy)]
pub(super) enum Document {
    Subscription,
    Fund,
    SpentPayment,
    Reminder,
}

impl Document {
    const ALL: [Document; 4] = [
        Document::Subscription,
        Document::Fund,
        Document::SpentPayment,
        Document::Reminder,
    ];

    /// The store in the database, the prefix of the keys there, and the folder in the bucket.
    fn location(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Document::Subscription => ("host", "subscription:", SUBSCRIPTIONS_PREFIX),
            Document::Fund => ("host-funds", "fund:", keys::FUNDS),
            Document::SpentPayment => ("host-wallet", "spent:", keys::SPENT_PAYMENTS),
            Document::Reminder => ("host-reminders", "remind:", keys::REFERENCE_REMINDERS),
        }
    }

    /// Returns the id and the content of each document.
    pub(super) fn read(
        self,
        database: &ReferenceDatabase,
    ) -> BoxStream<'_, Result<(String, Vec<u8>)>> {
        let (store, prefix, _) = self.location();
        let entries = database.entries(store.to_owned(), prefix, "");
        entries.err_into().boxed()
    }

    pub(super) fn name(self, id: &str) -> String {
        match self {
            Document::SpentPayment => id.to_owned(),
            _ => format!("{}{DOCUMENT_SUFFIX}", escape(id)),
        }
    }

    pub(super) fn key(self, id: &str) -> String {
        let (_, _, folder) = self.location();
        format!("{folder}/{}", self.name(id))
    }

    pub(super) fn invalid(self, id: &str) -> ReferenceError {
        let (_, prefix, _) = self.location();
        ReferenceError::InvalidEntry(format!("{prefix}{id}"))
    }
}

/// One copy of a database into a bucket.
pub(in crate::restore) struct DatabaseCopy<'a> {
    pub(in crate::restore) database: &'a ReferenceDatabase,
    pub(in crate::restore) store: &'a Store,
    pub(in crate::restore) bucket: &'a HostBucket,
    pub(in crate::restore) secret: &'a BucketSecret,
    /// The current time, in Unix seconds.
    pub(in crate::restore) now: u64,
}

impl DatabaseCopy<'_> {
    /// Copies everything into a bucket that is empty or not converted yet. A converted one has moved
    /// on from the database, and only gets the files that it lacks.
    pub(in crate::restore) async fn run(&self) -> Result<CopyReport> {
        let bucket = self.bucket;
        if !bucket.needs_migration().await? && !bucket.is_empty().await? {
            return self.add_files().await;
        }

        let carry_spaces = self.check_documents().await?;
        bucket.put(keys::MIGRATION, COPYING).await?;
        for kind in Document::ALL {
            let put = |(id, content): (String, Vec<u8>)| async move {
                Ok(bucket.put(&kind.key(&id), content).await?)
            };
            let documents = kind.read(self.database);
            documents
                .try_for_each_concurrent(CONCURRENT_REQUESTS, put)
                .await?;
        }

        // The passes in the carry spaces name the other spaces. Those that the bucket has are
        // completed too.
        let mut report = CopyReport {
            skipped_spaces: self.database.count_spaces().await?,
            ..CopyReport::default()
        };
        for space in &carry_spaces {
            self.copy_space(space, &mut report).await?;
        }
        let Migration {
            mut named, writers, ..
        } = Migration::read(bucket, self.secret).await?;
        named.extend(writers.into_keys());
        for space in named.difference(&carry_spaces) {
            self.copy_space(space, &mut report).await?;
        }

        bucket.put(keys::MIGRATION, CONVERTING).await?;
        Ok(report)
    }

    /// Checks that the documents are valid, and that the bucket has no later balance. Returns the
    /// carry spaces.
    async fn check_documents(&self) -> Result<BTreeSet<ContentId>> {
        let mut spaces = BTreeSet::new();
        let mut is_empty = true;
        let kind = Document::Subscription;
        let mut subscriptions = kind.read(self.database);
        while let Some((id, content)) = subscriptions.try_next().await? {
            let subscription = decode(&kind.key(&id), &content, self.secret);
            let carry = subscription.map_err(|_| kind.invalid(&id))?.carry;
            spaces.extend(carry.map(|carry| carry.space));
            is_empty = false;
        }

        let in_bucket = ReferenceBilling::read(self.bucket).await?.funds;
        let kind = Document::Fund;
        let mut funds = kind.read(self.database);
        while let Some((id, content)) = funds.try_next().await? {
            let (id, fund) =
                parse_fund(&kind.name(&id), &content).ok_or_else(|| kind.invalid(&id))?;
            if in_bucket.get(&id).map(ReferenceFund::written_at) > Some(fund.written_at()) {
                return Err(ReferenceError::Outdated.into());
            }
            is_empty = false;
        }

        let kind = Document::SpentPayment;
        let mut payments = kind.read(self.database);
        while let Some((id, content)) = payments.try_next().await? {
            parse_payment(&id, &content).ok_or_else(|| kind.invalid(&id))?;
        }

        if is_empty {
            return Err(ReferenceError::NoHostData.into());
        }
        Ok(spaces)
    }

    async fn copy_space(&self, space: &ContentId, report: &mut CopyReport) -> Result<()> {
        let bucket = self.bucket;
        let mut outdated = bucket.list_segments(space).await?;
        outdated.retain(|segment| segment.writer == WRITER);

        let mut versions = self.database.versions(space);
        let mut segment = SegmentWriter::new();
        let mut counter = 0;
        let mut is_last = false;
        while !is_last {
            match versions.try_next().await? {
                // One such version would make its whole segment unreadable. A segment adds two
                // levels.
                Some(version) if json::from_slice(&version, json::MAX_PARSE_DEPTH - 2).is_err() => {
                    report.damaged_versions += 1;
                }
                Some(version) => segment.push(&version),
                None => is_last = true,
            }
            if segment.len() >= SEGMENT_BYTES || (is_last && !segment.is_empty()) {
                report.versions += segment.count() as u64;
                counter += 1;
                let bytes = std::mem::take(&mut segment).finish();
                let name = bucket.put_segment(space, &WRITER, counter, bytes).await?;
                outdated.retain(|segment| segment.name != name);
            }
        }
        drop(versions);

        // The reference host may have run again since an interrupted copy, and a store writer must
        // not have two segments with the same counter.
        let outdated: Vec<SegmentKey> = outdated.iter().map(SegmentKey::from).collect();
        bucket.delete_segments(space, &outdated).await?;
        report.skipped_spaces = report.skipped_spaces.saturating_sub(counter.min(1));
        report.files += self.copy_files(space).await?;
        Ok(())
    }

    /// Copies the files that the spaces of a converted bucket lack, and counts what else it lacks.
    async fn add_files(&self) -> Result<CopyReport> {
        let mut report = CopyReport {
            comparison: Some(Box::pin(self.compare()).await?),
            ..CopyReport::default()
        };
        // A space whose subscription the bucket lacked is hosted again when a device asks for it.
        let spaces: BTreeSet<ContentId> = listed_spaces(self.bucket).try_collect().await?;
        for space in spaces {
            if self.database.files(&space).try_next().await?.is_some() {
                let revision = match self.bucket.get_metadata(&space).await {
                    Err(BucketError::NotFound) => FIRST_REVISION,
                    metadata => metadata?.revision,
                };
                self.bucket
                    .put_writer_marker(&space, &WRITER, self.now, Some(revision))
                    .await?;
                report.files += self.copy_files(&space).await?;
            }
        }
        Ok(report)
    }

    /// Copies the complete files of `space` that the bucket lacks, and returns their number.
    async fn copy_files(&self, space: &ContentId) -> Result<u64> {
        let present: HashSet<FileId> = self
            .bucket
            .list_files(space)
            .await?
            .iter()
            .filter(|file| file.has_list && file.size > 0)
            .map(|file| file.location.file)
            .collect();

        self.database
            .files(space)
            .err_into()
            .try_filter(|(file, _)| future::ready(!present.contains(file)))
            .map_ok(|(file, digests)| self.copy_file(space, file, digests))
            .try_buffer_unordered(CONCURRENT_FILES)
            .try_fold(0, |count, is_copied| {
                future::ok(count + u64::from(is_copied))
            })
            .await
    }

    /// Returns `false`, and stores nothing, if a chunk is missing or damaged.
    async fn copy_file(&self, space: &ContentId, file: FileId, digests: Vec<u8>) -> Result<bool> {
        let Some(list) = self.database.chunk_list(space, &file, &digests).await? else {
            return Ok(false);
        };
        let location = FileLocation {
            space: *space,
            writer: WRITER,
            file,
        };
        let chunks = stream::iter(0..list.chunk_count())
            .then(|index| self.database.chunk(space, &file, index))
            .err_into();
        self.bucket
            .put_checked_file(&location, &list, chunks.boxed())
            .await
    }
}
