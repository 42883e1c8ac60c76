//! Whatever happens to plans, quotas and payers, a new device can read everything that a device has
//! counted as kept.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, key, space};

use super::device::Device;
use super::{QUOTA, skip, start, start_in};
use crate::hosting::fixture::{Account, Fixture};

const STEPS: usize = 24;

/// Returns the numbers of writes that were kept, and that stayed pending at some time.
async fn run(seed: u64) -> (usize, usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fixture = start().await;
    let mut founder = Account::new(1);
    let mut guest = Account::new(2);
    let shared = space(&[&founder.key], &[&guest.key]);
    fixture.attach(&founder).await;
    fixture
        .pay_for(&founder, if rng.random() { 10 } else { -100 })
        .await;
    fixture.host_space(&mut founder, &shared).await;
    fixture.attach(&guest).await;
    let mut device = Device::new(&founder.key, &shared);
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
        if !is_online {
            fixture.host.front.disconnect(device.connection).await;
            skip(7).await;
            device.connect(&mut fixture, connection + 1_000).await;
        }
        device.finish_upload(&mut fixture).await;
        most_pending = most_pending.max(device.pending.len());
    }
    assert_readable(&mut fixture, &mut device, &shared, seed).await;
    (device.kept().len(), most_pending)
}

async fn assert_readable(
    fixture: &mut Fixture,
    device: &mut Device,
    space: &minca_record::constitution::Constitution,
    seed: u64,
) {
    let kept = device.kept();
    device.run_until(fixture, Device::has_uploaded).await;
    let mut reader = Device::new(&key(50), space);
    reader.connect(fixture, 9).await;
    for (id, file) in kept {
        reader.want(fixture, &[id]).await;
        assert_eq!(reader.next_versions(fixture).await, [id], "seed {seed}");
        if let Some(file) = file {
            reader.download(fixture, file).await;
        }
    }
}

async fn run_all(seeds: Range<u64>) {
    let mut kept = 0;
    let mut pending = 0;
    for seed in seeds {
        let counts = Box::pin(run(seed)).await;
        kept += counts.0;
        pending += counts.1;
    }
    assert!(kept > 0 && pending > 0, "{kept} kept, {pending} pending");
}

#[tokio::test]
async fn everything_that_a_device_counts_as_kept_can_be_read() {
    run_all(0..2).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn everything_that_a_device_counts_as_kept_can_be_read_for_many_seeds() {
    run_all(2..22).await;
}
