//! Devices that edit separate lines of one file, while saves, recordings, exchanges, merges and
//! checkouts interleave.

use std::collections::HashMap;

use hub_core::{BlobId, Draft, History, Kind, NodeId, ROOT, ReplicaId, Tree};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::file::{Content, ContentStore, content_conflicts, merge_file};

/// All contents. A read fails with the probability `loss`, as if the content had not arrived.
struct Contents {
    texts: HashMap<BlobId, String>,
    loss: f64,
    random: StdRng,
}

impl Contents {
    fn add(&mut self, text: String) -> BlobId {
        let blob = BlobId::of(text.as_bytes());
        self.texts.insert(blob, text);
        blob
    }
}

impl ContentStore for Contents {
    fn is_too_large(&self, _: &BlobId) -> bool {
        false
    }

    fn has_content(&mut self, _: &BlobId) -> bool {
        true
    }

    fn read_content(&mut self, blob: &BlobId) -> Option<Vec<u8>> {
        (!self.random.random_bool(self.loss)).then(|| self.texts[blob].clone().into_bytes())
    }
}

struct Device {
    number: u8,
    history: History,
    /// The version that was last checked out or recorded. The file is outdated if that checkout
    /// skipped it.
    base: Tree,
    /// The content that the file had when it was last written or recorded.
    indexed: BlobId,
    /// The text on disk.
    text: String,
    /// The lines that only this device edits.
    own_lines: String,
    saves: usize,
}

/// Returns the part of the file that belongs to the device `number`.
fn section(number: u8, own_lines: &str) -> String {
    format!("start {number}\n{own_lines}end {number}\n")
}

impl Device {
    fn head(&self) -> Tree {
        self.history.tree(&self.history.frontier()).unwrap()
    }

    /// Adds a word or a line, or deletes the last one, which returns to an earlier text.
    fn save(&mut self, random: &mut StdRng) {
        let old = section(self.number, &self.own_lines);
        self.saves += 1;
        self.own_lines.pop();
        match self.own_lines.rfind([' ', '\n']) {
            Some(end) if random.random_bool(0.4) => self.own_lines.truncate(end),
            _ => {
                let separator = if random.random_bool(0.3) { '\n' } else { ' ' };
                self.own_lines += &format!("{separator}{}.{}", self.number, self.saves);
            }
        }
        self.own_lines.push('\n');
        self.text = self
            .text
            .replace(&old, &section(self.number, &self.own_lines));
    }

    fn write(&mut self, base: &Tree, file: NodeId, blob: BlobId, replaces: Vec<BlobId>) -> Tree {
        // Each batch has its own replica id.
        let mut replica = [self.number; 16];
        replica[8..].copy_from_slice(&(self.history.ops().len() as u64).to_be_bytes());
        let floor = self.history.max_counter();
        let mut draft = Draft::new(base, ReplicaId::from_bytes(replica), floor);
        draft.derive_content(file, blob, replaces).unwrap();
        let op = draft.finish().remove(0);
        let version = op.id.into();
        self.history.insert(op).unwrap();
        self.history.tree(&version).unwrap()
    }

    fn record(&mut self, file: NodeId, contents: &mut Contents) {
        let blob = contents.add(self.text.clone());
        if blob != self.indexed {
            let base = self.base.clone();
            let is_outdated = base.node(file).unwrap().blob != self.indexed;
            let replaces = is_outdated.then_some(self.indexed).into_iter().collect();
            self.base = self.write(&base, file, blob, replaces);
            self.indexed = blob;
        }
    }

    fn merge(&mut self, file: NodeId, contents: &mut Contents) {
        let head = self.head();
        let conflicts: Vec<_> = content_conflicts(&head).collect();
        if conflicts.is_empty() {
            return;
        }
        let merge = merge_file(contents, &head, &conflicts);
        assert!(merge.overlapping.is_empty(), "the merge needs a sibling");
        if merge.replaces.len() > 1 {
            let blob = match merge.content {
                Content::Recorded(blob) => blob,
                Content::New(bytes) => contents.add(String::from_utf8(bytes).unwrap()),
            };
            self.write(&head, file, blob, merge.replaces);
        }
    }

