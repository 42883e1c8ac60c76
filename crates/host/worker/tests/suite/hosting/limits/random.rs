//! Whatever happens to plans, quotas and payers, a new device can read everything that a device has
//! counted as kept. A full, a shallow and a partial copy take turns, and may leave right after a
//! write.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, key, space};
use testkit::sync_client::CopyKind;

use super::device::Device;
use super::{QUOTA, skip, start, start_in};
use crate::hosting::fixture::Account;

const STEPS: usize = 24;

/// Returns the numbers of writes that were kept, and that stayed pending at some time.
async fn run(seed: u64) -> (usize, usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fixture = start().await;
    let mut founder = Account::new(1);
    let mut guest = Account::new(2);
    let keys = [
        founder.key.clone(),
        key(100 + 2 * seed),
        key(101 + 2 * seed),
    ];
    let shared = space(&keys.each_ref(), &[&guest.key]);

    fixture.attach(&founder).await;
    fixture
        .pay_for(&founder, if rng.random() { 10 } else { -100 })
        .await;
    fixture.host_space(&mut founder, &shared).await;
    fixture.attach(&guest).await;

    let mut kinds = CopyKind::ALL;
    kinds.shuffle(&mut rng);
    let mut devices = [0, 1, 2].map(|index| Device::with_copy(kinds[index], &keys[index], &shared));
    let mut device = &mut devices[0];
    let mut guest_pass = None;
    let mut most_pending = 0;
    device.connect(&mut fixture, 10).await;

    for connection in (11..).step_by(2).take(STEPS) {
        let payer = if rng.random_ratio(3, 4) {
            &founder
        } else {
            &guest
        };
        match rng.random_range(0..6) {
            0 => {
                fixture
                    .pay_for(payer, [10, -1, -100, -100][rng.random_range(0..4)])
                    .await
            }
            1 => {
                fixture
                    .set_quota(
                        payer,
                        [None, Some(1), Some(3 * QUOTA)][rng.random_range(0..3)],
                    )
                    .await
            }
            2 if rng.random_ratio(1, 3) => {
                let version = match guest_pass.take() {
                    Some(pass) => guest.signer.write(&Draft::after(&pass, None)),
                    None => guest_pass.insert(guest.pass(&shared, None)).clone(),
                };
                fixture.push(connection + 1, &guest, &version).await;
            }
            3 if rng.random_ratio(1, 3) => {
                fixture = start_in(fixture.stop().await).await;
                device.connect(&mut fixture, connection).await;
            }
            4 | 5 => {
                device.leave(&mut fixture).await;
                device = &mut devices[rng.random_range(0..kinds.len())];
                device.connect(&mut fixture, connection).await;
                device.finish_upload(&mut fixture).await;
            }
            _ => {}
        }

        // A space notices a change only after a minute, or when it is asked for room.
        skip([0, 7, 61][rng.random_range(0..3)]).await;
        let is_online = rng.random();
        for _ in 0..rng.random_range(1..=2) {
            let bytes = [100, 100, 400_000][rng.random_range(0..3)];
            let file_bytes = [0, 0, 1_000, 1_200_000][rng.random_range(0..4)];
            if is_online {
                device.push(&mut fixture, bytes, file_bytes).await;
            } else {
                device.write_offline(bytes, file_bytes);
            }
        }

        if !is_online || rng.random_ratio(1, 3) {
            device.leave(&mut fixture).await;
            skip(7).await;
            device.connect(&mut fixture, connection + 1_000).await;
        }
        device.finish_upload(&mut fixture).await;
        most_pending = most_pending.max(device.pending().len());
    }

    let kept: Vec<_> = devices.iter().flat_map(Device::kept).collect();
    let mut reader = Device::with_copy(kinds[0], &key(50), &shared);
    reader.connect(&mut fixture, 9).await;
    for (id, file) in &kept {
        reader.wait_for(&mut fixture, *id).await;
        if let Some(file) = file {
            reader.download(&mut fixture, *file).await;
        }
    }
    (kept.len(), most_pending)
}

#[allow(clippy::print_stdout, reason = "a failure shows its seed")]
async fn run_all(seeds: Range<u64>) {
    let mut kept = 0;
    let mut pending = 0;
    for seed in seeds {
        println!("seed {seed}");
        let counts = Box::pin(run(seed)).await;
        kept += counts.0;
        pending += counts.1;
    }
    assert!(kept > 0 && pending > 0, "{kept} kept, {pending} pending");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn everything_that_a_device_counts_as_kept_can_be_read() {
    run_all(0..2).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn many_seeds_keep_everything_readable_that_a_device_counts_as_kept() {
    run_all(2..testkit::sample_or_all(6, 22)).await;
}
