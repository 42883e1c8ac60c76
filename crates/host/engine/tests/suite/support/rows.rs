//! An in-memory fake of the store that checks every batch for consistency.

use std::collections::{BTreeMap, BTreeSet};

use engine::{Effect, Engine, EngineConfig, Event, Judge, SpaceOptions};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Text, Value};
use minca_record::requirement::is_access_collection;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::{Depth, Sums};
use rows::{
    Batch, IngestPolicy, OpenedSpace, RecordRow, RowQuery, RowSet, StoredVersion, VersionMeta,
    VersionRow, WaitingRow,
};

/// The contents of a space's tables.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    pub unbilled: rows::UnbilledBytes,
    pub versions: BTreeMap<ContentId, VersionRow>,
    pub records: BTreeMap<String, RecordRow>,
    pub waiting: BTreeMap<ContentId, (WaitingRow, Vec<u8>)>,
    /// Versions whose envelopes or bodies are damaged.
    pub damaged_contents: BTreeSet<ContentId>,
    /// Versions whose other columns are damaged.
    pub damaged_metadata: BTreeSet<ContentId>,
    /// The read key that a batch last set.
    pub read_key: Option<Did>,
    /// The constitution's read key.
    pub first_read_key: Option<Did>,
}

impl Rows {
    /// Writes a batch. An error fails the test, so nothing is rolled back.
    ///
    /// # Errors
    /// Describes the first inconsistency between the batch and the stored rows.
    pub fn commit(&mut self, batch: &Batch) -> Result<(), String> {
        self.unbilled = batch.unbilled.unwrap_or(self.unbilled);
        for (row, version) in &batch.waiting.put {
            let stored = self.waiting.remove(&row.id).map(|(_, version)| version);
            let version = version
                .clone()
                .or(stored)
                .ok_or("updates an absent waiting version")?;
            self.waiting.insert(row.id, (row.clone(), version));
        }
        for id in &batch.waiting.delete {
            self.waiting.remove(id);
        }

        for row in &batch.inserts {
            if self.versions.insert(row.id, row.clone()).is_some() {
                return Err("inserts a version that is already stored".to_owned());
            }
        }

        for (id, body) in &batch.add_bodies {
            let row = self
                .versions
                .get_mut(id)
                .ok_or("adds a body to an absent version")?;
            if row.is_whole() || batch.inserts.iter().any(|inserted| inserted.id == *id) {
                return Err("adds a body to a version that is not a stub".to_owned());
            }
            row.body = Some(body.clone());
        }

        for id in &batch.drop_bodies {
            let row = self
                .versions
                .get_mut(id)
                .ok_or("drops the body of an absent version")?;
            if row.body.take().is_none() {
                return Err("drops an absent body".to_owned());
            }
        }

        for row in &batch.records {
            if !self.versions.contains_key(&row.current) {
                return Err("names an absent current version".to_owned());
            }
            self.records.insert(row.key.clone(), row.clone());
        }

        self.read_key = batch.read_key.or(self.read_key);
        self.check(batch)
    }

    /// Checks that no version is stored before the access changes it saw, and no read key before
    /// the change that introduced it.
    fn check(&self, batch: &Batch) -> Result<(), String> {
        for row in &batch.inserts {
            let envelope =
                json::from_slice(&row.envelope, json::MAX_MESSAGE_DEPTH).expect("an envelope");
            let envelope = envelope.as_object().expect("an envelope");
            let seen = envelope.get("seen").and_then(Value::as_array);
            // The space's id stands for the constitution.
            let mut seen = seen
                .unwrap_or_default()
                .iter()
                .filter(|id| Some(*id) != envelope.get("space"));
            let is_stored = |id: &Value| {
                let id = id.as_str().and_then(|id| ContentId::parse(id).ok());
                id.is_some_and(|id| self.versions.contains_key(&id))
            };
            if !seen.all(is_stored) {
                return Err("inserts a version before a change it saw".to_owned());
            }
        }
        let Some(read_key) = batch.read_key.map(|key| key.to_string()) else {
            return Ok(());
        };
        let mut changes = self
            .versions
            .values()
            .filter(|row| row.collection == "sys.key");
        let introduces_key = |row: &VersionRow| {
            let body = row.body.as_deref().map(String::from_utf8_lossy);
            body.is_some_and(|body| body.contains(&read_key))
        };
        if self.first_read_key.map(|key| key.to_string()) != Some(read_key.clone())
            && !changes.any(introduces_key)
        {
            return Err("sets a read key without a stored key change".to_owned());
        }
        Ok(())
    }

    /// Executes a read effect and returns its result. Panics for any other effect.
    pub fn execute_read(&self, effect: Effect) -> Event {
        match effect {
            Effect::ReadRows { job, query } => Event::RowsRead {
                job,
                rows: Ok(self.read(&query)),
            },
            Effect::ReadRuns {
                job,
                collections,
                depth,
            } => {
                let runs = collections.iter().map(|name| self.runs(name, depth));
                Event::RunsRead {
                    job,
                    runs: Ok(runs.collect()),
                }
            }
            Effect::ReadItems { job, spans, depth } => {
                let items = spans.iter().flat_map(|(collection, spans)| {
                    spans.iter().map(|span| self.items(collection, depth, span))
                });
                Event::ItemsRead {
                    job,
                    items: Ok(items.collect()),
                }
            }
            Effect::ReadVersions {
                job,
                ids,
                max_bytes,
                ..
            } => Event::VersionsRead {
                job,
                versions: Ok(self.versions(&ids, max_bytes)),
            },
            other => panic!("not a read: {other:?}"),
        }
    }

