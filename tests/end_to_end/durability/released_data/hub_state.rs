//! What a hub folder keeps in `.hub` and cannot rebuild: exclusions, private labels, and the
//! journals of an interrupted adoption, checkout and prune.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use super::Site;
use crate::support::{expect_failure, expect_success};

impl Site {
    pub(super) fn populate_hub_state(&self) {
        let nora = |line: &str| self.run("nora", &format!("hub {line}"));
        nora(&format!("init partial --host {}", self.url()));
        std::fs::create_dir(self.root.join("partial/videos")).unwrap();
        self.write("partial/videos/clip.txt", "clip\n");
        self.write("partial/plan.txt", "draft\n");
        nora("-C partial sync");
        nora("-C partial commit --message milestone");
        self.share("nora", "partial", "nora", "checking-out");
        self.write("partial/plan.txt", "final\n");
        nora("-C partial sync");
        nora("-C partial exclude videos");
        self.interrupt(
            "-C checking-out sync",
            "checking-out/.hub/checkout-in-progress",
        );

        std::fs::create_dir(self.root.join("adopting")).unwrap();
        self.write("adopting/own.txt", "own\n");
        self.interrupt("clone partial adopting --merge", "adopting/.hub/adoption");

        nora(&format!("init switching --host {}", self.url()));
        self.write("switching/kept.txt", "kept\n");
        nora("-C switching sync");
        self.interrupt("-C switching prune --yes", "switching/.hub/next-space");
    }

    /// A rule that has left a `.gitignore`, and an included directory.
    pub(super) fn populate_git_rules(&self) {
        let nora = |line: &str| self.run("nora", &format!("hub {line}"));
        nora(&format!("init project --host {}", self.url()));
        self.write("project/.gitignore", "*.key\ndist/\n");
        self.write("project/private.key", "private\n");
        std::fs::create_dir(self.root.join("project/dist")).unwrap();
        nora("-C project sync");
        nora("-C project unignore dist");
        self.write("project/.gitignore", "dist/\n");
        self.sync_partly("project");
    }

    pub(super) fn check_git_rules(&self) {
        let nora = |line: &str| self.run("nora", &format!("hub {line}"));
        self.write("project/dist/site.txt", "site\n");
        self.sync_partly("project");
        assert_eq!(nora("-C project ls"), ".gitignore\ndist/\ndist/site.txt\n");
    }

    fn sync_partly(&self, folder: &str) {
        let output = expect_failure(&mut self.command("nora", &format!("hub -C {folder} sync")));
        assert!(output.contains("Partly synced"), "{output}");
    }

    /// A rule that another account has removed, a replaced file, and a batch with a private file.
    pub(super) fn populate_kept_rule(&self) {
        self.run("nora", &format!("hub init kept --host {}", self.url()));
        self.write("kept/.hubignore", "secret\n");
        self.write("kept/key", "key\n");
        self.set_mode("kept/key", 0o600);
        self.share("nora", "kept", "otto", "kept-copy");
        self.write("kept-copy/.hubignore", "other\n");
        self.run("otto", "hub -C kept-copy sync");
        self.run("nora", "hub -C kept sync");
    }

    pub(super) fn check_kept_rule(&self) {
        self.write("kept/secret", "secret\n");
        let replaced = testkit::files_below(&self.root.join("kept/.hub/replaced"));
        let old = replaced.iter().find(|file| !file.ends_with("list"));
        std::fs::write(old.unwrap(), "secret\nlate\n").unwrap();
        self.sync_partly("kept");
        assert_eq!(self.read("kept/.hubignore.unrecorded-1"), "secret\nlate\n");

        self.run("nora", "hub clone kept kept-clone");
        assert!(!self.root.join("kept-clone/secret").exists());
        let key = self.root.join("kept-clone/key").metadata().unwrap();
        assert_eq!(key.permissions().mode() & 0o777, 0o600);
    }

    /// A file that is left over from a deleted project, and a mode that a checkout has restricted.
    pub(super) fn populate_left_over(&self) {
        self.run("nora", &format!("hub init shop --host {}", self.url()));
        std::fs::create_dir(self.root.join("shop/site")).unwrap();
        self.write("shop/site/.gitignore", ".env\n");
        self.write("shop/site/page.txt", "page\n");
        self.write("shop/draft.txt", "draft\n");
        self.set_mode("shop/draft.txt", 0o600);
        self.share("nora", "shop", "otto", "shop-copy");
        self.write("shop-copy/site/.env", "secret\n");
        self.run("otto", "hub -C shop-copy sync");
        std::fs::remove_dir_all(self.root.join("shop/site")).unwrap();
        self.run("nora", "hub -C shop sync");
        self.run("otto", "hub -C shop-copy sync");
    }

