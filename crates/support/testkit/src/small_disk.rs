//! A small tmpfs in a private mount namespace, for disk-full tests.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Mounts the disk, prints a newline, and keeps the namespace alive until stdin closes. A killed
/// test therefore leaves no mount behind.
const MOUNT_SCRIPT: &str = r#"mount -t tmpfs -o size="$1" small "$0" && echo && exec cat"#;
const FILLER: &str = "filler";

/// A mounted disk. Dropping it unmounts it.
pub struct SmallDisk {
    /// The process that keeps the mount namespace alive.
    holder: Child,
    folder: PathBuf,
}

impl SmallDisk {
    /// Mounts a disk at `folder`. Needs root.
    pub fn mount(folder: PathBuf, mebibytes: u32) -> SmallDisk {
        crate::services::require("root");
        std::fs::create_dir_all(&folder).unwrap();
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", MOUNT_SCRIPT])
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
