//! The defences that the guides give for two limits of the protocol: a former writer can erase what
//! is not retained, and nobody can remove a founder.

use clock::UnixTime;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::{nodes_to_dial, parse_node_url};
use minca_client::{MemberFolder, Write};
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use serde_json::Value;
use testkit::eventually;
use testkit::poll::TIMEOUT;

use super::fixture::{Device, Host, conceal_copy, copy_directory, failure, noise, packs, text};
use super::hostile::forge_batch;

const HUB: &str = "hub.batch";
const KEPT: &str = "app.kept";
/// The control, whose history is not kept.
const PLAIN: &str = "app.plain";

/// Where in its author's line a backdated version claims to be.
#[derive(Clone, Copy, PartialEq)]
enum Position {
    Next,
    /// The demotion's cutoff covers it, so the version stands until a member proves the fork.
    Covered,
}

fn demote(founder: &Device, editor: &Device) {
    let account = editor.account();
    founder.shell(&format!(
        "hub member role define reader; hub member role assign {account} reader
        hub member role unassign {account} editor; hub sync"
    ));
}

/// Exchanges versions with the host, without the fork proofs and restores of an honest client.
async fn exchange(folder: &MemberFolder, replica: &mut Replica) {
    let entry = folder.space(replica.space().id()).unwrap();
    let url = parse_node_url(&nodes_to_dial(&entry, replica)[0]).unwrap();
    let mut connection = Box::pin(Connection::open(&url, replica, Options::default()))
        .await
        .unwrap();
    connection.sync_until_level(replica, TIMEOUT).await.unwrap();
    connection.close(replica).await;
}

/// Signs an edit or a delete, in turn, of each record that others have written in `collection`.
fn backdate(
    replica: &mut Replica,
    collection: &str,
    seen: &[ContentId],
    position: Position,
) -> Vec<Version> {
    let ids = replica.store().ids_in(collection);
    let versions = ids.iter().map(|id| replica.store().get(id).unwrap());
    let (own, others): (Vec<_>, Vec<_>) =
        versions.partition(|version| replica.store().is_own(&version.id()));
    assert_eq!(others.len(), 2, "{collection}");
    let mut forged = Vec::new();
    for (victim, body) in others.iter().zip([Some("forged".into()), None]) {
        let write = Write {
            seen: Some(seen.to_vec()),
            ..Write::new(collection, Some(victim.key().to_owned()), body)
        };
        let mut draft = replica
            .drafter()
            .draft(write, UnixTime::now())
            .unwrap()
            .without("retain");
        if position == Position::Covered {
            draft = draft.set("log", own[0].member("log").unwrap().clone());
        }
        let version = Version::from_json(draft.sign(replica.device().key()).into()).unwrap();
        if position == Position::Next {
            replica.insert_own(version).unwrap();
        } else {
            forged.push(version);
        }
    }
    forged
}

async fn assert_history_withstands_backdating(position: Position) {
    let host = Host::start(&["--bucket-compaction-delay=1s", "--bucket-flush-interval=1s"]);
    let alice = host.init("alice");
    alice.shell(&format!(
        r#"hub member define '{{"name":"{KEPT}","version":1,"schema":{{}},"history":"all"}}'"#
    ));
    let mallory = host.join("mallory", &alice);
    forge_batch(&mallory, &[&["harmless"]]);
    let (folder, mut replica) = mallory.open_replica();
    for collection in [KEPT, PLAIN] {
        replica
            .create(collection, "harmless".into(), UnixTime::now())
            .unwrap();
    }
    exchange(&folder, &mut replica).await;
    let seen = replica.heads(KEPT);
    demote(&alice, &mallory);

    let mut kept = Vec::new();
    for name in ["first", "second"] {
        alice.write(name, noise(name, 50_000));
        alice.shell(&format!(
            "hub sync; hub member file put {name} --collection {PLAIN}"
        ));
        let put = alice.shell(&format!(
            "hub member file put {name} --collection {KEPT} --json"
        ));
        let put: Value = serde_json::from_str(put.lines().next().unwrap()).unwrap();
        kept.push((name, text(&put["key"])));
    }
    let tree = alice.tree();
    let stored = packs(&host.data()).len();
    exchange(&folder, &mut replica).await;
    let forged =
        [HUB, KEPT, PLAIN].map(|collection| backdate(&mut replica, collection, &seen, position));
    for version in forged.concat() {
        replica.insert_own(version).unwrap();
    }
    exchange(&folder, &mut replica).await;
    // The attack works on the control.
    eventually!(packs(&host.data()).len() <= stored - 2);

    let laptop = host.recover("laptop", &alice);
    laptop.assert_tree(&tree);
    for (name, key) in kept {
        laptop.shell(&format!(
            "hub member file get {key} ../{name}; cmp {name} ../{name}"
        ));
    }
    alice.sync();
    alice.assert_tree(&tree);
}