    pub(super) fn check_left_over(&self) {
        self.run("nora", "hub -C shop sync");
        self.set_mode("shop/draft.txt", 0o644);
        self.run("nora", "hub -C shop sync");
        self.run("otto", "hub -C shop-copy sync");
        let draft = self.root.join("shop-copy/draft.txt").metadata().unwrap();
        assert_ne!(draft.permissions().mode() & 0o777, 0o600);

        let status = self.run("otto", "hub -C shop-copy status");
        assert!(status.contains("Left over"), "{status}");
        assert_eq!(self.run("otto", "hub -C shop-copy ls"), "draft.txt\n");
    }

    /// A mode that a checkout has replaced, and global excludes that git no longer names.
    pub(super) fn populate_replaced_mode(&self) {
        self.run("nora", &format!("hub init team --host {}", self.url()));
        self.write("team/.gitignore", "");
        self.write("team/plan.txt", "plan\n");
        self.set_mode("team/plan.txt", 0o644);
        self.share("nora", "team", "nora", "team-copy");
        self.set_mode("team-copy/plan.txt", 0o640);
        self.set_mode("team/plan.txt", 0o600);
        self.run("nora", "hub -C team sync");

        std::fs::create_dir_all(self.root.join("config/git")).unwrap();
        self.write("config/git/ignore", ".envrc\n");
        self.sync_with_config("team-copy", "config");
    }

    pub(super) fn check_replaced_mode(&self) {
        self.set_mode("team/plan.txt", 0o644);
        self.run("nora", "hub -C team sync");
        self.write("team-copy/.envrc", "secret\n");
        self.sync_with_config("team-copy", "missing");
        let plan = self.root.join("team-copy/plan.txt").metadata().unwrap();
        assert_eq!(plan.permissions().mode() & 0o777, 0o640);
        assert_eq!(
            self.run("nora", "hub -C team-copy ls"),
            ".gitignore\nplan.txt\n"
        );
    }

    /// Syncs `folder` with the folder `config` in place of the user's configuration of git.
    fn sync_with_config(&self, folder: &str, config: &str) {
        let mut hub = self.command("nora", &format!("hub -C {folder} sync"));
        hub.env("HOME", &self.root);
        expect_success(hub.env("XDG_CONFIG_HOME", self.root.join(config)));
    }

    fn set_mode(&self, name: &str, mode: u32) {
        std::fs::set_permissions(self.root.join(name), Permissions::from_mode(mode)).unwrap();
    }

    /// A batch with symlinks, an index with the user's links, and one with a written link.
    pub(super) fn populate_links(&self) {
        self.run("nora", &format!("hub init linked --host {}", self.url()));
        self.write("linked/target.txt", "target\n");
        symlink("target.txt", self.root.join("linked/inner")).unwrap();
        symlink("../outside", self.root.join("linked/outer")).unwrap();
        self.share("nora", "linked", "nora", "linked-copy");
    }

    pub(super) fn check_links(&self) {
        self.share("nora", "linked", "otto", "linked-clone");
        assert_eq!(self.read("linked-clone/inner"), "target\n");
        assert_eq!(
            self.run("otto", "hub -C linked-clone cat outer"),
            "../outside"
        );

        self.run("nora", "hub -C linked rm target.txt");
        for (folder, has_links) in [("linked", true), ("linked-copy", false)] {
            self.run("nora", &format!("hub -C {folder} sync"));
            for link in ["inner", "outer"] {
                assert_eq!(self.root.join(folder).join(link).is_symlink(), has_links);
            }
        }
    }

    /// Runs hub, and kills it just before it deletes `journal`.
    fn interrupt(&self, line: &str, journal: &str) {
        let journal = self.root.join(journal);
        let hub = self.command("nora", &format!("hub {line}"));
        // A command may first try to delete the journal of an earlier run.
        for call in 1..=3 {
            let mut strace = Command::new("strace");
            let inject = format!("--inject=?unlink,unlinkat:signal=KILL:when={call}");
            strace.args(["-f", &inject, "-P"]).arg(&journal);
            strace.arg(hub.get_program()).args(hub.get_args());
            strace.envs(hub.get_envs().map(|(name, value)| (name, value.unwrap())));
            let output = strace.current_dir(&self.root).output().unwrap();
            assert_eq!(output.status.code(), None, "{output:?}");
            if journal.exists() {
                return;
            }
        }
        panic!("`hub {line}` left no journal");
    }

    pub(super) fn check_hub_state(&self) {
        let nora = |line: &str| self.run("nora", &format!("hub {line}"));
        nora("-C adopting sync");
        assert_eq!(self.read("adopting/plan.txt"), "final\n");

        nora("-C checking-out sync");
        assert_eq!(self.read("checking-out/plan.txt"), "final\n");
        assert_eq!(self.read("checking-out/own.txt"), "own\n");

        nora("-C partial sync");
        assert!(!self.root.join("partial/videos").exists());
        nora("-C partial include videos");
        assert_eq!(self.read("partial/videos/clip.txt"), "clip\n");
        nora("-C partial checkout milestone");
        assert_eq!(self.read("partial/plan.txt"), "draft\n");

        nora("-C switching prune --yes");
        self.share("nora", "switching", "otto", "switched");
        assert_eq!(self.read("switched/kept.txt"), "kept\n");
    }
}