    fn checkout(&mut self, file: NodeId, contents: &Contents, is_writable: bool) {
        self.base = self.head();
        let is_recorded = BlobId::of(self.text.as_bytes()) == self.indexed;
        if is_writable && is_recorded && !self.base.awaits_merge(file, self.indexed) {
            self.indexed = self.base.node(file).unwrap().blob;
            self.text = contents.texts[&self.indexed].clone();
        }
        let own = section(self.number, &self.own_lines);
        assert!(self.text.contains(&own), "no {own:?} in {:?}", self.text);
    }
}

/// Gives the device `to` the first `limit` of the ops that only the device `from` has.
fn send(devices: &mut [Device], from: usize, to: usize, limit: usize) {
    if let Ok([from, to]) = devices.get_disjoint_mut([from, to]) {
        let ops = from.history.ops().iter();
        let new: Vec<_> = ops.filter(|op| !to.history.contains(op.id)).collect();
        for op in new.into_iter().take(limit) {
            to.history.insert(op.clone()).unwrap();
        }
    }
}

fn simulate(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let count = random.random_range(2..=4);
    let mut contents = Contents {
        texts: HashMap::new(),
        loss: [0.0, 0.1][random.random_range(0..2)],
        random: StdRng::seed_from_u64(!seed),
    };
    let first_line = |number: u8| format!("line{number}\n");
    let text: String = (0..count)
        .map(|number| section(number, &first_line(number)))
        .collect();
    let blob = contents.add(text.clone());
    let mut history = History::new();
    let empty = history.tree(&history.frontier()).unwrap();
    let mut draft = Draft::new(&empty, ReplicaId::from_bytes([9; 16]), 0);
    let file = draft.create(ROOT, "note", Kind::File).unwrap();
    draft.set_content(file, blob).unwrap();
    for op in draft.finish() {
        history.insert(op).unwrap();
    }
    let new_device = |number: u8| Device {
        number,
        history: history.clone(),
        base: history.tree(&history.frontier()).unwrap(),
        indexed: blob,
        text: text.clone(),
        own_lines: first_line(number),
        saves: 0,
    };
    let mut devices: Vec<_> = (0..count).map(new_device).collect();

    for _ in 0..random.random_range(20..250) {
        let at = random.random_range(0..devices.len());
        let device = &mut devices[at];
        match random.random_range(0..12) {
            0 => device.save(&mut random),
            1 => device.record(file, &mut contents),
            2 | 3 => {
                device.save(&mut random);
                device.record(file, &mut contents);
            }
            4 | 5 => device.merge(file, &mut contents),
            6 => device.checkout(file, &contents, random.random_bool(0.5)),
            7 => {
                device.merge(file, &mut contents);
                device.checkout(file, &contents, true);
            }
            _ => {
                let from = random.random_range(0..devices.len());
                send(&mut devices, from, at, random.random_range(1..12));
            }
        }
    }

    contents.loss = 0.0;
    for device in &mut devices {
        device.record(file, &mut contents);
    }
    for _ in 0..2 {
        for from in 0..devices.len() {
            (0..devices.len()).for_each(|to| send(&mut devices, from, to, usize::MAX));
        }
        for device in &mut devices {
            device.merge(file, &mut contents);
            device.checkout(file, &contents, true);
        }
    }
    let expected: String = devices
        .iter()
        .map(|device| section(device.number, &device.own_lines))
        .collect();
    for device in &devices {
        assert_eq!(device.text, expected);
        assert_eq!(device.history.frontier(), devices[0].history.frontier());
        assert_eq!(content_conflicts(&device.head()).count(), 0);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn edits_of_separate_lines_merge_in_any_interleaving() {
    let is_exhaustive = std::env::var_os("HOLDFAST_EXHAUSTIVE_TESTS").is_some();
    // The first two seeds are rare cases: a checkout lacks an edit and its undoing, and equal
    // losers stand for each other.
    for seed in [576, 1961]
        .into_iter()
        .chain(0..if is_exhaustive { 2_000 } else { 60 })
    {
        let result = std::panic::catch_unwind(|| simulate(seed));
        assert!(result.is_ok(), "seed {seed}");
    }
}
