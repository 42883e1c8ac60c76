//! Keeps a checkout from using an *alias*: a name that leads to an entry which its directory lists
//! under another name. On FAT32, `GIT~1` and `.git.` are aliases of `.git`. Each file system has
//! its own rules, so hub asks the disk.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::fd::AsFd;
use std::path::Path;

use durable_fs::Directory;
use rustix::fs::{AtFlags, Dir, Mode, fstat, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

use super::files::CREATE;
use super::names::{COPY_NAME, Folding, RESERVED, ancestors, fold_case, join, split};
use super::{IGNORE_FILE, Index, Reason, STATE_DIRECTORY};

/// Detects aliases for one phase of a checkout. It caches listings, so the caller must report the
/// names that it adds or removes.
pub(super) struct AliasGuard {
    folding: Folding,
    /// The listings, by the directory's path.
    listings: BTreeMap<String, Listing>,
    /// The probe for the file system of `.hub`.
    probe: Option<NameProbe>,
}

#[derive(Default)]
struct Listing {
    names: HashSet<String>,
    keys: HashSet<(String, bool)>,
}

impl Listing {
    /// A listed name with a Kelvin sign must not vouch for a short name with a `K`.
    fn key(name: &str, folding: Folding) -> (String, bool) {
        (folding.key(name), name.is_ascii())
    }

    fn insert(&mut self, name: String, folding: Folding) {
        if folding.is_active() {
            self.keys.insert(Self::key(&name, folding));
        }
        self.names.insert(name);
    }

    fn has(&self, name: &str, folding: Folding) -> bool {
        self.names.contains(name) || self.keys.contains(&Self::key(name, folding))
    }
}

impl AliasGuard {
    pub(super) fn new(folding: Folding) -> Self {
        Self {
            folding,
            listings: BTreeMap::new(),
            probe: None,
        }
    }

    /// Fails with `ENOTDIR` if the last component of `path` is an alias in `directory`. A
    /// difference that [`Folding`] covers is allowed, because some disks list every name in one
    /// case or Unicode form.
    pub(super) fn check(&mut self, directory: &Directory, path: &str) -> Result<(), Errno> {
        let (parent, name) = split(path);
        let cached = self.listings.get(parent);
        if cached.is_some_and(|listing| listing.has(name, self.folding)) || !exists(directory, name)
        {
            return Ok(());
        }
        let mut listing = Listing::default();
        for listed in list(directory)? {
            listing.insert(listed, self.folding);
        }
        let is_listed = listing.has(name, self.folding);
        self.listings.insert(parent.to_owned(), listing);
        is_listed.then_some(()).ok_or(Errno::NOTDIR)
    }

    /// Whether the disk lists `path`, which has passed [`check`](Self::check), in another case or
    /// Unicode form.
    pub(super) fn is_respelled(&self, path: &str) -> bool {
        let (parent, name) = split(path);
        let listing = self.listings.get(parent);
        listing.is_some_and(|listing| !listing.names.contains(name))
    }

    pub(super) fn note_created(&mut self, path: &str) {
        let (parent, name) = split(path);
        if let Some(listing) = self.listings.get_mut(parent) {
            listing.insert(name.to_owned(), self.folding);
        }
    }

    /// Drops what is cached about `path` and the paths below it.
    pub(super) fn forget(&mut self, path: &str) {
        let (parent, name) = split(path);
        if let Some(listing) = self.listings.get_mut(parent) {
            listing.names.remove(name);
            listing.keys.remove(&Listing::key(name, self.folding));
        }
        self.listings.remove(path);
        // `0` is the character after `/`.
        let below = join(path, "")..format!("{path}0");
        self.listings.extract_if(below, |_, _| true).for_each(drop);
    }

    /// Fails with `EILSEQ` if `directory` would store `name` as another name, or take it for a
    /// reserved one.
    pub(super) fn check_new(
        &mut self,
        root: &Directory,
        directory: &Directory,
        name: &str,
    ) -> Result<(), Errno> {
        if fstat(directory)?.st_dev != fstat(root)?.st_dev {
            return NameProbe::new(directory.open_child(b".")?)?.check(name);
        }
        let probe = match self.probe.take() {
            Some(probe) => probe,
            None => NameProbe::new(root.open_child(STATE_DIRECTORY.as_bytes())?)?,
        };
        self.probe.insert(probe).check(name)
    }
}

/// A temporary directory in which names are tried. If a name were tried at its destination, a crash
/// could leave a `.git` there, and each new file would need a listing of a large directory.
struct NameProbe {
    parent: Directory,
    directory: Directory,
    /// The name of the directory's only file.
    current: Option<String>,
}

impl NameProbe {
    fn new(parent: Directory) -> Result<Self, Errno> {
        // An interrupted checkout may have left a file or a directory with this name.
        unlinkat(&parent, COPY_NAME, AtFlags::empty()).ok();
        match mkdirat(&parent, COPY_NAME, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error),
        }
        Ok(Self {
            directory: parent.open_child(COPY_NAME.as_bytes())?,
            parent,
            current: None,
        })
    }

    fn check(&mut self, name: &str) -> Result<(), Errno> {
        // A rename is cheaper than a new file, but does nothing if `name` is an alias of the
        // previous name.
        let previous = self.current.take();
        let is_renamed = previous
            .is_some_and(|old| renameat(&self.directory, old, &self.directory, name).is_ok());
        if !(is_renamed && self.holds_only(name)?) {
            self.clear()?;
            openat(&self.directory, name, CREATE, Mode::RUSR | Mode::WUSR)?;
            if !self.holds_only(name)? {
                return Err(Errno::ILSEQ);
            }
        }
        self.current = Some(name.to_owned());
        Ok(())
    }

    /// Whether the directory lists `name`, and no special name leads to that file.
    fn holds_only(&self, name: &str) -> Result<bool, Errno> {
        let mut special = RESERVED.into_iter().chain([IGNORE_FILE]);
        let is_same = |listed: &String| listed == name || fold_case(listed) == fold_case(name);
        Ok(list(&self.directory)?.iter().any(is_same)
            && !special.any(|special| special != name && exists(&self.directory, special)))
    }

    fn clear(&self) -> Result<(), Errno> {
        for name in list(&self.directory)? {
            // A file that stays can only make `check` refuse a name.
            unlinkat(&self.directory, name, AtFlags::empty()).ok();
        }
        Ok(())
    }
}

