//! String interning for accounts, keys, roles and invites, and dense collections keyed by interned
//! names.

use std::collections::HashMap;

use minca_record::did::Did;
use minca_record::json::Text;

/// An interned string, meaningful only within one replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Name(u32);

/// Maps strings to dense [`Name`]s and back.
#[derive(Debug, Default)]
pub(crate) struct Interner {
    by_text: HashMap<Text, Name>,
    /// DIDs indexed by public key, because encoding one as a string takes about a microsecond.
    by_point: HashMap<[u8; 33], Name>,
    texts: Vec<Text>,
}

impl Interner {
    pub(crate) fn intern(&mut self, text: &Text) -> Name {
        if let Some(name) = self.by_text.get(text) {
            return *name;
        }
        let name = Name(self.texts.len() as u32);
        self.texts.push(text.clone());
        self.by_text.insert(text.clone(), name);
        if let Some(point) = text.as_str().and_then(Did::decode_point) {
            self.by_point.insert(point, name);
        }
        name
    }

    pub(crate) fn intern_str(&mut self, text: &str) -> Name {
        self.intern(&Text::from(text))
    }

    pub(crate) fn intern_did(&mut self, did: &Did) -> Name {
        match self.get_did(did) {
            Some(name) => name,
            None => self.intern(&Text::from(did.to_string())),
        }
    }

    pub(crate) fn get(&self, text: &Text) -> Option<Name> {
        self.by_text.get(text).copied()
    }

    pub(crate) fn get_did(&self, did: &Did) -> Option<Name> {
        if !did.is_compressed() {
            return self.get(&did.to_string().into());
        }
        self.by_point.get(did.point()).copied()
    }

    pub(crate) fn resolve(&self, name: Name) -> &Text {
        &self.texts[name.0 as usize]
    }
}

/// A map keyed by [`Name`]. Names are dense, so it is backed by a vector.
#[derive(Debug)]
pub(crate) struct NameMap<T>(Vec<Option<T>>);

impl<T> Default for NameMap<T> {
    fn default() -> NameMap<T> {
        NameMap(Vec::new())
    }
}

impl<T> NameMap<T> {
    pub(crate) fn get(&self, name: Name) -> Option<&T> {
        self.0.get(name.0 as usize).and_then(Option::as_ref)
    }

    pub(crate) fn entry(&mut self, name: Name) -> &mut Option<T> {
        let index = name.0 as usize;
        if self.0.len() <= index {
            self.0.resize_with(index + 1, || None);
        }
        &mut self.0[index]
    }

    pub(crate) fn contains(&self, name: Name) -> bool {
        self.get(name).is_some()
    }

    /// Iterates in interning order, which has no meaning outside this replay.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Name, &T)> {
        let entries = self.0.iter().enumerate();
        entries.filter_map(|(index, entry)| Some((Name(index as u32), entry.as_ref()?)))
    }
}

/// A set of names, optimized for small sizes.
#[derive(Debug, Default)]
pub(crate) struct NameSet {
    small: Vec<Name>,
    /// A bitmap of the names that did not fit in `small`.
    overflow: Vec<u64>,
}

impl NameSet {
    const SMALL_CAPACITY: usize = 16;

    /// Returns false if the name was already present.
    pub(crate) fn insert(&mut self, name: Name) -> bool {
        if self.small.contains(&name) {
            return false;
        }
        if self.small.len() < NameSet::SMALL_CAPACITY {
            self.small.push(name);
            return true;
        }
        let word = name.0 as usize / 64;
        let bit = 1 << (name.0 % 64);
        if self.overflow.len() <= word {
            self.overflow.resize(word + 1, 0);
        }
        let is_new = self.overflow[word] & bit == 0;
        self.overflow[word] |= bit;
        is_new
    }
}
