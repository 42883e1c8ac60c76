//! A small disk in a private mount namespace, for tests of a full disk and of power cuts.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Mounts the disk, prints a newline, and keeps the namespace alive until stdin closes. A killed
/// test therefore leaves no mount behind.
const MOUNT_SCRIPT: &str = r#"mount -t tmpfs -o size="$1" small "$0" && echo && exec cat"#;
/// The same for an ext4 image beside the mount point. The kernel frees its loop device with the
/// mount.
const EXT4_SCRIPT: &str = r#"truncate -s "$1" "$0.image" && mkfs.ext4 -q "$0.image" >/dev/null &&
    mount -o loop "$0.image" "$0" && echo && exec cat"#;
/// The shutdown stops whichever file system it is given, so the script first checks that the path
/// is the image's mount point.
const SHUTDOWN_SCRIPT: &str = r#"test "$(losetup -n -O BACK-FILE "$(findmnt -n -o SOURCE --mountpoint "$0")")" = "$0.image" &&
    xfs_io -x -c "$1" "$0""#;
const REMOUNT_SCRIPT: &str = r#"umount "$0" && mount -o loop "$0.image" "$0""#;
const FILLER: &str = "filler";

/// What survives a power cut, apart from the synced data.
#[derive(Clone, Copy, Debug)]
pub enum PowerCut {
    /// Nothing else.
    LosesJournal,
    /// The names of new files, which are then empty.
    KeepsJournal,
}

/// A mounted disk. Dropping it unmounts it.
pub struct SmallDisk {
    /// The process that keeps the mount namespace alive.
    holder: Child,
    folder: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs at `folder`. Needs root.
    pub fn mount(folder: PathBuf, mebibytes: u32) -> SmallDisk {
        SmallDisk::mount_with(MOUNT_SCRIPT, folder, mebibytes)
    }

    /// Mounts an ext4 image at `folder`, which must be a canonical path. Needs root and a loop
    /// device.
    pub fn mount_ext4(folder: PathBuf, mebibytes: u32) -> SmallDisk {
        crate::services::require("ext4-tools");
        SmallDisk::mount_with(EXT4_SCRIPT, folder, mebibytes)
    }

    /// Stops all writes to an ext4 disk, calls `kill_programs`, and mounts the disk again.
    pub fn cut_power(&self, cut: PowerCut, kill_programs: impl FnOnce()) {
        let run = |script: &str, argument: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).arg(&self.folder).arg(argument);
            let output = self.in_namespace(&shell).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        };
        let shutdown = match cut {
            PowerCut::LosesJournal => "shutdown",
            PowerCut::KeepsJournal => "shutdown -f",
        };
        run(SHUTDOWN_SCRIPT, shutdown);
        kill_programs();
        run(REMOUNT_SCRIPT, "");
    }

    fn mount_with(script: &str, folder: PathBuf, mebibytes: u32) -> SmallDisk {
        crate::services::require("root");
        std::fs::create_dir_all(&folder).unwrap();
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .arg(&folder)
            .arg(format!("{mebibytes}m"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let bytes_read = holder.stdout.as_mut().unwrap().read(&mut [0]);
        let disk = SmallDisk { holder, folder };
        // The script exits without output if mounting is not permitted.
        assert_eq!(bytes_read.unwrap(), 1, "mounting a disk needs root");
        disk
    }

    /// The mount point inside the namespace.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The path through which processes outside the namespace can reach the disk.
    pub fn outside_path(&self) -> PathBuf {
        let root = format!("/proc/{}/root", self.holder.id());
        Path::new(&root).join(self.folder.strip_prefix("/").unwrap())
    }

    /// Wraps `program` so that it runs inside the mount namespace.
    pub fn in_namespace(&self, program: &Command) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", self.holder.id()));
        command.arg(program.get_program()).args(program.get_args());
        let variables = program.get_envs();
        command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
        command.current_dir("/");
        command
    }

    /// Fills the disk completely.
    pub fn fill(&self) {
        let mut filler = File::create(self.outside_path().join(FILLER)).unwrap();
        while filler.write_all(&[0; 4_096]).is_ok() {}
    }

    /// Undoes [`SmallDisk::fill`].
    pub fn free(&self) {
        std::fs::remove_file(self.outside_path().join(FILLER)).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