impl Drop for NameProbe {
    fn drop(&mut self) {
        // After a failure, the next probe reuses the directory.
        self.clear().ok();
        unlinkat(&self.parent, COPY_NAME, AtFlags::REMOVEDIR).ok();
    }
}

/// Marks an entry as not written if it is a second spelling of another entry's file. A stored index
/// can list both, and deleting either one would delete both.
pub(super) fn drop_second_spellings(root: &Path, index: &mut Index) {
    let mut spellings: HashMap<_, Vec<&str>> = HashMap::new();
    for entry in &index.entries {
        let (parent, name) = split(&entry.path);
        if !name.is_ascii() {
            spellings
                .entry((parent, fold_case(name)))
                .or_default()
                .push(name);
        }
    }

    let mut listings: HashMap<&str, HashSet<String>> = HashMap::new();
    let mut aliases = HashSet::new();
    for ((parent, _), names) in spellings {
        if names.len() > 1
            && let Ok(directory) = Directory::open(&root.join(parent))
        {
            let listed = listings
                .entry(parent)
                .or_insert_with(|| list(&directory).unwrap_or_default());
            if names.iter().any(|name| listed.contains(*name)) {
                let is_alias = |name: &&str| !listed.contains(*name) && exists(&directory, name);
                aliases.extend(
                    names
                        .into_iter()
                        .filter(is_alias)
                        .map(|name| join(parent, name)),
                );
            }
        }
    }

    if !aliases.is_empty() {
        let dropped = index.entries.extract_if(.., |entry| {
            ancestors(&entry.path).any(|path| aliases.contains(path))
        });
        index
            .unmaterialized
            .extend(dropped.map(|entry| (entry.path, Reason::Obstructed)));
        index
            .unmaterialized
            .sort_by(|left, right| left.0.cmp(&right.0));
    }
}

fn exists(directory: &Directory, name: &str) -> bool {
    statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
}

/// Returns the names in `directory` that are UTF-8.
fn list(directory: impl AsFd) -> Result<HashSet<String>, Errno> {
    let mut names = HashSet::new();
    for entry in Dir::read_from(directory)? {
        if let Ok(name) = entry?.file_name().to_str()
            && !matches!(name, "." | "..")
        {
            names.insert(name.to_owned());
        }
    }
    Ok(names)
}
