//! Ordinary broken set-ups, in which `doctor` must name the cause.

use std::path::Path;
use std::process::Command;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use testkit::eventually;
use testkit::minio_server::{Minio, OWNER};
use testkit::postgres_server::Server;
use testkit::small_disk::SmallDisk;
use testkit::smtp_server::{Security, SmtpServer};

use crate::support::{
    LOG, Process, RunningHost, Tenant, expect_failure, expect_success, holdfast, member,
    output_text, scrape_metrics, try_member,
};

/// The line of the check `name`.
#[track_caller]
fn line(doctor: &mut Command, name: &str) -> String {
    let text = output_text(&doctor.output().unwrap());
    let is_wanted = |line: &&str| line.get(6..).is_some_and(|rest| rest.starts_with(name));
    text.lines().find(is_wanted).expect(&text).to_owned()
}

#[track_caller]
fn assert_line(doctor: &mut Command, status: &str, name: &str, cause: &str) {
    let line = line(doctor, name);
    assert!(line.starts_with(status) && line.contains(cause), "{line}");
}

fn logged(data: &Path) -> String {
    std::fs::read_to_string(data.join(LOG)).unwrap()
}

#[test]
fn a_default_host_has_its_backup_on_the_same_disk_and_is_told_a_command_that_works() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let _host = RunningHost::start(&data, &[]);
    assert_line(
        &mut holdfast(&data, "doctor"),
        "warn",
        "backups",
        "same disk",
    );
    let advice = line(&mut holdfast(&data, "doctor"), "consistency");
    let command = advice
        .split('`')
        .nth(1)
        .unwrap()
        .trim_start_matches("holdfast ");
    expect_success(&mut holdfast(&data, command));
}

#[tokio::test]
async fn a_disk_is_reported_before_it_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path().join("disk"), 2_000);
    let mut fill = Command::new("fallocate");
    expect_success(
        fill.args(["-l", "1820MiB"])
            .arg(disk.outside_path().join("other")),
    );

    let command = |name| disk.in_namespace(&holdfast(&disk.folder().join("data"), name));
    let host = Process::spawn(command("serve"), folder.path(), &[]).until_serving();
    assert_line(&mut command("doctor"), "warn", "data folder", "% full");
    let series = r#"minca_host_setup_fault{cause="disk"} 1"#;
    eventually!(scrape_metrics(host.metrics_address).await.contains(series));
    assert_eq!(logged(folder.path()).matches("nearly full").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_clock_is_noticed_from_the_devices_requests() {
    testkit::services::require("faketime");
    let folder = tempfile::tempdir().unwrap();
    let [data, device] = ["data", "device"].map(|name| folder.path().join(name));
    let library =
        expect_success(Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]));
    let slow = |arguments| {
        let mut command = holdfast(&data, arguments);
        command
            .env("LD_PRELOAD", library.trim())
            .env("FAKETIME", "-10m");
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command
    };
    let flags = ["--hosting-enabled=true", "--hosting-free=true"];
    let host = Process::spawn(slow("serve"), &data, &flags).until_serving();
    assert_line(&mut slow("doctor"), "ok", "clock", "no other clock");

    member(&device, &["init"]).await;
    let subscribe = ["host", "use", &format!("http://{}", host.address)];
    assert!(try_member(&device, &subscribe).await.is_err());
    assert_line(&mut slow("doctor"), "warn", "clock", "NTP");
    assert!(logged(&data).contains("NTP"));
}

#[tokio::test]
async fn a_mail_server_that_delivers_nothing_fails_the_check() {
    let folder = tempfile::tempdir().unwrap();
    let doctor = |url: &str| {
        let mut command = holdfast(folder.path(), "doctor --mail-from=host@host.example");
        command.args(["--hosting-enabled=true", "--hosting-url=https://localhost"]);
        command.env("HOLDFAST_MAIL_URL", url);
        command
    };
    let server = SmtpServer::start(Security::None);
    assert_line(&mut doctor(&server.url()), "ok", "mail", "recipient");
    server.refuse_recipients(Some(554)).await;
    assert_line(
        &mut doctor(&server.url()),
        "fail",
        "mail",
        "refuses to deliver",
    );
    assert!(server.mails().await.is_empty());

    let server = SmtpServer::start(Security::Tls);
    let url = server.url().replace("smtps://", "smtp://");
    assert_line(&mut doctor(&url), "fail", "mail", "smtps://");
}

