//! Checking the store's versions anew, on threads that may compute.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use engine::rows::{Found, HeldVersion, StoredVersion};
use engine::{Judge, Vetted, Vetter};
use minca_record::content_id::ContentId;
use minca_record::json;
use minca_record::version::{join, supersedes};

use super::copies::Copied;
use super::difference::What;

/// What versions of one space are checked by.
pub(super) struct Checker {
    pub(super) space: ContentId,
    /// `None` where a part of the history is damaged, and can say nothing.
    judge: Option<Mutex<Judge>>,
    /// One for each thread that checks, made as they are needed.
    vetters: Mutex<Vec<Vetter>>,
}

/// Versions of one collection, with what the store notes of them.
pub(super) struct Page {
    pub(super) versions: Vec<StoredVersion>,
    /// In seconds, as the items have it.
    pub(super) timestamps: HashMap<ContentId, u64>,
    /// The versions' rows, those of their records' first versions, and the records' heads.
    pub(super) found: Found,
}

/// A version of the store that was checked.
pub(super) struct Came {
    pub(super) id: ContentId,
    pub(super) copied: Copied,
    /// As the space's bytes count it.
    pub(super) bytes: u64,
    pub(super) wrong: Option<What>,
}

impl Checker {
    pub(super) fn new(space: ContentId, judge: Option<Judge>) -> Checker {
        Checker {
            space,
            judge: judge.map(Mutex::new),
            vetters: Mutex::default(),
        }
    }

    /// Lends one of the vetters.
    pub(super) fn with_vetter<T>(&self, work: impl FnOnce(&mut Vetter) -> T) -> T {
        let lent = lock(&self.vetters).pop();
        let mut vetter = lent.unwrap_or_default();
        let done = work(&mut vetter);
        lock(&self.vetters).push(vetter);
        done
    }

    /// Checks a page. Takes about as long as its signatures.
    pub(super) fn check(&self, page: &Page) -> Vec<Came> {
        let check = |vetter: &mut Vetter| {
            let versions = page.versions.iter();
            let checked = versions.map(|stored| check_one(vetter, self.space, page, stored));
            checked.collect::<Vec<_>>()
        };
        let mut checked = self.with_vetter(check);
        if let Some(judge) = &self.judge {
            let mut judge = lock(judge);
            for (came, vetted) in &mut checked {
                if let Some(vetted) = vetted {
                    came.wrong = disowned(&mut judge, page, vetted);
                }
            }
        }
        checked.into_iter().map(|(came, _)| came).collect()
    }
}

/// Checks a version; gives what it says where nothing is wrong with it.
fn check_one(
    vetter: &mut Vetter,
    space: ContentId,
    page: &Page,
    stored: &StoredVersion,
) -> (Came, Option<Vetted>) {
    let (proof, body) = (stored.proof.as_deref(), stored.body.as_deref());
    let written = join(&stored.envelope, proof, body);
    let id = stored.id;
    let vetted = match json::read(&written, json::MESSAGE_DEPTH) {
        Ok(value) => vetter.vet(value, space).map_err(|refusal| refusal.reason()),
        Err(_) => Err("no-json"),
    };
    let length = |piece: Option<&[u8]>| piece.map_or(0, <[u8]>::len);
    let (wrong, vetted) = match vetted {
        Err(reason) => (
            Some(What::Damaged {
                version: id,
                reason,
            }),
            None,
        ),
        Ok(vetted) => match wrong_beside(page, id, &vetted) {
            Some(what) => (Some(what), None),
            None => (None, Some(vetted)),
        },
    };
    let is_damaged = matches!(wrong, Some(What::Damaged { .. }));
    let came = Came {
        id,
        copied: Copied::new(&written, body.is_some(), !is_damaged),
        bytes: (stored.envelope.len() + length(proof) + length(body)) as u64,
        wrong,
    };
    (came, vetted)
}

/// What the store notes otherwise than a good version says.
fn wrong_beside(page: &Page, id: ContentId, vetted: &Vetted) -> Option<What> {
    let version = &vetted.checked.version;
    let held = HeldVersion {
        id: version.id(),
        collection: version.collection().to_owned(),
        key: version.key().to_owned(),
        seq: version.seq(),
        genesis: version.genesis(),
        root: vetted.checked.root,
        retain: version.retain(),
        deleted: version.deleted(),
        whole: !version.is_stub(),
    };
    let timestamp = page.timestamps.get(&id).copied();
    if page.found.versions.get(&id) != Some(&held) || timestamp != Some(version.item().0) {
        return Some(What::Row { version: id });
    }
    let head = page.found.records.get(version.key());
    let current = head.and_then(|head| page.found.versions.get(&head.current));
    let is_later = current.is_none_or(|current| {
        current.key != version.key() || supersedes(version.seq(), id, current.seq, current.id)
    });
    is_later.then_some(What::Head { version: id })
}

fn disowned(judge: &mut Judge, page: &Page, vetted: &Vetted) -> Option<What> {
    let version = &vetted.checked.version;
    let first = version.genesis();
    let first = first.and_then(|first| page.found.versions.get(&first));
    let creator = first.map_or(vetted.checked.root, |first| first.root);
    let reason = judge.disowns(vetted, &creator)?;
    Some(What::Disowned {
        version: version.id(),
        reason,
    })
}

/// What panicked while it held a lock broke nothing that is read after it.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