    pub fn read(&self, query: &RowQuery) -> RowSet {
        let mut rows = RowSet::default();
        let mut put = |meta: VersionMeta| rows.versions.insert(meta.id, meta);
        for id in &query.versions {
            if self.damaged_metadata.contains(id) {
                rows.damaged.push(*id);
            } else if let Some(row) = self.versions.get(id) {
                put(row.meta());
            }
        }
        for key in &query.records {
            if let Some(record) = self.records.get(key) {
                put(self.versions[&record.current].meta());
                rows.records.insert(key.clone(), record.clone());
            }
        }
        for id in &query.waiting {
            if let Some((_, version)) = self.waiting.get(id) {
                rows.waiting.insert(*id, version.clone());
            }
        }
        for row in query.chains.iter().filter_map(|id| self.versions.get(id)) {
            rows.chains.insert(row.id, row.genesis.unwrap_or(row.id));
        }
        for id in &query.bodies {
            if let Some(body) = self.versions.get(id).and_then(|row| row.body.clone()) {
                rows.bodies.insert(*id, body);
            }
        }
        rows
    }

    pub fn items(&self, collection: &str, depth: Depth, span: &Span) -> Vec<Item> {
        let mut items: Vec<Item> = self
            .versions
            .values()
            .filter(|row| row.collection == collection)
            .filter(|row| row.sums().at(depth).count() == 1)
            .map(VersionRow::item)
            .filter(|item| span.contains(item))
            .collect();
        items.sort_unstable();
        items
    }

    /// Splits a collection into short runs, so that even small tests have several.
    pub fn runs(&self, collection: &str, depth: Depth) -> Vec<Run> {
        let items = self.items(collection, Depth::Full, &Span::ALL);
        let included = self.items(collection, depth, &Span::ALL);
        let runs = items.chunks(7).map(|items| Run {
            first: items[0],
            sum: items
                .iter()
                .filter(|item| included.binary_search(item).is_ok())
                .map(|item| &item.id)
                .collect(),
        });
        runs.collect()
    }

    pub fn versions(&self, ids: &[ContentId], max_bytes: usize) -> Vec<StoredVersion> {
        let mut bytes = 0;
        let mut versions: Vec<StoredVersion> = Vec::new();
        for row in ids.iter().filter_map(|id| self.versions.get(id)) {
            bytes += usize::try_from(row.stored_bytes()).expect("small");
            if !versions.is_empty() && bytes > max_bytes {
                break;
            }
            if self.damaged_contents.contains(&row.id) {
                versions.push(StoredVersion::damaged(row.id));
                continue;
            }
            let row = row.clone();
            versions.push(StoredVersion {
                id: row.id,
                collection: row.collection,
                key: row.key,
                envelope: row.envelope,
                proof: row.proof,
                body: row.body,
            });
        }
        versions
    }

    /// The space's storage usage, in bytes.
    pub fn bytes(&self) -> u64 {
        self.versions.values().map(VersionRow::stored_bytes).sum()
    }

    pub fn sums(&self) -> BTreeMap<String, Sums> {
        let mut sums: BTreeMap<String, Sums> = BTreeMap::new();
        for row in self.versions.values() {
            sums.entry(row.collection.clone())
                .or_default()
                .merge(&row.sums());
        }
        sums
    }

    /// Opens an engine on the stored rows, as after a restart.
    pub fn engine(&self, node: Did, space: &Constitution, config: EngineConfig) -> Engine {
        self.engine_with(
            IngestPolicy::default(),
            SpaceOptions::default(),
            node,
            space,
            config,
        )
    }

    /// Like `engine`, with the given ingest policy and options.
    pub fn engine_with(
        &self,
        policy: IngestPolicy,
        options: SpaceOptions,
        node: Did,
        space: &Constitution,
        config: EngineConfig,
    ) -> Engine {
        let is_access_change =
            |row: &&VersionRow| is_access_collection(&Text::from(row.collection.as_str()));
        let access: Vec<ContentId> = self
            .versions
            .values()
            .filter(is_access_change)
            .map(|row| row.id)
            .collect();
        let access = self.versions(&access, usize::MAX);
        let judge = Judge::open(space.clone(), &access).expect("stored changes parse");
        let stored = OpenedSpace {
            read_key: self.read_key.or(space.read_key().copied()),
            constitution: space.canonical(),
            needs_restore: false,
            is_hosted: true,
            has_pending_files: false,
            sums: self.sums().into_iter().collect(),
            access,
            waiting: self.waiting.values().map(|(row, _)| row.clone()).collect(),
            outsider_bytes: 0,
            policy,
        };
        Engine::new(node, stored, judge, options, config)
    }
}