#[test]
fn a_certificate_without_its_intermediate_is_reported_even_if_this_machine_trusts_that() {
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let new_key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(authority("root"), new_key()).unwrap();
    let middle = CertifiedIssuer::signed_by(authority("middle"), new_key(), &root).unwrap();
    let key = new_key();
    let leaf = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let [by_middle, by_root] =
        [&middle, &root].map(|issuer| leaf.signed_by(&key, issuer).unwrap().pem());

    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    write("key.pem", &key.serialize_pem());
    write("trusted.pem", &(root.pem() + &middle.pem()));
    for (chain, status, cause) in [
        (by_middle.clone(), "warn", "intermediate"),
        (by_middle + &middle.pem(), "ok", "valid"),
        (by_root, "ok", "valid"),
    ] {
        write("chain.pem", &chain);
        let flags = "--tls-certificate-file=chain.pem --tls-key-file=key.pem";
        let mut doctor = holdfast(Path::new("data"), &format!("doctor {flags}"));
        doctor
            .current_dir(folder.path())
            .env("SSL_CERT_FILE", "trusted.pem");
        assert_line(&mut doctor, status, "certificate", cause);
    }
}

#[test]
fn a_database_on_another_address_needs_tls_unless_the_url_says_otherwise() {
    let server = Server::with_default_wal();
    let folder = tempfile::tempdir().unwrap();
    let migrate = |url: &str| {
        let mut command = holdfast(folder.path(), "migrate");
        command.env("HOLDFAST_STORE_URL", url);
        command
    };
    expect_success(&mut migrate(&server.url()));

    // This is no loopback address, but Linux connects it to this machine.
    let remote = server.url().replace("127.0.0.1", "0.0.0.0");
    let refusal = expect_failure(&mut migrate(&remote));
    assert!(refusal.contains("sslmode=disable"), "{refusal}");
    expect_success(&mut migrate(&format!("{remote}?sslmode=disable")));
    expect_success(migrate(&remote).env("PGSSLMODE", "prefer"));
}

/// A host's settings for a new bucket of MinIO.
pub(super) struct OnMinio {
    pub(super) minio: Minio,
    pub(super) folder: tempfile::TempDir,
}

impl OnMinio {
    pub(super) fn new() -> OnMinio {
        let minio = Minio::start();
        assert!(minio.client("mc mb server/host").status.success());
        let folder = tempfile::tempdir().unwrap();
        OnMinio { minio, folder }
    }

    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = holdfast(&self.folder.path().join("data"), arguments);
        command.envs([
            ("HOLDFAST_BUCKET_URL", "s3://host"),
            ("HOLDFAST_BUCKET_ENDPOINT", &self.minio.endpoint()),
            ("HOLDFAST_BUCKET_ALLOW_HTTP", "true"),
            ("HOLDFAST_BUCKET_KEY_ID", OWNER.0),
            ("HOLDFAST_BUCKET_SECRET", OWNER.1),
        ]);
        command
    }

    fn serve(&self) -> RunningHost {
        Process::spawn(self.command("serve"), &self.folder.path().join("data"), &[]).until_serving()
    }
}

#[test]
fn a_versioned_bucket_needs_rules_for_delete_markers_and_checkpoints() {
    let host = OnMinio::new();
    let after = |script: &str, status, cause| {
        let output = host.minio.client(script);
        assert!(output.status.success(), "{output:?}");
        assert_line(&mut host.command("doctor"), status, "bucket", cause);
    };
    let add = "mc ilm rule add server/host";
    after(
        "mc version enable server/host",
        "warn",
        "old versions of all",
    );
    after(
        &format!("{add} --noncurrent-expire-days 30"),
        "warn",
        "delete markers stay",
    );
    after(
        &format!("{add} --expire-delete-marker"),
        "warn",
        "host/checkpoint/",
    );
    after(
        &format!("{add} --prefix host/checkpoint/ --noncurrent-expire-days 1"),
        "ok",
        "work",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_with_a_flipped_bit_is_deferred_and_not_taken_for_throttling() {
    let host = OnMinio::new();
    let running = host.serve();
    let [damaged, intact] = [(); 2].map(|()| Tenant::add(host.command("carry add")));
    for tenant in [&damaged, &intact] {
        tenant.write(&running.url, "a").await;
    }
    assert!(running.stop());

    let document = format!("host/carried/{}.json", damaged.space.id());
    host.minio.damage(&format!("host/{document}"));
    std::fs::remove_file(host.folder.path().join("data").join(store::DATABASE_FILE)).unwrap();
    expect_success(&mut host.command("bucket take-over"));
    let text = expect_failure(&mut host.command("restore"));
    assert!(
        text.contains(&document) && text.contains("intact copies"),
        "{text}"
    );
    assert_eq!(intact.read(&host.serve().url).await, "a");
}
