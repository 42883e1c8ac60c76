//! Steps of several actions, which chance alone would hardly put in a row.

use std::fs;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{HOSTILE, World};

impl World {
    /// Gives the global excludes a further line, in a file that git has not named before.
    pub(super) fn add_global_rule(&mut self, line: &str) {
        self.count += 1;
        let home = self.devices[0].directory.home.path();
        let file = home.join(format!("excludes-{}", self.count));
        let old = fs::read_to_string(home.join("excludes")).unwrap_or_default();
        for file in [&file, &home.join("excludes")] {
            fs::write(file, format!("{old}{line}\n")).unwrap();
        }
        let config = format!("[core]\nexcludesFile = {}\n", file.display());
        fs::write(home.join("config"), config).unwrap();
        fs::rename(home.join("config"), home.join(".gitconfig")).unwrap();
    }

    /// Returns a new directory with a `.gitignore` that has `rules`.
    fn start_project(&mut self, at: usize, rules: &str) -> String {
        self.count += 1;
        let project = format!("project-{}", self.count);
        let directory = &self.devices[at].directory;
        directory.write(&format!("{project}/.gitignore"), rules);
        project
    }

    /// Writes a secret right after git has got a rule for it.
    pub(super) fn reconfigure_git(&mut self, at: usize) {
        let project = self.start_project(at, "");
        self.sync(at);
        let name = format!("secret-{}", self.count);
        self.add_global_rule(&name);
        self.write(at, &format!("{project}/{name}"), true);
    }

    /// Writes a secret to a new project, and syncs while git fails.
    pub(super) fn break_git(&mut self, at: usize) {
        let name = format!("secret-{}", self.count);
        self.add_global_rule(&name);
        self.start_project(at, "");
        self.sync(at);

        let config = self.devices[at].directory.home.path().join(".gitconfig");
        let intact = fs::read(&config).unwrap();
        fs::write(&config, "[").unwrap();
        let project = self.start_project(at, "");
        self.write(at, &format!("{project}/{name}"), true);
        self.sync(at);
        fs::write(config, intact).unwrap();
    }

    /// Writes a secret to a project that has come from the account's other device. The hostile
    /// member may have taken its `.gitignore` by then.
    pub(super) fn receive_project(&mut self, at: usize) {
        let name = format!("secret-{}", self.count);
        self.add_global_rule(&name);
        let project = self.start_project(1 - at, "");
        self.sync(1 - at);
        self.sync(at);
        if self.random.random_bool(0.5) {
            self.sync(HOSTILE);
            let rules = format!("{project}/.gitignore");
            self.devices[HOSTILE].directory.run(&["rm", &rules]);
            self.sync(HOSTILE);
            self.sync(at);
        }
        self.write(at, &format!("{project}/{name}"), true);
    }

    /// Writes a secret below a rename that an open document delays. Only its new path has a rule.
    pub(super) fn delay_rename(&mut self, at: usize) {
        let project = self.start_project(at, "/new/token\n");
        let marker = format!("{project}/old/.~lock.plan#");
        self.devices[at]
            .directory
            .write(&format!("{project}/old/plan"), "");
        self.sync(at);

        let other = *[1 - at, HOSTILE].choose(&mut self.random).unwrap();
        self.sync(other);
        self.devices[at].directory.write(&marker, "");
        self.devices[other]
            .directory
            .shell(&format!("cd {project} && mv old new"));
        self.sync(other);
        self.sync(at);

        self.write(at, &format!("{project}/old/token"), true);
        self.sync(at);
        fs::remove_file(self.devices[at].directory.root.join(marker)).unwrap();
        self.sync(at);
    }
}
