//! Uploads while other tenants hold the upload budget.

use minca_record::files::ChunkList;
use minca_sync::message::{write_file_bytes, write_file_done};
use testkit::eventually_eq;

use super::*;

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_small_file_is_stored_beside_50_stalled_uploads() {
    let document = file_contents(20_000, 1);
    let config = WorkerConfig {
        file_memory: 64 << 20,
        ..config()
    };
    let mut fixture = Fixture::start(config, std::slice::from_ref(&document)).await;

    // Each tenant sends the chunk list of a film, and then nothing.
    let list = ChunkList::from_digests(PART as u64, vec![0; 20 * 32]).unwrap();
    let host = &mut fixture.host;
    for tenant in 10..60 {
        let space = space(&[&key(tenant)], &[]);
        host.host_space(&space).await;
        host.front.join(tenant, space.id(), key(tenant).did()).await;
        let mut signer = VersionSigner::new(key(tenant), &space);
        let version = crate::support::version_with_file(&mut signer, &list);
        host.front.push(tenant, &version).await;
        let want = loop {
            if let Message::WantFile(want) = host.front.next_sync(tenant).await {
                break want;
            }
        };
        let bytes = |out: &mut Vec<u8>| {
            write_file_bytes(out, want.id, &want.file, Part::List, 0, list.as_bytes());
        };
        host.front.send_sync(tenant, bytes).await;
        let done = |out: &mut Vec<u8>| write_file_done(out, want.id, &want.file, &[]);
        host.front.send_sync(tenant, done).await;
    }
    // Seven eighths of the budget hold 11 parts.
    eventually_eq!(host.limit_hits("upload_memory"), 50 - 11);

    let names = [named_file(&document)];
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;

    assert_eq!(fixture.host.limit_hits("upload_memory"), 50 - 11);
    let timeouts = fixture
        .host
        .metrics
        .file_fetches
        .with_label_values(&["timeout"]);
    assert_eq!(timeouts.get(), 0);
}
