//! Keeps secrets out of a git repository that contains their folder.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::folder::parent_of;

/// Makes git ignore the contents of `folder`, unless that is a repository's root. See
/// [`hide_file_from_git`] for failures.
pub fn hide_folder_from_git(folder: &Path) {
    if !folder.join(".git").exists() {
        add_rule(folder, "*");
    }
}

/// Makes git ignore one file, and keeps the folder's other rules. This is not durable, and ignores
/// failures, because the disk may be full or read-only. Call it again at the next start.
pub fn hide_file_from_git(file: &Path) {
    let Some(name) = file.file_name() else {
        return;
    };
    let mut rule = "/".to_owned();
    for character in name.to_string_lossy().chars() {
        if matches!(character, '\\' | '*' | '?' | '[' | ' ') {
            rule.push('\\');
        }
        rule.push(character);
    }
    add_rule(parent_of(file), &rule);
}

fn add_rule(folder: &Path, rule: &str) {
    let path = folder.join(".gitignore");
    // Another user may have put a link or a pipe into a shared folder.
    if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_file()) {
        return;
    }
    let rules = fs::read(&path).unwrap_or_default();
    let rules = String::from_utf8_lossy(&rules);
    if rules.lines().any(|line| line == "*" || line == rule) {
        return;
    }

    let is_at_line_start = rules.is_empty() || rules.ends_with('\n');
    let separator = if is_at_line_start { "" } else { "\n" };
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path);
    let _ = file.and_then(|mut file| file.write_all(format!("{separator}{rule}\n").as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_added_once_and_a_repositorys_root_is_not_hidden() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir(root.join(".git")).unwrap();
        fs::write(root.join(".gitignore"), "target").unwrap();
        for _ in 0..2 {
            hide_folder_from_git(root);
            hide_file_from_git(&root.join("host [1].key"));
        }
        let rules = fs::read_to_string(root.join(".gitignore")).unwrap();
        assert_eq!(rules, "target\n/host\\ \\[1].key\n");
    }
}
