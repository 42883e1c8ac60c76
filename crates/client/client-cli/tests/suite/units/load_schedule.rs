//! Tests of `src/load/schedule.rs`.

use std::time::Duration;

use client_cli::load::schedule::Schedule;
use proptest::prelude::*;

fn schedule() -> impl Strategy<Value = Schedule> {
    (0u32..3000, 1u32..=200, 1u32..20).prop_map(|(rate, batch_size, seconds)| Schedule {
        rate,
        batch_size,
        seconds,
    })
}

proptest! {
    #[test]
    fn the_schedule_stays_within_one_message_of_the_rate(
        schedule in schedule(),
        milliseconds in 0u64..20_000,
    ) {
        let at = Duration::from_millis(milliseconds);
        let due: u64 = (0..schedule.messages())
            .take_while(|number| schedule.due(*number) <= at)
            .map(|number| schedule.versions_in(number))
            .sum();
        let steady = (u64::from(schedule.rate) * milliseconds / 1000).min(schedule.versions());
        prop_assert!(due >= steady && due <= steady + u64::from(schedule.batch_size));
    }

    #[test]
    fn every_version_is_scheduled_once_within_the_duration(
        schedule in schedule(),
        sockets in 1u32..9,
    ) {
        let mut numbers: Vec<u64> = (0..sockets)
            .flat_map(|socket| schedule.socket_messages(socket, sockets))
            .collect();
        numbers.sort_unstable();
        prop_assert_eq!(&numbers, &(0..schedule.messages()).collect::<Vec<_>>());
        let versions: u64 = numbers.iter().map(|number| schedule.versions_in(*number)).sum();
        prop_assert_eq!(versions, schedule.versions());
        let end = Duration::from_secs(schedule.seconds.into());
        prop_assert!(numbers.iter().all(|number| schedule.due(*number) < end));
    }
}

#[test]
fn a_rate_of_three_a_second_has_no_drift() {
    let schedule = Schedule {
        rate: 3,
        batch_size: 1,
        seconds: 3000,
    };
    assert_eq!(schedule.due(0), Duration::ZERO);
    assert_eq!(schedule.due(1), Duration::from_nanos(333_333_333));
    assert_eq!(schedule.due(3 * 2999), Duration::from_secs(2999));
}

#[test]
fn the_last_batch_has_the_remainder() {
    let schedule = Schedule {
        rate: 250,
        batch_size: 200,
        seconds: 3,
    };
    let counts: Vec<u64> = (0..schedule.messages())
        .map(|n| schedule.versions_in(n))
        .collect();
    assert_eq!(counts, [200, 200, 200, 150]);
    assert_eq!(schedule.due(1), Duration::from_millis(800));
    assert_eq!(schedule.versions_in(4), 0);
}
