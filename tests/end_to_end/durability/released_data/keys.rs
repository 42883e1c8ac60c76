//! Records at derived keys and at line keys, whose forms depend on the sync version, and a segment
//! that an earlier build could not read.

use std::time::Instant;

use minca_client::{SpaceHandle, Write, to_body};
use minca_record::protocol::Protocol;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Site, word_after};
use crate::support::output_text;

pub(super) const RECOVERY_CODE: &str = "uma-recovery-code";
/// Only the fixture `0.5.0.5` has this mirror.
pub(super) const MIRROR_WITH_UNREAD_SEGMENT: &str = "vic-mirror";
/// This file exists if the spaces have records in [`TWINS`].
const HAS_TWINS: &str = "uma-twins";
const SUBSCRIPTION: &str = "uma-subscription";
const STORED_EXPORT: &str = "uma-export.tar";
const LATER_EXPORT: &str = "uma-later-export.tar";

/// Each of these collections has one record.
const NAMED: &str = "app.setting";
const SHARED: &str = "app.budget";
const OWNED: &str = "app.vote";
/// The collections with a line key, each with the name in that key.
const LINES: [(&str, &str); 2] = [
    ("app.ledger", "line:mfrggzdfmztwq2lknnwg23tpoa"),
    ("app.line", "line"),
];

/// The collection with a record at the key of each sync version.
const TWINS: &str = "app.twin";

/// The records' count in an archive. Their earlier versions are stubs.
const STORED_COUNT: u32 = 4;
/// Their count after [`Site::check_keys`].
const LATER_COUNT: u32 = STORED_COUNT + 2;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Counter {
    title: String,
    count: u32,
}

impl Counter {
    fn new(count: u32) -> Counter {
        Counter {
            title: "Food".into(),
            count,
        }
    }
}

impl Site {
    /// A private and a public space. The host checks `onePer` only in the latter.
    pub(super) fn populate_keys(&self) {
        let uma = |line: &str| self.run("uma", &format!("holdfast member {line}"));
        self.write(RECOVERY_CODE, &word_after(&uma("init"), "Recovery code:"));
        uma("found private");
        uma("found public --public");
        self.in_each_space("uma", |space| {
            for (name, part) in [(SHARED, "title"), (OWNED, "@author")] {
                let rules = json!({"onePer": [part]});
                let definition = json!({"name": name, "version": 1, "schema": {}, "rules": rules});
                let definition = to_body(&definition).unwrap().into_object().unwrap();
                space.define_collection(definition).unwrap();
            }
        });

        let earlier = self.run("host", "holdfast admin subscriptions");
        uma(&format!("host use {}", self.url()));
        let listed = self.run("host", "holdfast admin subscriptions");
        let mut words = listed.split_whitespace();
        let subscription = words.find(|word| word.starts_with("did:") && !earlier.contains(word));
        self.write(SUBSCRIPTION, subscription.expect(&listed));

        self.populate_twins();
        for count in 1..=STORED_COUNT {
            self.set_counts("uma", count);
        }
        self.export_keys(STORED_EXPORT);
    }

    /// The old device and a new one each read the records, and edit them.
    pub(super) fn check_keys(&self) {
        self.recover("uma-laptop", RECOVERY_CODE);
        for (device, count) in [("uma", STORED_COUNT), ("uma-laptop", STORED_COUNT + 1)] {
            self.expect_counts(device, count);
            self.set_counts(device, count + 1);
        }
        self.run("host", "holdfast verify --repair");
        self.expect_counts("uma", LATER_COUNT);
        if self.root.join(HAS_TWINS).exists() {
            self.check_twins();
        }
        self.export_keys(LATER_EXPORT);
    }

    /// Imports the archive's export, and the one that [`Site::check_keys`] wrote.
    pub(super) fn check_exported_keys(&self) {
        for (export, count) in [(STORED_EXPORT, STORED_COUNT), (LATER_EXPORT, LATER_COUNT)] {
            let site = self.import(export);
            let host = site.serve(&[]);
            site.write(RECOVERY_CODE, &self.read(RECOVERY_CODE));
            site.recover("laptop", RECOVERY_CODE);
            site.expect_counts("laptop", count);
            site.set_counts("laptop", count + 1);
            assert!(host.stop());
            site.run("host", "holdfast verify");
        }
    }

