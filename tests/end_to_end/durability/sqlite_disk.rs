//! A host on SQLite erases what it deletes, gives the space back, and survives a full disk,
//! another program's locks and a moved file.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use clock::UnixTime;
use minca_client::advanced::replica::Replica;
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use testkit::eventually;
use testkit::small_disk::SmallDisk;
use testkit::sqlite::Database;

use crate::support::{
    LOG, Process, RunningHost, Tenant, add_space, body, expect_failure, expect_success, holdfast,
    new_account_with_space, new_device, output_text, responds_with, try_sync,
};

/// The contents of the database file and its WAL.
fn database_bytes(data: &Path) -> Vec<u8> {
    let files = ["", "-wal"].map(|suffix| data.join(format!("{}{suffix}", store::DATABASE_FILE)));
    files
        .map(|file| std::fs::read(file).unwrap_or_default())
        .concat()
}

fn count_in_database(data: &Path, text: &str) -> usize {
    String::from_utf8_lossy(&database_bytes(data))
        .matches(text)
        .count()
}

/// Writes 300 records that contain `marker`, from 100 bytes to 30 kB, and returns their keys.
async fn write_records(url: &NodeUrl, device: &mut Replica, marker: &str) -> Vec<String> {
    let keys = (0..300).map(|number| {
        let text = format!("{marker}, number {number}. ").repeat(3 + number * number / 100);
        let version = device.create("app.note", body(&text), UnixTime::now());
        version.unwrap().key().to_owned()
    });
    let keys = keys.collect();
    eventually!(try_sync(url, device).await);
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_contents_leave_the_files_and_their_space_returns_while_the_host_runs() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let host = RunningHost::start(data, &[]);
    let [mut kept, mut removed] = [(); 2].map(|()| {
        let (account, space) = new_account_with_space(Visibility::Public);
        add_space(holdfast(data, "carry add"), &space);
        new_device(&account, &space)
    });
    write_records(&host.url, &mut removed, "in a removed space").await;
    let keys = write_records(&host.url, &mut kept, "in a deleted record").await;
    kept.create("app.note", body("still, wanted"), UnixTime::now())
        .unwrap();
    let markers = ["in a removed space", "in a deleted record"];
    assert!(
        markers
            .iter()
            .all(|marker| count_in_database(data, marker) > 300)
    );
    assert!(database_bytes(data).len() > 5 << 20);

    for key in keys {
        kept.delete(&key, UnixTime::now()).unwrap();
    }
    eventually!(try_sync(&host.url, &mut kept).await);
    let remove = format!("carry remove --delete {}", removed.space().id());
    expect_success(&mut holdfast(data, &remove));
    eventually!(markers.map(|marker| count_in_database(data, marker)) == [0; 2]);
    eventually!(database_bytes(data).len() < 2 << 20);
    assert_eq!(count_in_database(data, "still, wanted"), 1);
    assert!(host.stop());
    expect_success(&mut holdfast(data, "verify"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_devices_have_filled_allows_reads_a_restart_and_deletions_as_root() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path().join("disk"), 32);
    let command = |arguments: &str| -> Command {
        disk.in_namespace(&holdfast(&disk.folder().join("data"), arguments))
    };
    let flags = ["--lease-ttl=5s", "--bucket-flush-interval=1s"];
    let start = || Process::spawn(command("serve"), folder.path(), &flags).until_serving();
    let host = start();
    let [small, large] = [(); 2].map(|()| Tenant::add(command("carry add")));
    small.write(&host.url, "kept").await;

    let mut device = large.device();
    for _ in 0..200 {
        let text = "a large record. ".repeat(10_000);
        device
            .create("app.note", body(&text), UnixTime::now())
            .unwrap();
    }
    let filling = async {
        loop {
            assert!(!try_sync(&host.url, &mut device).await, "everything fitted");
        }
    };
    let is_full = async || responds_with(host.metrics_address, "/ready", 503, "disk is full").await;
    tokio::select! {
        () = filling => {}
        () = async { eventually!(is_full().await) } => {}
    }
    assert_eq!(small.read(&host.url).await, "kept");

    // Killed, so that the next start also has to recover the WAL.
    drop(host);
    let host = start();
    assert_eq!(small.read(&host.url).await, "kept");
    expect_success(&mut command(&format!(
        "carry remove --delete {}",
        large.space.id()
    )));
    small.write(&host.url, "later").await;
    eventually!(responds_with(host.metrics_address, "/ready", 200, "").await);
    eventually!(database_bytes(&disk.outside_path().join("data")).len() < 2 << 20);
    assert!(host.stop());
    let log = std::fs::read_to_string(folder.path().join(LOG)).unwrap();
    assert!(!log.contains("SQLite code 13"), "{log}");
    expect_success(&mut command("verify"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_small_transactions_do_not_fill_a_small_disk_with_their_wal_as_root() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path().join("disk"), 8);
    let command =
        |arguments: &str| disk.in_namespace(&holdfast(&disk.folder().join("data"), arguments));
    let host = Process::spawn(command("serve"), folder.path(), &[]).until_serving();
    // Each space adds a few kilobytes to the database, and about 100 kB to the WAL.
    let tenants: Vec<_> = (0..120)
        .map(|_| Tenant::add(command("carry add")))
        .collect();
    tenants[0].write(&host.url, "fits").await;
    assert!(host.stop());
    let log = std::fs::read_to_string(folder.path().join(LOG)).unwrap();
    assert!(!log.contains("SQLite code 13"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_passes_its_spaces_waiting_write_on_a_full_disk_as_root() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path().join("disk"), 64);
    let command =
        |arguments: &str| disk.in_namespace(&holdfast(&disk.folder().join("data"), arguments));
    let flags = ["--lease-ttl=5s"];
    let host = Process::spawn(command("serve"), folder.path(), &flags).until_serving();
    let tenant = Tenant::add(command("carry add"));
    let mut device = tenant.device();
    let unwanted = device.create("app.note", body("unwanted"), UnixTime::now());
    let unwanted = unwanted.unwrap().key().to_owned();
    eventually!(try_sync(&host.url, &mut device).await);
    let mut other = tenant.device();
    eventually!(try_sync(&host.url, &mut other).await);

    // Leave 3 MiB, of a reserve of 4 MiB.
    let filler = disk.outside_path().join("other files");
    let free = server::storage::volume::Volume::of(&disk.outside_path());
    let free = free.unwrap().unwrap().free as usize;
    std::fs::write(&filler, vec![1; free - (3 << 20)]).unwrap();
    device
        .create("app.note", body("waits"), UnixTime::now())
        .unwrap();
    other.delete(&unwanted, UnixTime::now()).unwrap();
    let deleting = async {
        eventually!(responds_with(host.metrics_address, "/ready", 503, "disk is full").await);
        eventually!(try_sync(&host.url, &mut other).await);
    };
    tokio::select! {
        () = async { while !try_sync(&host.url, &mut device).await {} } => panic!("it fitted"),
        () = deleting => {}
    }
    assert_eq!(tenant.read(&host.url).await, "");

    std::fs::remove_file(filler).unwrap();
    eventually!(try_sync(&host.url, &mut device).await);
    assert_eq!(tenant.read(&host.url).await, "waits");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_programs_long_read_is_named_instead_of_a_full_disk_as_root() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path().join("disk"), 16);
    let data = disk.folder().join("data");
    let command = |arguments: &str| disk.in_namespace(&holdfast(&data, arguments));
    let flags = ["--lease-ttl=5s"];
    let host = Process::spawn(command("serve"), folder.path(), &flags).until_serving();
    let tenant = Tenant::add(command("carry add"));

    let begin = |sql: &str| {
        let script = "import sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=60)
database.executescript(sys.argv[2])
print(flush=True)
input()";
        let mut python = Command::new("python3");
        python.args(["-c", script]);
        python.arg(data.join(store::DATABASE_FILE)).arg(sql);
        let mut python = disk.in_namespace(&python);
        let python = python.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = python.spawn().unwrap();
        holder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        holder
    };
    let mut writer = begin("BEGIN IMMEDIATE");
    let report = expect_failure(&mut command("doctor"));
    let cause = format!("process {} (python3) keeps a write", writer.id());
    assert!(report.contains(&cause), "{report}");
    writer.kill().unwrap();
    writer.wait().unwrap();

    let mut reader = begin("BEGIN; SELECT count(*) FROM spaces");
    let cause = format!("process {} (python3) keeps a read", reader.id());
    let report = output_text(&command("doctor").output().unwrap());
    assert!(report.contains(&cause), "{report}");

    let writing = async {
        loop {
            let mut device = tenant.device();
            let text = "a record. ".repeat(5_000);
            device
                .create("app.note", body(&text), UnixTime::now())
                .unwrap();
            try_sync(&host.url, &mut device).await;
        }
    };
    tokio::select! {
        () = writing => {}
        () = async { eventually!(responds_with(host.metrics_address, "/ready", 503, &cause).await) } => {}
    }
    let log = std::fs::read_to_string(folder.path().join(LOG)).unwrap();
    assert!(!log.contains("disk is full"), "{log}");

    reader.kill().unwrap();
    reader.wait().unwrap();
    tenant.write(&host.url, "later").await;
    eventually!(responds_with(host.metrics_address, "/ready", 200, "").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_whose_file_is_locked_or_moved_says_why_and_resumes() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let serve = holdfast(&data, "serve");
    let host = Process::spawn(serve, folder.path(), &["--lease-ttl=5s"]).until_serving();
    let tenant = Tenant::add(holdfast(&data, "carry add"));
    tenant.write(&host.url, "before").await;
    let responds = async |status, text: &str| {
        eventually!(responds_with(host.metrics_address, "/ready", status, text).await);
    };

    let database = Database::open(&data);
    database.execute("BEGIN IMMEDIATE").await;
    let holder = format!("The lock belongs to process {} (", std::process::id());
    let log = || std::fs::read_to_string(folder.path().join(LOG)).unwrap();
    eventually!(log().contains(&holder));
    drop(database);
    responds(200, "").await;

    let file = data.join(store::DATABASE_FILE);
    let aside = folder.path().join("aside");
    std::fs::rename(&file, &aside).unwrap();
    responds(503, "was moved").await;
    expect_failure(&mut holdfast(&data, "bucket pause"));
    let report = expect_failure(&mut holdfast(&data, "doctor"));
    assert!(report.contains("was moved"), "{report}");
    assert!(report.contains("put holdfast.sqlite back"), "{report}");
    assert!(!file.exists());

    std::fs::rename(&aside, &file).unwrap();
    responds(200, "").await;
    tenant.write(&host.url, "later").await;
    assert_eq!(tenant.read(&host.url).await, "before,later");
    assert!(host.stop());

    let rewind = "DELETE FROM _sqlx_migrations WHERE version > 4";
    Database::open(&data).execute(rewind).await;
    let report = expect_failure(&mut holdfast(&data, "doctor"));
    assert!(
        report.contains("restart the host with this release"),
        "{report}"
    );
    assert!(!report.contains("invalid"), "{report}");
}
