//! A disk of a few MiB that only one server sees, for a test to fill.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Mounts it where nobody else sees it, says so, and keeps it for as long as somebody holds
/// the other end of its input: a killed test leaves none.
const MOUNT: &str = r#"mount -t tmpfs -o size="$1" small "$0" && echo && exec cat"#;
const FILLER: &str = "filler";

pub(super) struct SmallDisk {
    /// Has it mounted.
    keeper: Child,
    folder: PathBuf,
}

impl SmallDisk {
    /// Mounts one at `folder`, of so many MiB. `None` where this process may not mount any.
    pub(super) fn mount(folder: PathBuf, mebibytes: u32) -> Option<SmallDisk> {
        std::fs::create_dir_all(&folder).unwrap();
        let mut keeper = Command::new("unshare")
            .args(["--mount", "sh", "-c", MOUNT])
            .arg(&folder)
            .arg(format!("{mebibytes}m"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let said = keeper.stdout.as_mut()?.read(&mut [0]);
        let disk = SmallDisk { keeper, folder };
        // It ends without a word where it may not.
        said.is_ok_and(|bytes| bytes == 1).then_some(disk)
    }

    /// Where those who see the disk have it.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Where this process, which doesn't see it, finds it.
    pub(super) fn outside_path(&self) -> PathBuf {
        let root = format!("/proc/{}/root", self.keeper.id());
        Path::new(&root).join(self.folder.strip_prefix("/").unwrap())
    }

    /// A command whose program sees the disk.
    pub(super) fn seen_by(&self, program: &Command) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", self.keeper.id()));
        command.arg(program.get_program()).args(program.get_args());
        command.current_dir("/");
        command
    }

    /// Leaves no room on it.
    pub(super) fn fill(&self) {
        let mut filler = File::create(self.outside_path().join(FILLER)).unwrap();
        while filler.write_all(&[0; 4_096]).is_ok() {}
    }

    /// Ends what [`SmallDisk::fill`] did.
    pub(super) fn make_room(&self) {
        std::fs::remove_file(self.outside_path().join(FILLER)).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
    }
}
