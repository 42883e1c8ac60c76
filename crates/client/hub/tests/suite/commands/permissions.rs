//! A path that only its owner could read stays so, and no other account changes an existing mode.

use super::fixture::{Directory, assert_contains, text};

#[test]
#[ignore = "slow: ./test core"]
fn a_private_path_arrives_private_and_follows_its_own_account() {
    let (a, b) = Directory::pair(&[]);
    let modes = |directory: &Directory| {
        ["ssh", "ssh/key", "ssh/run", "later", "public"].map(|path| directory.mode(path))
    };
    a.shell(
        "set -e; umask 022; mkdir -m 700 ssh; echo 1 | tee ssh/key ssh/run later public
        chmod 600 ssh/key; chmod 700 ssh/run; hub sync",
    );
    b.shell("umask 022 && hub sync");
    assert_eq!(modes(&b), [0o700, 0o600, 0o700, 0o644, 0o644]);

    a.shell("chmod 600 later && chmod 644 ssh/key && echo 2 > ssh/key && hub sync");
    b.shell("umask 022 && hub sync");
    assert_eq!(modes(&b), [0o700, 0o644, 0o700, 0o600, 0o644]);
    assert_eq!(a.sync(), b.sync());

    a.shell("rm -r ssh && hub sync && hub restore ssh && hub prune --yes");
    let c = a.sibling("third");
    let space = a.status()["space"].as_str().unwrap().to_owned();
    c.shell(&format!("umask 022 && hub clone {space} ."));
    assert_eq!(modes(&c), [0o700, 0o644, 0o700, 0o600, 0o644]);
}

#[test]
#[ignore = "slow: ./test core"]
fn another_account_lifts_only_its_own_untouched_restriction() {
    let (ann, bob) = Directory::members(&[]);
    let sync = || ann.shell("umask 027 && hub sync");
    let modes = || ann.shell("stat -c %a page mine album album/a album/b album/c | xargs");
    ann.shell("umask 022; touch page mine; chmod 600 mine; hub sync");
    bob.shell(
        "set -e; hub sync; umask 077; echo new > saved; mv saved page
        mkdir album; touch album/{a,b,c}; hub sync",
    );
    sync();
    assert_eq!(modes(), "644 600 700 600 600 600\n");

    ann.shell("chmod 400 album/b; chmod 640 album/c; hub sync; chmod 600 album/c; hub sync");
    bob.shell("hub sync && chmod -R go+rX * && hub sync");
    assert_contains(&sync(), "updated 2 files");
    assert_eq!(modes(), "644 600 750 640 400 600\n");

    bob.shell("chmod -R go= * && hub sync");
    assert_contains(&sync(), "updated 0 files");
    assert_eq!(modes(), "644 600 750 640 400 600\n");
    assert_eq!(ann.status()["changes"], serde_json::json!([]));
}

#[test]
#[ignore = "slow: ./test core"]
fn my_devices_follow_my_modes_whatever_another_account_does() {
    let (laptop, bob) = Directory::members(&["page"]);
    let desktop = laptop.sibling("desktop");
    let space = text(&laptop.status()["space"]);
    desktop.shell(&format!(
        "umask 022 && hub clone {space} . --mirror ../drive"
    ));
    for (device, mode, expected) in [
        (&bob, 600, 0o644),
        (&laptop, 600, 0o600),
        (&bob, 644, 0o600),
        (&bob, 600, 0o600),
        (&bob, 644, 0o600),
        (&laptop, 664, 0o644),
    ] {
        device.shell(&format!("hub sync && chmod {mode} page && hub sync"));
        desktop.shell("umask 022 && hub sync");
        assert_eq!(desktop.mode("page"), expected);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_lift_needs_a_path_that_everyone_can_read_and_gives_back_the_replaced_mode() {
    let (a, b) = Directory::pair(&["page", "run", "team/file"]);
    let change = |script: &str| {
        a.shell(&format!("set -e; {script}; hub sync"));
        b.shell("umask 022 && hub sync");
        b.shell("stat -c %a key vault door page run team | xargs")
    };
    b.shell("chmod 640 page run && chmod 2770 team && hub sync");
    let private = "600 700 700 600 700 2700\n";
    assert_eq!(
        change(
            "chmod go= page run team; chmod u+x run; umask 077; touch key; mkdir vault; mkdir -m 711 door"
        ),
        private
    );

    let version = a.sync();
    assert_eq!(
        change("chmod 640 key page; chmod 711 vault; chmod 750 team"),
        private
    );
    assert_eq!(a.sync(), version);
    assert_eq!(change("chmod a+rX *"), "644 755 755 640 750 2770\n");

    // The folder no longer marks the path private, so there is nothing to lift.
    let version = a.sync();
    change("chmod 640 page; hub sync; chmod 644 page");
    assert_eq!(a.sync(), version);
}

#[cfg(target_os = "linux")]
mod acls {
    use rustix::fs::{XattrFlags, getxattr, setxattr};

    use super::Directory;

    const ACCESS: &str = "system.posix_acl_access";

    /// An ACL that lets one other user read and write, and denies the group everything.
    fn acl() -> Vec<u8> {
        let entries: [(u16, u16, u32); 5] = [
            (1, 6, !0),
            (2, 6, 4321),
            (4, 0, !0),
            (16, 6, !0),
            (32, 0, !0),
        ];
        let mut bytes = 2u32.to_le_bytes().to_vec();
        for (tag, permissions, id) in entries {
            bytes.extend(
                tag.to_le_bytes()
                    .into_iter()
                    .chain(permissions.to_le_bytes()),
            );
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    fn set(directory: &Directory, path: &str, name: &str, value: &[u8]) {
        setxattr(directory.root.join(path), name, value, XattrFlags::empty()).unwrap();
    }

    fn get(directory: &Directory, path: &str, name: &str) -> Option<Vec<u8>> {
        let mut value = [0; 256];
        let length = getxattr(directory.root.join(path), name, &mut value[..]).ok()?;
        Some(value[..length].to_vec())
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn an_edit_keeps_the_acl_and_a_new_file_inherits_the_default_one() {
        let (alice, bob) = Directory::members(&["edited", "team/plain"]);
        set(&alice, "edited", ACCESS, &acl());
        set(&alice, "edited", "user.comment", b"mine");
        set(&alice, "team", "system.posix_acl_default", &acl());
        alice.sync();

        bob.shell(
            "set -e; mkdir team/sub; echo 2 | tee edited team/{plain,new,sub/new,key} key
            chmod 600 key team/key; hub sync",
        );
        alice.sync();
        assert_eq!(alice.read("edited").unwrap(), "2\n");
        assert_eq!(get(&alice, "edited", "user.comment").unwrap(), b"mine");
        for path in ["edited", "team/new", "team/sub/new", "team/key"] {
            assert_eq!(get(&alice, path, ACCESS), Some(acl()), "{path}");
        }
        assert_eq!(get(&alice, "team/plain", ACCESS), None);
        assert_eq!(alice.mode("key"), 0o600);
        assert_eq!(alice.status()["changes"], serde_json::json!([]));
    }

    #[test]
    #[ignore = "needs root"]
    fn a_new_file_gets_the_group_of_a_setgid_directory_as_root() {
        let (a, b) = Directory::pair(&["team/old"]);
        b.shell("chgrp 4321 team && chmod g+s team");
        a.shell("mkdir team/sub && touch outside team/new team/sub/new && hub sync");
        b.sync();
        let groups = b.shell("stat -c %g team/new team/sub/new outside | xargs");
        assert_eq!(groups, "4321 4321 0\n");
    }
}