    fn export_keys(&self, export: &str) {
        let subscription = self.read(SUBSCRIPTION);
        let line = format!("holdfast admin export {subscription} --to {export}");
        // An export fails until a restore has finished.
        let started = Instant::now();
        loop {
            let output = self.command("host", &line).output().unwrap();
            if output.status.success() {
                return;
            }
            assert!(
                output_text(&output).contains("a restore is running"),
                "{output:?}"
            );
            assert!(started.elapsed() < testkit::poll::TIMEOUT, "{output:?}");
        }
    }

    fn in_each_space(&self, device: &str, action: impl Fn(&SpaceHandle)) {
        let client = self.client(device);
        let spaces = client.spaces().unwrap();
        assert_eq!(spaces.len(), 2);
        for space in spaces {
            action(&client.space(space.id()).unwrap());
        }
    }

    /// Writes each record as an app would find it, and syncs.
    fn set_counts(&self, device: &str, count: u32) {
        self.in_each_space(device, |space| {
            let counter = Counter::new(count);
            let named = space.collection(NAMED);
            named
                .put(&named.own_key("theme").unwrap(), &counter)
                .unwrap();
            let shared = space.collection(SHARED);
            shared
                .put(&shared.shared_key("Food").unwrap(), &counter)
                .unwrap();
            space.collection(OWNED).create(&counter).unwrap();

            for (collection, name) in LINES {
                let lines = space.collection::<Counter>(collection);
                let existing = lines.query().fetch().unwrap().items.pop();
                let key = existing.map(|item| item.key).unwrap_or_else(|| {
                    let owned = lines.own_key(name).unwrap();
                    format!("{}.{name}", owned.split_once('.').unwrap().0)
                });
                lines.put(&key, &counter).unwrap();
            }
        });
        self.run(device, "holdfast member sync");
    }

    /// Syncs, and expects the device and the host to have the same versions.
    fn expect_counts(&self, device: &str, count: u32) {
        self.run(device, "holdfast member sync");
        self.run(device, "holdfast member verify --all");
        self.in_each_space(device, |space| {
            let lines = LINES.map(|(collection, _)| collection);
            for name in [NAMED, SHARED, OWNED].into_iter().chain(lines) {
                let collection = space.collection::<Counter>(name);
                let items = collection.query().fetch().unwrap().items;
                let counters: Vec<_> = items.iter().map(|item| &item.value).collect();
                assert_eq!(counters, [&Counter::new(count)], "{name}");
                let record = space.record(&items[0].key).unwrap().unwrap();
                assert_eq!(record.seq, u64::from(count - 1), "{name}");
                assert!(collection.lost_edits().unwrap().is_empty(), "{name}");
            }
        });
    }

    /// The record at the latest sync version's key wins, although its twin has more versions. The
    /// build of the fixture `0.5.0.6` showed that twin instead.
    fn populate_twins(&self) {
        let account = self.client("uma").account().did().to_string();
        self.in_each_space("uma", |space| {
            let twins = space.collection(TWINS);
            let latest = twins.own_key("theme").unwrap();
            twins.put(&latest, &Counter::new(0)).unwrap();
            let name = latest.split_once('.').unwrap().1;
            let earlier = Protocol::ALL[0].owned_key(&account, TWINS, name);
            for count in [1, 2] {
                let body = to_body(&Counter::new(count)).unwrap();
                let write = Write::new(TWINS, Some(earlier.clone()), Some(body));
                space.write(write).unwrap();
            }
        });
        self.write(HAS_TWINS, "");
    }

    fn check_twins(&self) {
        let account = self.client("uma").account().did().to_string();
        for (device, lost_edits) in [("uma", 1), ("uma-laptop", 0)] {
            self.in_each_space(device, |space| {
                let twins = space.collection::<Counter>(TWINS);
                let [winner] = twins.query().fetch().unwrap().items.try_into().unwrap();
                assert_eq!(winner.value, Counter::new(0));
                let lost = twins.lost_edits().unwrap();
                assert_eq!(lost.len(), lost_edits);
                for edit in lost {
                    assert_eq!(edit.item().unwrap().unwrap().value, Counter::new(2));
                }

                let name = winner.key.split_once('.').unwrap().1;
                let earlier = Protocol::ALL[0].owned_key(&account, TWINS, name);
                assert_eq!(space.record(&earlier).unwrap().unwrap().seq, 1);
            });
        }
    }

    /// The archive's build recorded another writer's segment of the next sync version as read and
    /// empty.
    pub(super) fn check_unread_segment(&self) {
        self.run("vic", "holdfast member sync");
        let records = self.run("vic", "holdfast member list");
        assert!(
            records.contains("first") && records.contains("unread"),
            "{records}"
        );
    }
}
