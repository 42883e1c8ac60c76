//! Two members edit shared documents at random, with editors that load a document, hold it, and
//! later save all of it. Syncs happen at any time, also in the middle of a save.
//!
//! Every line is unique, and no editor removes one. No save may remove a line from its device, and
//! each line must be in some file in the end.

#![allow(clippy::print_stdout, reason = "the steps are shown when a test fails")]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::fixture::Directory;

const DOCUMENTS: [&str; 2] = ["plan.odt", "notes.txt"];

/// How an editor shows that it has a document.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Hold {
    Writer,
    Lock,
    /// Only this editor closes the document while it saves.
    Marker,
}

#[derive(Clone, Copy, Debug)]
enum Save {
    InPlace,
    Rename,
    /// Removes the document before it writes the new one.
    Recreate,
    /// Renames the document, writes the new one, and removes the old one.
    Backup,
}

/// The numbered lines of all files in `directory`.
fn lines_in(directory: &Path) -> BTreeSet<String> {
    let files = fs::read_dir(directory).unwrap().flatten();
    let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
    let text: String = texts.collect::<Vec<_>>().join("\n");
    let lines = text.lines().filter(|line| line.starts_with("line"));
    lines.map(str::to_owned).collect()
}

struct Editor {
    path: PathBuf,
    hold: Hold,
    file: Option<File>,
    text: String,
    /// The save that has begun.
    save: Option<Save>,
}

impl Editor {
    fn load(path: PathBuf, hold: Hold) -> Option<Editor> {
        let mut editor = Editor {
            text: fs::read_to_string(&path).ok()?,
            path,
            hold,
            file: None,
            save: None,
        };
        if hold == Hold::Marker {
            fs::write(editor.beside(".~lock.", "#"), "editor").unwrap();
        }
        editor.open();
        Some(editor)
    }

    fn beside(&self, prefix: &str, suffix: &str) -> PathBuf {
        let name = self.path.file_name().unwrap().display();
        self.path.with_file_name(format!("{prefix}{name}{suffix}"))
    }

    fn open(&mut self) {
        self.file = None;
        let mut options = File::options();
        options.read(true).write(self.hold != Hold::Lock);
        let file = options.open(&self.path).unwrap();
        if self.hold == Hold::Lock {
            file.lock().unwrap();
        }
        self.file = Some(file);
    }

    /// Each editor has its own temporary name.
    fn temporary(&self) -> PathBuf {
        let device = self.path.parent().unwrap().file_name().unwrap();
        self.beside("saving-", &format!(".{}", device.display()))
    }

    fn begin_save(&mut self, line: &str, save: Save) {
        self.text += &format!("{line}\n");
        self.file.take_if(|_| self.hold == Hold::Marker);
        match save {
            Save::InPlace => {}
            Save::Rename => fs::write(self.temporary(), &self.text).unwrap(),
            Save::Recreate => fs::remove_file(&self.path).unwrap(),
            Save::Backup => fs::rename(&self.path, self.temporary()).unwrap(),
        }
        self.save = Some(save);
    }

    fn finish_save(&mut self) {
        let before = lines_in(self.path.parent().unwrap());
        match self.save.take() {
            None => return,
            Some(Save::Rename) => fs::rename(self.temporary(), &self.path).unwrap(),
            Some(Save::InPlace | Save::Recreate) => fs::write(&self.path, &self.text).unwrap(),
            Some(Save::Backup) => {
                fs::write(&self.path, &self.text).unwrap();
                fs::remove_file(self.temporary()).unwrap();
            }
        }
        let after = lines_in(self.path.parent().unwrap());
        assert_eq!(&before - &after, BTreeSet::new(), "overwritten");
        self.open();
    }

    fn close(mut self) {
        self.finish_save();
        fs::remove_file(self.beside(".~lock.", "#")).ok();
    }
}

fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let (ann, bob) = Directory::members(&[]);
    // The first is binary, so it is never merged.
    ann.write(DOCUMENTS[0], "\0\n");
    ann.write(DOCUMENTS[1], "notes\n");
    ann.sync();
    bob.sync();
    let devices = [ann, bob];
    let mut editors: [Option<Editor>; 2] = [None, None];
    let mut lines = BTreeSet::new();

    for step in 0..40 {
        let at = random.random_range(0..2);
        let line = format!("line {step}");
        match (editors[at].take(), random.random_range(0..8)) {
            (None, 0) => {
                println!("{at} swaps the documents");
                let [a, b] = DOCUMENTS;
                devices[at].shell(&format!(
                    "test -f {a} -a -f {b} && mv {a} swap && mv {b} {a} && mv swap {b}; true"
                ));
            }
            (None, _) => {
                let name = DOCUMENTS[usize::from(random.random_ratio(1, 4))];
                let holds = [Hold::Writer, Hold::Lock, Hold::Marker, Hold::Marker];
                let hold = *holds.choose(&mut random).unwrap();
                println!("{at} loads {name} as {hold:?}");
                editors[at] = Editor::load(devices[at].root.join(name), hold);
            }
            (Some(editor), 0 | 1) => {
                println!("{at} closes");
                editor.close();
            }
            (Some(mut editor), _) => {
                if editor.save.is_some() {
                    println!("{at} finishes its save");
                    editor.finish_save();
                } else {
                    let saves = [Save::InPlace, Save::Rename, Save::Recreate, Save::Backup];
                    let count = if editor.hold == Hold::Marker { 4 } else { 2 };
                    let save = *saves[..count].choose(&mut random).unwrap();
                    println!("{at} begins to save {line}: {save:?}");
                    editor.begin_save(&line, save);
                    lines.insert(line);
                }
                editors[at] = Some(editor);
            }
        }
        for device in [at, 1 - at].into_iter().filter(|_| random.random_bool(0.7)) {
            println!("{device} syncs");
            devices[device].output(&["sync"]);
        }
    }

    editors.into_iter().flatten().for_each(Editor::close);
    for at in [0, 1, 0, 1, 0] {
        devices[at].sync();
    }
    assert_eq!(devices[0].files(), devices[1].files());
    assert_eq!(lines_in(&devices[0].root), lines);
}

#[test]
#[ignore = "slow: ./test core"]
fn no_save_overwrites_a_line_that_its_editor_never_loaded() {
    for seed in testkit::sample_or_all(vec![1, 7], (0..12).collect()) {
        println!("seed {seed}");
        run(seed);
    }
}
