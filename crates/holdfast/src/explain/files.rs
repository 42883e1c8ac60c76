//! Which files a space has, and which wait to be fetched, since when and for what.

use std::fmt;

use bucket::FILE_PART;
use engine::rows::Takes;
use minca_record::content_id::ContentId;
use minca_record::files::NamedFile;

use super::source::HeldFiles;

/// A space's files at a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileFacts {
    /// Bytes of those it has, with their chunk lists.
    pub bytes: u64,
    /// Those that versions name and that it hasn't, wanted last first.
    pub waiting: Vec<WaitingFile>,
    /// Whether more wait.
    pub is_more: bool,
    /// Versions whose files aren't fetched, since they don't stand.
    pub withheld: Vec<ContentId>,
    /// Whether there are more of these.
    pub is_more_withheld: bool,
    /// When this was so, in seconds since 1970.
    pub now: u64,
}

/// A file that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingFile {
    /// Its id, and its size as versions name it.
    pub named: NamedFile,
    /// Since when, in seconds since 1970.
    pub since: u64,
    /// How many of its parts are in the bucket.
    pub parts: u64,
    /// What it waits for.
    pub why: Why,
}

/// What a file waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// That the space is frozen no more.
    Frozen,
    /// That somebody who asks for the space has room.
    Full,
    /// That somebody asks for the space: it is held as a carry space alone.
    NotHeld,
    /// That the space has fewer bytes of files, or may have more.
    Room {
        /// What it may have.
        most: u64,
    },
    /// That who has the space carried has more room than this.
    Quota {
        /// Bytes that the space may take beyond those it has.
        left: u64,
    },
    /// A device that has it, or the bucket: which of them failed isn't stored.
    Device,
    /// A device that has the rest, or the bucket.
    Rest {
        /// Parts that are in the bucket.
        there: u64,
        /// All of them.
        of: u64,
    },
}

/// The bucket's refusals are in the host's log and nowhere else.
const OR_THE_BUCKET: &str = ", or for the bucket if the log shows failed uploads";

impl FileFacts {
    /// What is told of at most `most_told` files of a space that may have `most_bytes` of them, and of
    /// as many versions whose files aren't fetched.
    pub fn of(held: HeldFiles, most_told: usize, most_bytes: Option<u64>, now: u64) -> FileFacts {
        let (files, takes, mut withheld) = (held.to_fetch, held.takes, held.withheld);
        let bytes = files.kept_bytes;
        let is_more = files.files.len() > most_told;
        let is_more_withheld = withheld.len() > most_told;
        withheld.truncate(most_told);
        let waiting = files.files.into_iter().take(most_told).map(|file| {
            let parts = file.parts.len() as u64;
            let of = file.named.size.div_ceil(FILE_PART);
            let is_over = |most: &u64| bytes.saturating_add(file.lacks_room_for()) > *most;
            let left = held.room.filter(|left| file.lacks_room_for() > *left);
            let why = match (takes, most_bytes.filter(is_over), parts) {
                (Takes::Frozen, ..) => Why::Frozen,
                (Takes::AllButFiles, _, 0) => Why::Full,
                (Takes::System { .. }, ..) => Why::NotHeld,
                (_, Some(most), _) => Why::Room { most },
                (_, None, 0) if let Some(left) = left => Why::Quota { left },
                (_, None, 0) => Why::Device,
                (_, None, there) => Why::Rest { there, of },
            };
            WaitingFile {
                named: file.named,
                since: file.since,
                parts,
                why,
            }
        });
        FileFacts {
            bytes,
            waiting: waiting.collect(),
            is_more,
            withheld,
            is_more_withheld,
            now,
        }
    }
}

impl WaitingFile {
    /// For how long it has waited, in words.
    pub fn so_long(&self, now: u64) -> String {
        let seconds = now.saturating_sub(self.since);
        match seconds {
            0..120 => format!("for {seconds} s"),
            120..7_200 => format!("for {} min", seconds / 60),
            7_200..172_800 => format!("for {} hours", seconds / 3_600),
            _ => format!("for {} days", seconds / 86_400),
        }
    }
}

