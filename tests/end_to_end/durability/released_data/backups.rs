//! What a host's backup jobs store: an export, the scrubs' listings, and a restore's deferrals.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use super::{Site, word_after};
use crate::support::expect_failure;

pub(super) const EXPORT: &str = "export.tar";

/// The archive of a second host, whose restore is unfinished.
const DEFERRED: &str = "deferred.tar.gz";

impl Site {
    pub(super) fn populate_backups(&self, flags: &[&str]) {
        let host = self.serve(&[flags, &["--bucket-scrub-interval=1s"]].concat());
        self.run("host", "holdfast verify --repair");
        #[allow(
            clippy::disallowed_methods,
            reason = "nothing else runs on this thread"
        )]
        std::thread::sleep(Duration::from_secs(10));
        let subscription = self.read("subscription");
        self.run(
            "host",
            &format!("holdfast admin export {subscription} --to {EXPORT}"),
        );
        assert!(host.stop());
        self.populate_deferrals(flags);
    }

    pub(super) fn check_backups(&self) {
        self.check_export();
        self.check_deferrals();
    }

    /// An empty site with the same kind of database and the same port.
    fn second_site(&self) -> Site {
        let database = self.postgres.as_ref().map_or("sqlite", |_| "postgres");
        Site::new(&format!("{database}-second"), self.port)
    }

    /// A second site that has imported the file `export`.
    pub(super) fn import(&self, export: &str) -> Site {
        let site = self.second_site();
        // The account has pinned its host's key.
        let key = "host/host.key";
        std::fs::create_dir_all(site.root.join("host")).unwrap();
        std::fs::copy(self.root.join(key), site.root.join(key)).unwrap();

        site.migrate();
        let export = self.root.join(export);
        site.run("host", &format!("holdfast import {}", export.display()));
        site
    }

    fn check_export(&self) {
        let site = self.import(EXPORT);
        let host = site.serve(&[]);
        site.write("recovery-code", &self.read("recovery-code"));
        site.recover("laptop", "recovery-code");
        let laptop = |line: &str| site.run("laptop", &format!("holdfast member {line}"));
        let records = laptop("list");
        assert!(records.contains("edited"), "{records}");
        laptop(&format!("file get {} fetched", self.read("file-key")));
        assert_eq!(site.read("fetched"), self.read("attachment"));
        assert!(host.stop());
    }

    /// Restores a lost database while the documents of the spaces and the subscription are
    /// unreadable.
    fn populate_deferrals(&self, flags: &[&str]) {
        let mut site = self.second_site();
        site.migrate();
        let host = site.serve(flags);
        let member = |line: &str| site.run("alice", &format!("holdfast member {line}"));
        let code = word_after(&member("init"), "Recovery code:");
        site.write("recovery-code", &code);
        member("found notes");
        member(r#"write app.note "deferred""#);
        member(&format!("host use {}", site.url()));
        assert!(host.stop());

        match &mut site.postgres {
            Some(server) => *server = super::Server::start(),
            None => {
                std::fs::remove_file(site.root.join("host").join(store::DATABASE_FILE)).unwrap()
            }
        }
        site.migrate();
        site.run("host", "holdfast bucket take-over");
        let set_mode = |mode| {
            for folder in ["carried", "subscriptions"] {
                for file in testkit::files_below(&site.root.join("host/bucket/host").join(folder)) {
                    std::fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
                }
            }
        };
        set_mode(0);
        let restore = site.command("host", "holdfast restore");
        // In its own user namespace, even root cannot read those files.
        let mut unshare = Command::new("unshare");
        unshare.arg("--user").arg(restore.get_program());
        unshare.args(restore.get_args()).current_dir(&site.root);
        unshare.envs(restore.get_envs().map(|(key, value)| (key, value.unwrap())));
        let refusal = expect_failure(&mut unshare);
        assert!(refusal.contains("the restore is incomplete"), "{refusal}");
        set_mode(0o600);
        site.pack(&self.root.join(DEFERRED));
    }

    fn check_deferrals(&self) {
        let site = self.second_site();
        site.unpack(&self.root.join(DEFERRED));
        if let Some(server) = &site.postgres {
            server.load_from(&site.root.join("dump.sql"));
        }
        site.migrate();
        site.run("host", "holdfast bucket take-over");
        let host = site.serve(&[]);
        site.recover("laptop", "recovery-code");
        let records = site.run("laptop", "holdfast member list");
        assert!(records.contains("deferred"), "{records}");
        assert!(host.stop());
    }
}