#[tokio::test]
#[ignore = "slow"]
async fn kept_history_withstands_a_backdated_edit_and_delete() {
    Box::pin(assert_history_withstands_backdating(Position::Next)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn kept_history_withstands_them_at_a_position_that_the_cutoff_covers() {
    Box::pin(assert_history_withstands_backdating(Position::Covered)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backdated_batch_at_a_covered_position_changes_no_file() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("echo first > edited; echo second > deleted");
    let mallory = host.join("mallory", &alice);
    copy_directory(&mallory.home, &host.path("snapshot"));
    let snapshot = Device::new(host.path("snapshot"));
    let config = snapshot.read(".hub/config").unwrap();
    snapshot.write(".hub/config", config.replace("/mallory/", "/snapshot/"));
    conceal_copy(&snapshot);
    mallory.shell("echo harmless > new; hub sync");
    demote(&alice, &mallory);
    alice.shell("echo later > later; hub sync");
    let tree = alice.tree();

    snapshot.shell("echo forged > edited; rm deleted; hub record");
    let (folder, mut replica) = snapshot.open_replica();
    exchange(&folder, &mut replica).await;
    alice.sync();
    alice.assert_tree(&tree);
    let report = alice.shell("hub member access");
    assert!(report.contains("hub.batch from position 0"), "{report}");
    host.recover("laptop", &alice).assert_tree(&tree);
}

/// Runs the code block of `docs/theft.md` that contains `marker`, in the device's home directory.
fn follow_theft_guide(host: &Host, device: &Device, marker: &str) {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/theft.md");
    let page = std::fs::read_to_string(page).unwrap();
    let mut blocks = page.split("```sh").skip(1);
    let block = blocks.find_map(|rest| {
        let (block, _) = rest.split_once("```")?;
        block.contains(marker).then_some(block)
    });
    let script = block
        .unwrap()
        .replace("~/.local/share", "~")
        .replace("notes", "work")
        .replace("https://host.example", &host.url());
    device.shell(&format!("cd ~\n{script}"));
}

/// Returns the device's working directory `name`.
fn directory(device: &Device, name: &str) -> Device {
    Device {
        home: device.home.clone(),
        root: device.home.join(name),
    }
}

/// Syncs the stolen account, tries to clone `spaces`, and returns the names of all readable files.
fn loot(thief: &Device, spaces: &[String]) -> String {
    thief.shell(&format!(
        "hub sync >&2 || true; cd ~; hub member sync >&2 || true; rm -rf loot; mkdir loot
        for space in {}; do hub clone $space loot/$space >&2 || true; done
        find work loot -name .hub -prune -o -type f -printf '%f\\n' | sort -u",
        spaces.join(" ")
    ))
}

/// Runs the steps of "If the account is a founder" in `docs/theft.md`.
#[test]
#[ignore = "slow"]
fn a_new_account_and_space_lock_out_a_stolen_founder() {
    let host = Host::start(&[]);
    let desktop = host.init("desktop");
    desktop.write("photo", noise("photo", 50_000));
    desktop.shell("echo '*.private' > .hubignore; echo secret > tax.private");
    desktop.sync();
    let [second, thief] = ["second", "thief"].map(|name| host.recover(name, &desktop));
    let old_space = desktop.space();
    thief.shell("rm .hubignore; hub sync");

    follow_theft_guide(&host, &desktop, "backup");
    let status = desktop.shell("hub sync >&2 || true; hub status 2>&1 || true");
    assert!(status.contains("\"/tax.private\" is held"), "{status}");
    desktop.write(".hubignore", "*.private\n");
    for device in [&desktop, &second] {
        follow_theft_guide(&host, device, "mv ~");
    }
    follow_theft_guide(&host, &desktop, "hub init");
    let new = directory(&desktop, "new");
    new.assert_tree(&desktop.tree());
    new.write("later", "secret");
    let bob = host.join("bob", &new);
    assert_eq!(bob.read("tax.private"), None);
    new.shell("rm tax.private");

    // Plain commands on either computer give the thief nothing.
    second.shell(&format!("cd ~; hub clone {} new", new.invite()));
    assert_eq!(directory(&second, "new").read("later").unwrap(), "secret");
    let mut spaces = vec![old_space.clone(), new.space()];
    for device in [&desktop, &second] {
        device.shell(&format!(
            "cd ~; hub init other --host {}; echo secret > other/other
            hub -C other sync; hub member sync",
            host.url()
        ));
        spaces.push(directory(device, "other").space());
        device.write("misplaced", "secret");
        // A working directory would remember this folder.
        device.shell("hub log --folder ~/stolen-account >&2 || true");
        failure(&mut device.command(&["sync"]));
    }
    assert_eq!(loot(&thief, &spaces), "photo\n");

    thief.member(&["leave", "--force", "--space", &old_space]);
    follow_theft_guide(&host, &desktop, "host leave");
    assert_eq!(new.run(&["sync"])["synced"], true);
    bob.assert_tree(&new.tree());
}

/// Runs the steps of "If the account is not a founder" in `docs/theft.md`.
#[test]
#[ignore = "slow"]
fn a_removal_and_a_new_account_lock_out_a_stolen_member() {
    let host = Host::start(&[]);
    let founder = host.init("founder");
    founder.write("before", "known");
    let desktop = host.join("desktop", &founder);
    desktop.run(&["sync", "--host", &host.url()]);
    let thief = host.recover("thief", &desktop);

    founder.shell(&format!("hub member remove {}", desktop.account()));
    follow_theft_guide(&host, &desktop, "mv ~");
    desktop.shell(&format!(
        "cd ~; hub clone {} new; echo secret > new/later
        hub -C new sync --host {}; hub member sync",
        founder.invite(),
        host.url()
    ));
    founder.sync();
    assert_eq!(founder.read("later").unwrap(), "secret\n");
    assert_eq!(loot(&thief, &[founder.space()]), "before\n");

    follow_theft_guide(&host, &desktop, "host leave");
    assert_eq!(directory(&desktop, "new").run(&["sync"])["synced"], true);
}

/// Runs the steps of "Prepare for a theft" in `docs/theft.md`.
#[test]
#[ignore = "slow"]
fn a_device_with_its_own_account_can_be_locked_out() {
    let host = Host::start(&[]);
    let founder = host.init("founder");
    let [laptop, desktop] = ["laptop", "desktop"].map(|name| host.join(name, &founder));
    let copy = host.path("copy").display().to_string();
    desktop.run(&["sync", "--host", &host.url()]);
    desktop.member(&["mirror", "add", &copy]);
    laptop.shell("echo first > before; hub sync");

    let recovered = host.recover("recovered", &founder);
    recovered.shell(&format!("hub member remove {}; hub sync", laptop.account()));
    desktop.shell("echo secret > later; hub sync");
    laptop.write("forged", "forged");
    failure(&mut laptop.command(&["sync"]));
    assert_eq!(laptop.read("later"), None);

    // The folder does not depend on the founder's subscription, whose notices nobody sees.
    recovered.member(&["host", "leave", &host.url(), "--force"]);
    assert_eq!(desktop.run(&["sync"])["synced"], true);
    assert_eq!(desktop.shell("ls"), "before\nlater\n");
    desktop.member(&["sync"]);
    desktop.member(&["verify", "--all"]);
}