impl Why {
    /// A word for programs.
    pub fn word(&self) -> &'static str {
        match self {
            Why::Frozen => "frozen",
            Why::Full => "quota-reached",
            Why::NotHeld => "carry-space-only",
            Why::Room { .. } => "file-limit",
            Why::Quota { .. } => "exceeds-quota",
            Why::Device => "not-received",
            Why::Rest { .. } => "incomplete",
        }
    }
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::Frozen => write!(
                f,
                "blocked: the space is frozen because its subscriptions are far above their \
                 quotas"
            ),
            Why::Full => write!(
                f,
                "blocked: the space's subscriptions have used up their quotas"
            ),
            Why::NotHeld => write!(
                f,
                "blocked: the space is hosted only as a carry space, which stores only `sys.*` \
                 versions"
            ),
            Why::Room { most } => write!(
                f,
                "blocked: the space is limited to {most} bytes of files \
                 (`files.quota-per-space`)"
            ),
            Why::Quota { left } => write!(
                f,
                "blocked: the file exceeds the remaining quota of {left} bytes"
            ),
            Why::Device => write!(f, "waiting for a device that has it{OR_THE_BUCKET}"),
            Why::Rest { there, of } => write!(
                f,
                "{there} of {of} parts stored; waiting for a device that has the \
                 rest{OR_THE_BUCKET}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::rows::{FileToFetch, FilesToFetch};
    use minca_record::files::FileId;

    fn waiting(size: u64, parts: Vec<u32>) -> FileToFetch {
        let id = FileId::from_bytes([7; 32]);
        FileToFetch {
            named: NamedFile { id, size },
            since: 1_000,
            parts,
        }
    }

    fn held(files: Vec<FileToFetch>, takes: Takes) -> HeldFiles {
        let to_fetch = FilesToFetch {
            files,
            kept_bytes: 1_000,
        };
        HeldFiles {
            to_fetch,
            withheld: Vec::new(),
            takes,
            room: None,
        }
    }

    #[test]
    fn each_file_that_waits_says_for_what_and_how_long() {
        let files = vec![
            waiting(10, vec![]),
            waiting(11 << 20, vec![0, 2]),
            waiting(100 << 20, vec![]),
            waiting(1, vec![]),
        ];
        let facts = FileFacts::of(held(files, Takes::All), 3, Some(50 << 20), 4_000);
        let why: Vec<Why> = facts.waiting.iter().map(|file| file.why).collect();
        let most = 50 << 20;
        assert_eq!(
            why,
            [
                Why::Device,
                Why::Rest { there: 2, of: 3 },
                Why::Room { most }
            ]
        );
        assert!(facts.is_more);
        assert_eq!(facts.waiting[0].so_long(facts.now), "for 50 min");
    }

    #[test]
    fn a_file_larger_than_the_room_that_is_left_waits_for_that() {
        let files = HeldFiles {
            room: Some(100 + 32),
            ..held(vec![waiting(100, vec![]), waiting(101, vec![])], Takes::All)
        };
        let facts = FileFacts::of(files, 9, None, 4_000);
        let why: Vec<Why> = facts.waiting.iter().map(|file| file.why).collect();
        assert_eq!(why, [Why::Device, Why::Quota { left: 132 }]);
    }

    #[test]
    fn no_device_is_waited_for_where_the_space_takes_in_no_files() {
        let system = Takes::System {
            most_bytes: 1,
            bytes: 0,
        };
        let expected = [
            (Takes::Frozen, Why::Frozen),
            (Takes::AllButFiles, Why::Full),
            (system, Why::NotHeld),
        ];
        for (takes, why) in expected {
            let files = vec![waiting(10, vec![]), waiting(100, vec![])];
            let facts = FileFacts::of(held(files, takes), 9, Some(50), 4_000);
            assert!(facts.waiting.iter().all(|file| file.why == why));
        }
    }
}
