//! Random modes for the paths in `vault`. A device's copy has the mode that its user last chose
//! there, without the others' bits while the account's other device has made it private.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{HOSTILE, World};

pub const SETUP: &str = "mkdir -p vault/room; touch vault/{key,page}; chmod 600 vault/key";

pub struct Access {
    path: &'static str,
    /// The mode on each of the account's devices, apart from hub's restriction.
    chosen: [u32; 2],
    is_restricted: [bool; 2],
    is_marked_private: bool,
}

impl Access {
    /// The paths of [`SETUP`], which a clone has copied with the modes of a new path.
    pub fn initial(file: u32, directory: u32) -> [Access; 3] {
        let access = |path, chosen, is_private| Access {
            path,
            chosen,
            is_restricted: [false, is_private],
            is_marked_private: is_private,
        };
        [
            access("vault/key", [0o600, file], true),
            access("vault/page", [file; 2], false),
            access("vault/room", [directory; 2], false),
        ]
    }

    fn mode(&self, at: usize) -> u32 {
        self.chosen[at] & if self.is_restricted[at] { 0o700 } else { 0o777 }
    }

    fn change(&mut self, at: usize, old: u32, new: u32) {
        let is_private = |mode: u32| mode & 0o044 == 0;
        // Only the directory's owner has the execute bit, which the others then need too.
        let is_public = |mode: u32| mode & 0o005 == (mode >> 6) & 0o005;
        let restricts = !is_private(old) && is_private(new);
        let lifts =
            is_public(new) && !is_public(old) && (is_private(old) || self.is_marked_private);
        if restricts || lifts {
            self.is_marked_private = restricts;
        }
        if at == HOSTILE || old == new {
            return;
        }

        self.chosen[at] = new;
        self.is_restricted[at] = false;
        if restricts || lifts {
            self.is_restricted[1 - at] = restricts && !is_private(self.chosen[1 - at]);
        }
    }
}

impl World {
    /// Changes the mode of one path a few times, starting on the device `at`.
    pub(super) fn change_modes(&mut self, mut at: usize) {
        let position = self.random.random_range(0..self.access.len());
        let path = self.access[position].path;
        for _ in 0..3 {
            self.sync(at);
            let old = self.devices[at].directory.mode(path);
            let modes = match path {
                "vault/room" => [0o700, 0o700, 0o711, 0o744, 0o750, 0o770, 0o755],
                _ => [0o600, 0o600, 0o640, 0o660, 0o604, 0o664, 0o644],
            };
            let new = *modes.choose(&mut self.random).unwrap();
            println!("device {at}: chmod {new:o} {path}");
            let file = self.devices[at].directory.root.join(path);
            fs::set_permissions(file, fs::Permissions::from_mode(new)).unwrap();
            self.access[position].change(at, old, new);

            self.sync(at);
            for own in (0..HOSTILE).filter(|own| *own != at) {
                self.sync(own);
            }
            self.check_modes();
            if self.random.random_bool(0.3) {
                at = self.random.random_range(0..HOSTILE);
            }
        }
    }

    pub(super) fn check_modes(&self) {
        for access in &self.access {
            let found =
                [0, 1].map(|at| format!("{:o}", self.devices[at].directory.mode(access.path)));
            let expected = [0, 1].map(|at| format!("{:o}", access.mode(at)));
            assert_eq!(found, expected, "{}", access.path);
        }
    }
}
