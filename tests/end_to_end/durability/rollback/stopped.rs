//! A SQLite backup is put back while the host is stopped.

use minca_client::advanced::replica::cutoff;
use minca_client::{Account, SystemRandomness, access};
use minca_record::constitution::Visibility;
use server::roles::{Host, HostError, LinkKind};
use server::storage::{StorageError, recovery};
use testkit::eventually;

use super::ROLLBACKS;
use crate::support::{
    FileFixture, Initiator, Kit, assert_not_a_reader, back_up, body, content, execute, member,
    new_account_with_space, now, roll_back, sweep, verify,
};

/// Stops the host and expects `verify` to pass with these numbers of spaces, versions and files.
async fn assert_consistent(kit: &mut Kit, expected: (u64, u64, u64)) {
    kit.stop().await;
    let report = verify(&kit.config(), &[]).await;
    assert!(
        report.is_consistent() && report.pending_restores == 0,
        "{report:?}"
    );
    assert_eq!((report.spaces, report.versions, report.files), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_files_and_spaces_are_recovered_each_time_a_backup_is_restored() {
    let mut fixture = FileFixture::start(&[]).await;
    fixture.upload(&content(10)).await;
    back_up(&fixture.kit).await;
    let file = fixture.upload(&content(2_000)).await;
    fixture
        .kit
        .host_space(&new_account_with_space(Visibility::Public).1)
        .await;
    for _ in 0..2 {
        roll_back(&mut fixture.kit).await;
        let report = verify(&fixture.kit.config(), &[]).await;
        assert!(report.rolled_back && !report.is_consistent());
        fixture.kit.restart().await;
        fixture.kit.until_restored(2).await;
        assert!(
            fixture
                .kit
                .metrics()
                .await
                .contains(&format!("{ROLLBACKS} 1\n"))
        );
        assert_consistent(&mut fixture.kit, (2, 2, 2)).await;
    }
    fixture.kit.restart().await;
    assert!(
        fixture
            .kit
            .metrics()
            .await
            .contains(&format!("{ROLLBACKS} 0\n"))
    );
    assert_eq!(fixture.download(&file).await, content(2_000));
    let warnings = fixture.kit.finish_with_warnings().await;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("rollback detected"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_restore_and_the_scrubber_do_not_depend_on_the_checkpoint() {
    let mut fixture = FileFixture::start(&[]).await;
    back_up(&fixture.kit).await;
    fixture.upload(&content(2_000)).await;
    let config = fixture.kit.config();
    let kit = &mut fixture.kit;
    for (method, checkpoint) in [("repair", 1_000), ("restore", 2_000), ("scrub", 3_000)] {
        roll_back(kit).await;
        execute(
            kit,
            format!("UPDATE watermark SET checkpoint = {checkpoint}"),
        )
        .await;
        let report = verify(&config, &[]).await;
        assert!(!report.rolled_back && !report.is_consistent(), "{report:?}");
        assert_eq!((report.orphaned_segments, report.orphaned_files), (0, 0));
        match method {
            "repair" => assert!(verify(&config, &["--repair"]).await.is_consistent()),
            "restore" => assert_eq!(
                recovery::restore(&config, false).await.unwrap().scheduled,
                1
            ),
            _ => execute(kit, "UPDATE spaces SET scrubbed_at = 0".into()).await,
        }
        kit.restart().await;
        // `verify --repair` has finished its restore.
        kit.until_restored(usize::from(method != "repair")).await;
        assert_consistent(kit, (1, 1, 1)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_recovery_is_resumed() {
    let mut fixture = FileFixture::start(&[]).await;
    back_up(&fixture.kit).await;
    fixture.upload(&content(10)).await;
    let kit = &mut fixture.kit;
    kit.host_space(&new_account_with_space(Visibility::Public).1)
        .await;
    for step in [
        "UPDATE OF restore_priority ON spaces",
        "INSERT ON spaces",
        "UPDATE ON watermark WHEN NOT new.recovering",
    ] {
        roll_back(kit).await;
        let fault =
            format!("CREATE TRIGGER fault BEFORE {step} BEGIN SELECT raise(ABORT, ''); END");
        execute(kit, fault).await;
        let started = Box::pin(Host::start(&kit.config(), LinkKind::Channel)).await;
        assert!(
            matches!(started, Err(HostError::Storage(StorageError::Recovery(_)))),
            "{step}"
        );
        execute(kit, "DROP TRIGGER fault".into()).await;
        eventually!(store::lock_folder(&kit.config().data).is_ok());
        kit.restart().await;
        kit.until_restored(2).await;
        assert_consistent(kit, (2, 1, 1)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_rows_neither_delete_nor_hide_objects() {
    let mut fixture = FileFixture::start(&[]).await;
    fixture.upload(&content(10)).await;
    back_up(&fixture.kit).await;
    fixture.upload(&content(20)).await;
    let kit = &mut fixture.kit;
    for stale in [
        // The segment was compacted, and the file deleted and uploaded again.
        "UPDATE segments SET writer = zeroblob(16); UPDATE files SET writer = zeroblob(16)",
        // A segment and a file were about to be deleted, and were written again under the same
        // keys.
        "INSERT INTO replaced_segments (space, counter, writer, name)
             SELECT space, counter, writer, name FROM segments;
         DELETE FROM segments;
         UPDATE files SET stage = 4, is_complete = 0, since = 0;
         UPDATE spaces SET file_bytes = 0, files_to_delete_since = 0, needs_compaction_since = 0",
        // The space was removed, or being deleted, and was hosted again.
        "UPDATE spaces SET is_hosted = 0, by_operator = 0, delete_at = 0, retain_until = 0",
        "UPDATE spaces SET is_hosted = 0, by_operator = 0, deleting_since = 0, is_deletion_confirmed = 1; \
         DELETE FROM records",
    ] {
        roll_back(kit).await;
        execute(kit, stale.into()).await;
        kit.restart().await;
        kit.until_restored(1).await;
        assert_consistent(kit, (1, 2, 2)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_members_and_removed_spaces_stay_removed() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    let (_, removed) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    kit.host_space(&removed).await;
    let guest = Account::new(&mut SystemRandomness).unwrap();
    let mut founder = kit.device(&account, &space, Initiator::Device);
    let mut device = kit.device(&guest, &space, Initiator::Device);
    let did = guest.did().to_string();
    founder
        .write(access::assign(&did, "editor"), now())
        .unwrap();
    kit.sync(&mut founder).await;
    kit.sync(&mut device).await;
    back_up(&kit).await;

    let cutoff = cutoff::for_account(&founder, &guest.did());
    founder.write(access::remove(&did, cutoff), now()).unwrap();
    founder.key_writer().change_key(now()).unwrap();
    founder.create("app.note", body("later"), now()).unwrap();
    kit.sync(&mut founder).await;
    assert!(
        kit.host()
            .control()
            .unhost_space(removed.id())
            .await
            .unwrap()
    );
    roll_back(&mut kit).await;

    kit.restart().await;
    assert_not_a_reader(&kit.url(), &mut device).await;
    kit.until_restored(1).await;
    kit.sync(&mut founder).await;
    assert_eq!(kit.hosted_spaces().await.len(), 1);
    // The removed space is retained, so it is verified too.
    assert_consistent(&mut kit, (2, founder.store().len() as u64, 0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_made_after_the_backup_is_recovered() {
    let mut kit = Kit::start().await;
    back_up(&kit).await;
    let folder = tempfile::tempdir().unwrap();
    let device = folder.path().join("device");
    let url = kit.http_url();
    member(&device, &["init"]).await;
    member(&device, &["found", "Notes"]).await;
    member(&device, &["host", "use", &url]).await;
    roll_back(&mut kit).await;

    kit.restart().await;
    kit.until_restored(3).await;
    assert!(sweep(&kit).await.ran);
    assert_eq!(kit.hosted_spaces().await.len(), 3);
    assert!(kit.finish_with_warnings().await[0].contains("subscriptions=1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_checkpoints_cause_one_recovery() {
    let mut kit = FileFixture::start(&[]).await.kit;
    kit.stop().await;
    for slot in 0..16 {
        std::fs::write(
            kit.bucket().join(format!("host/checkpoint/{slot}")),
            "1 damaged",
        )
        .unwrap();
    }
    for count in [1, 0] {
        kit.restart().await;
        assert!(
            kit.metrics()
                .await
                .contains(&format!("{ROLLBACKS} {count}\n"))
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_is_backed_up_together_with_its_file() {
    let mut fixture = FileFixture::start(&["--bucket-flush-interval=300s"]).await;
    fixture.upload(&content(2_000)).await;
    eventually!(
        fixture
            .kit
            .metrics()
            .await
            .contains("minca_host_segments_written_total 1\n")
    );
}
