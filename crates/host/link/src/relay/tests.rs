//! Tests of the relay's decisions. The engine's `moves` simulation runs it against real engines.

use std::assert_matches;

use minca_record::content_id::ContentId;
use minca_sync::message::{Holds, add_checks_files, write_hello, write_stored};
use minca_sync::shallow::Depth;

use super::*;
use crate::interests_digest;

const HOST: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
const CONNECTION: ConnectionId = ConnectionId(1);

fn sync(members: &str) -> Bytes {
    format!(r#"{{"type":"sync","payload":{{"v":8,{members}}}}}"#).into()
}

fn hello(sum: char, members: &str) -> Bytes {
    let sum = sum.to_string().repeat(32);
    sync(&format!(
        r#""type":"hello","sums":{{"notes":"{sum}"}}{members}"#
    ))
}

fn write(size: usize) -> Bytes {
    let body = "x".repeat(size);
    sync(&format!(
        r#""type":"push-update","version":{{"collection":"notes","body":"{body}"}}"#
    ))
}

fn want_file() -> Bytes {
    let hash = "a".repeat(64);
    sync(&format!(
        r#""type":"want-file","id":7,"hash":"{hash}","chunks":[0,0]"#
    ))
}

fn ticket(number: u64) -> Signal {
    Signal::Ticket(number, Some(Bytes::from("ticket")))
}

fn parking() -> Box<Parking> {
    Box::new(Parking {
        stamp: [1; 16],
        interests: interests_digest(&Holds::All, Depth::Full, false),
        reply: hello('a', r#","reply":true"#),
        is_silent: false,
        payer: 2,
    })
}

fn attached() -> Relay {
    let mut relay = Relay::new(Did::parse(HOST).unwrap());
    relay.on_signal(ticket(1));
    relay
}

fn parked(now: Instant) -> Relay {
    parked_with(parking(), now)
}

fn parked_with(parking: Box<Parking>, now: Instant) -> Relay {
    let mut relay = attached();
    relay.on_signal(Signal::Park(parking));
    assert!(relay.should_leave(now));
    relay.leave(0).unwrap();
    assert_matches!(relay.request(), Some(Request::Watch { .. }));
    relay.on_admitted();
    relay
}

/// Takes the device's messages that may be sent to the worker now.
fn forwarded(relay: &mut Relay) -> Vec<Bytes> {
    let sent = std::iter::from_fn(|| relay.next_for_worker(CONNECTION));
    let messages = sent.filter_map(|message| match message {
        ToWorker::Message { bytes, .. } => Some(bytes),
        _ => None,
    });
    messages.collect()
}

fn send(relay: &mut Relay, message: &Bytes, now: Instant) {
    relay.on_input(message.clone(), now);
    assert_eq!(forwarded(relay), std::slice::from_ref(message));
}

fn crash(relay: &mut Relay, now: Instant) -> Result<(), Close> {
    relay.on_signal(Signal::Lost);
    assert!(relay.should_leave(now));
    relay.leave(0)
}

#[test]
fn a_withdrawal_that_overtook_its_ticket_still_counts() {
    let mut relay = attached();
    relay.on_signal(Signal::Ticket(4, None));
    relay.on_signal(ticket(3));
    assert_eq!(crash(&mut relay, Instant::now()), Err(Close::InternalError));
}

#[test]
fn uncredited_writes_and_hellos_precede_later_input_at_the_next_worker() {
    let now = Instant::now();
    let mut relay = attached();
    let credited = write(1);
    send(&mut relay, &credited, now);
    relay.on_signal(Signal::Credit(credited.len()));
    let messages = [write(2), hello('a', ""), write(3)];
    send(&mut relay, &messages[0], now);
    send(&mut relay, &messages[1], now);
    crash(&mut relay, now).unwrap();
    relay.on_input(messages[2].clone(), now);
    assert!(relay.has_held_writes() && forwarded(&mut relay).is_empty());
    assert_eq!(relay.urgency(), Urgency::Urgent);
    relay.on_admitted();
    assert_eq!(forwarded(&mut relay), messages);
}

#[test]
fn a_steady_writer_survives_a_hung_worker() {
    let now = Instant::now();
    let mut relay = attached();
    let writes = vec![write(8_000); 60];
    for message in &writes {
        send(&mut relay, message, now);
    }
    crash(&mut relay, now).unwrap();
    relay.on_admitted();
    assert_eq!(forwarded(&mut relay), writes);
}

#[test]
fn a_write_is_resent_only_once() {
    let now = Instant::now();
    let mut relay = attached();
    for is_credited in [true, false] {
        send(&mut relay, &write(1), now);
        crash(&mut relay, now).unwrap();
        relay.on_admitted();
        assert_eq!(forwarded(&mut relay), [write(1)]);
        if is_credited {
            relay.on_signal(Signal::Credit(write(1).len()));
        }
    }
    assert!(crash(&mut relay, now).is_err());
}

#[test]
fn an_uncredited_message_that_cannot_be_repeated_closes_the_socket() {
    let now = Instant::now();
    let who = Bytes::from(r#"{"type":"who","payload":{}}"#);
    let want = sync(r#""type":"want","id":1,"ids":[]"#);
    let answer = sync(r#""type":"versions","id":1,"versions":[]"#);
    for message in [who, want, answer, want_file(), write(70_000)] {
        let mut relay = attached();
        send(&mut relay, &message, now);
        // Credit for a later message can arrive first.
        send(&mut relay, &write(1), now);
        relay.on_signal(Signal::Credit(write(1).len()));
        assert!(crash(&mut relay, now).is_err());
    }
}

#[test]
fn a_previous_owner_is_sent_nothing_and_may_finish_until_its_deadline() {
    let now = Instant::now();
    let deadline = now + Duration::from_secs(2);
    let mut relay = attached();
    send(&mut relay, &write(1), now);
    relay.on_input(write(2), now);
    relay.on_signal(Signal::Moved(deadline));
    assert!(forwarded(&mut relay).is_empty());
    assert!(!relay.should_leave(now) && relay.should_leave(deadline));
    relay.on_signal(Signal::Credit(write(1).len()));
    assert!(relay.should_leave(now));
    relay.leave(0).unwrap();
    relay.on_admitted();
    assert_eq!(forwarded(&mut relay), [write(2)]);
}

#[test]
fn a_new_worker_gets_no_credit_for_earlier_output() {
    let mut relay = attached();
    relay.on_written(CREDIT_BATCH - 1);
    relay.on_signal(Signal::Detach);
    relay.leave(CREDIT_BATCH).unwrap();
    relay.on_admitted();
    relay.on_written(2 * CREDIT_BATCH - 1);
    assert!(!relay.has_message_for_worker());
    relay.on_written(1);
    let credit = ToWorker::Credit {
        connection: CONNECTION,
        bytes: CREDIT_BATCH as u32,
    };
    assert_eq!(relay.next_for_worker(CONNECTION), Some(credit));
}

/// Takes the front-end's own messages that are due.
fn answers(relay: &mut Relay, now: Instant) -> Vec<&'static str> {
    let messages = std::iter::from_fn(|| relay.next_for_device(now));
    let kinds = messages.map(|message| match input::parse_sync(&message) {
        Some(Message::File(frame)) if frame.offset == 0 && frame.bytes.is_empty() => "empty",
        Some(Message::FileDone(done)) if done.is_slowed => "slowed",
        _ => "other",
    });
    kinds.collect()
}

/// Runs the timers until `seconds` after `start`, and returns each answer with its second.
fn answers_until(relay: &mut Relay, start: Instant, seconds: u64) -> Vec<(u64, &'static str)> {
    let mut all = Vec::new();
    while let Some(at) = relay.next_answer_at()
        && let second = (at - start).as_secs()
        && second <= seconds
    {
        all.extend(answers(relay, at).into_iter().map(|kind| (second, kind)));
    }
    all
}

/// A relay whose worker has been sent a `want-file`.
fn downloading(now: Instant) -> Relay {
    let mut relay = attached();
    relay.on_input(want_file(), now);
    let first = relay.next_for_device(now).unwrap();
    relay.on_written(first.len());
    assert_eq!(forwarded(&mut relay), [want_file()]);
    relay
}

fn file_done(members: &str, at: Instant) -> Signal {
    let hash = "a".repeat(64);
    let done = format!(r#""type":"file-done","id":7,"hash":"{hash}"{members}"#);
    Signal::FileDone(sync(&done), at)
}

#[test]
fn a_file_request_gets_empty_frames_until_a_worker_takes_it() {
    let now = Instant::now();
    let mut relay = attached();
    crash(&mut relay, now).unwrap();
    relay.on_input(want_file(), now);
    let expected = [0, 2, 4, 6].map(|second| (second, "empty"));
    assert_eq!(answers_until(&mut relay, now, 7), expected);

    relay.on_admitted();
    assert_eq!(forwarded(&mut relay), [want_file()]);
    assert_eq!(answers_until(&mut relay, now, 9), []);
    relay.on_signal(file_done("", now + Duration::from_secs(9)));
    assert!(relay.is_ready_for_file_requests());
    assert_eq!(relay.take_failed_file_request(), None);

    // The socket then keeps neither a timer nor memory.
    assert_eq!(answers_until(&mut relay, now, 30), []);
    assert!(relay.files.is_none());
}

#[test]
fn a_file_request_without_a_worker_fails_after_fifteen_seconds() {
    let now = Instant::now();
    let mut relay = attached();
    crash(&mut relay, now).unwrap();
    relay.on_input(want_file(), now);
    let answers = answers_until(&mut relay, now, 20);
    assert_eq!(answers[7..], [(14, "empty"), (15, "slowed")]);
    assert!(relay.is_drained() && !relay.is_ready_for_file_requests());
    assert!(relay.take_failed_file_request().is_some());
}

#[test]
fn a_reply_fails_if_it_is_silent_or_slowed_late() {
    let now = Instant::now();
    let mut silent = downloading(now);
    answers_until(&mut silent, now, 4);
    assert!(silent.take_failed_file_request().is_some());

    let slowed = r#","slowed":true"#;
    for (members, seconds, fails) in [("", 20, false), (slowed, 14, false), (slowed, 20, true)] {
        let mut relay = downloading(now);
        for second in 1..=seconds {
            relay.on_written(100);
            assert_eq!(
                relay.next_for_device(now + Duration::from_secs(second)),
                None
            );
        }
        relay.on_signal(file_done(members, now + Duration::from_secs(seconds)));
        assert_eq!(relay.take_failed_file_request().is_some(), fails);
    }
}

/// Lets the device ask for a file, and the worker answer.
fn request_file(relay: &mut Relay, file: FileId, is_stored: bool, now: Instant) {
    let about = format!(r#""id":7,"hash":"{file}""#);
    relay.on_input(
        sync(&format!(r#""type":"want-file",{about},"chunks":[0,0]"#)),
        now,
    );
    let missing = if is_stored { "" } else { "0" };
    let done = sync(&format!(
        r#""type":"file-done",{about},"missing":[{missing}]"#
    ));
    relay.on_signal(Signal::FileDone(done, now));
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn a_request_fails_exactly_when_a_file_arrives_that_was_last_reported_missing(
        steps in proptest::collection::vec((0..4u8, 0..6u8), 1..40),
    ) {
        let now = Instant::now();
        let mut relay = attached();
        let mut missed = std::collections::BTreeSet::new();
        for (action, number) in steps {
            let file = FileId::from_bytes([number; 32]);
            let mut must_fail = false;
            match action {
                0 => {
                    request_file(&mut relay, file, true, now);
                    missed.remove(&number);
                }
                1 | 2 => {
                    request_file(&mut relay, file, false, now);
                    missed.insert(number);
                }
                _ => {
                    relay.on_signal(Signal::FileStored(file));
                    must_fail = missed.contains(&number);
                }
            }
            assert_eq!(relay.take_failed_file_request().is_some(), must_fail);
            if must_fail {
                missed.clear();
            }
        }
    }
}

#[test]
fn a_device_that_missed_more_files_than_are_remembered_still_redials() {
    let now = Instant::now();
    let mut relay = attached();
    for number in 0..200 {
        request_file(&mut relay, FileId::from_bytes([number; 32]), false, now);
    }
    relay.on_signal(Signal::FileStored(FileId::from_bytes([199; 32])));
    assert!(relay.take_failed_file_request().is_some());
}

#[test]
fn a_chunk_list_that_no_request_follows_was_given_up() {
    let now = Instant::now();
    let hash = "a".repeat(64);
    for follows_up in [true, false] {
        let mut relay = attached();
        let want_list = format!(r#""type":"want-file","id":7,"hash":"{hash}","list":true"#);
        relay.on_input(sync(&want_list), now);
        relay.on_signal(file_done("", now));
        if follows_up {
            relay.on_input(want_file(), now);
            relay.on_signal(file_done("", now));
        }
        answers_until(&mut relay, now, 10);
        assert_eq!(relay.take_failed_file_request().is_none(), follows_up);
    }
}

#[test]
fn a_file_request_may_be_behind_an_upload() {
    let now = Instant::now();
    let mut relay = attached();
    relay.on_input(write(100), now);
    assert!(!relay.expects_file_request(now));
    relay.on_input(write(30_000), now);
    assert!(relay.expects_file_request(now + Duration::from_secs(4)));
    assert!(!relay.expects_file_request(now + Duration::from_secs(5)));
}

#[test]
fn a_closing_socket_ends_the_open_reply_and_keeps_the_next_request_open() {
    let now = Instant::now();
    let mut relay = downloading(now);
    relay.on_closed(now);
    assert_eq!(answers(&mut relay, now), ["slowed"]);
    relay.on_input(want_file(), now);
    let answers = answers_until(&mut relay, now, 20);
    assert!(answers.len() == 11 && answers.iter().all(|(_, kind)| *kind == "empty"));
    assert!(forwarded(&mut relay).is_empty());
}

#[test]
fn a_flood_of_file_requests_gets_a_bounded_number_of_answers() {
    let now = Instant::now();
    let mut relay = attached();
    crash(&mut relay, now).unwrap();
    (0..1_000).for_each(|_| relay.on_input(want_file(), now));
    assert_eq!(answers(&mut relay, now).len(), 128);
    assert!(relay.buffered_bytes() > relay.unsent.bytes());
}

#[test]
fn only_a_hello_that_checks_files_identifies_our_client() {
    let now = Instant::now();
    let mut relay = attached();
    let write = sync(r#""type":"push-update","version":{"a":1,"checksFiles":true}"#);
    relay.on_input(write, now);
    relay.on_input(hello('a', ""), now);
    assert!(relay.may_give_up_files());

    let own = write_sync(&HOST, |out| {
        write_hello(out, &Holds::All, [], false);
        add_checks_files(out);
    });
    relay.on_input(own.into(), now);
    assert!(!relay.may_give_up_files());
}

#[test]
fn a_detached_socket_is_read_until_a_window_is_full() {
    let now = Instant::now();
    let mut relay = attached();
    crash(&mut relay, now).unwrap();
    relay.on_input(write(INBOUND_WINDOW / 2), now);
    assert!(relay.wants_input());
    relay.on_input(write(INBOUND_WINDOW / 2), now);
    assert!(!relay.wants_input());
}

#[test]
fn an_offer_to_park_is_declined_while_anything_is_in_flight() {
    let now = Instant::now();
    let mut relay = attached();
    send(&mut relay, &write(1), now);
    relay.on_signal(Signal::Park(parking()));
    assert!(!relay.should_leave(now));

    let mut relay = attached();
    relay.on_signal(Signal::Park(parking()));
    relay.on_signal(Signal::Ticket(2, None));
    assert!(!relay.should_leave(now));
}

#[test]
fn a_plain_acknowledgement_is_neither_forwarded_nor_kept() {
    let now = Instant::now();
    let mut relay = attached();
    let sender = Did::parse(HOST).unwrap();
    let id = ContentId::of(b"version");
    let plain = write_sync(&sender, |out| write_stored(out, [&id]));
    relay.on_input(plain.into(), now);
    assert!(relay.is_drained() && relay.wants_input());
    assert!(!relay.has_message_for_worker());

    let reordered = sync(r#""ids":[],"type":"stored""#);
    relay.on_input(reordered.clone(), now);
    assert_eq!(forwarded(&mut relay), [reordered]);
}

#[test]
fn a_parked_socket_answers_only_an_unchanged_hello() {
    let now = Instant::now();
    let mut relay = parked(now);
    let ignored = [
        hello('a', r#","reply":true"#),
        sync(r#""type":"stored","ids":[]"#),
    ];
    for message in ignored.into_iter().chain([hello('a', "")]) {
        relay.on_input(message, now);
    }
    assert_eq!(relay.next_for_device(now), Some(parking().reply));
    assert_eq!(relay.next_for_device(now), None);
    assert!(relay.is_drained() && !relay.should_leave(now));

    let changes = [
        hello('b', ""),
        hello('a', r#","shallow":true"#),
        hello('a', r#","checksFiles":true"#),
        hello('a', r#","holds":["notes"]"#),
        sync(r#""type":"hello","sums":{}"#),
        write(1),
        want_file(),
    ];
    for message in changes {
        let mut relay = parked(now);
        relay.on_input(message.clone(), now);
        assert!(answers(&mut relay, now).iter().all(|kind| *kind == "empty"));
        assert!(relay.should_leave(now) && !relay.has_lost_worker());
        relay.leave(0).unwrap();
        assert_matches!(relay.request(), Some(Request::Attach(_)));
        relay.on_admitted();
        assert_eq!(forwarded(&mut relay), [message]);
    }
}

#[test]
fn an_unwatched_socket_holds_its_hello_and_stays_parked() {
    let now = Instant::now();
    let mut relay = parked(now);
    crash(&mut relay, now).unwrap();
    relay.on_input(hello('a', ""), now);
    assert_eq!(relay.next_for_device(now), None);
    assert_matches!(relay.request(), Some(Request::Watch { .. }));
    assert_eq!(relay.urgency(), Urgency::Ordinary);
    relay.on_admitted();
    assert_eq!(relay.next_for_device(now), Some(parking().reply));
}

#[test]
fn a_silent_parked_socket_answers_no_hello_and_wakes_for_a_changed_one() {
    let now = Instant::now();
    let mut silent = parking();
    silent.is_silent = true;
    let mut relay = parked_with(silent, now);
    relay.on_input(hello('a', ""), now);
    assert_eq!(relay.next_for_device(now), None);
    assert!(relay.is_parked() && relay.is_drained());
    relay.on_input(hello('b', ""), now);
    assert!(!relay.is_parked());
}

#[test]
fn a_parked_socket_that_sends_many_messages_is_woken() {
    let start = Instant::now();
    let mut relay = parked(start);
    for now in [start, start + MINUTE] {
        for _ in 0..MAX_PARKED_MESSAGES {
            relay.on_input(hello('a', ""), now);
            assert!(relay.next_for_device(now).is_some());
        }
    }
    relay.on_input(hello('a', ""), start + MINUTE);
    assert!(!relay.is_parked());
}

#[test]
fn a_parked_socket_draws_large_replies_only_as_often_as_an_idle_device() {
    let mut large = parking();
    let padding = " ".repeat((4 << 10) - large.reply.len());
    large.reply = hello('a', &format!(r#","reply":true{padding}"#));
    let mut now = Instant::now();
    let mut relay = parked_with(large, now);
    // The device's timer runs slightly fast, so each minute has three hellos.
    for _ in 0..30 {
        now += Duration::from_secs(29);
        relay.on_input(hello('a', ""), now);
        assert!(relay.next_for_device(now).is_some());
    }
    relay.on_input(hello('a', ""), now);
    assert_eq!(relay.next_for_device(now), None);
    assert!(!relay.is_parked());
}

#[test]
fn planned_handovers_may_resend_a_write_repeatedly() {
    let now = Instant::now();
    let mut relay = attached();
    send(&mut relay, &write(1), now);
    for _ in 0..3 {
        relay.on_signal(Signal::Detach);
        relay.leave(0).unwrap();
        relay.on_admitted();
        assert_eq!(forwarded(&mut relay), [write(1)]);
    }
}

#[test]
fn a_writer_that_is_never_fully_credited_keeps_little_handled_input() {
    let now = Instant::now();
    let mut relay = attached();
    let message = write(10_000);
    send(&mut relay, &message, now);
    for _ in 0..50 {
        send(&mut relay, &message, now);
        relay.on_signal(Signal::Credit(message.len()));
        assert!(relay.buffered_bytes() < 100_000);
    }
    assert!(crash(&mut relay, now).is_err());
}

/// Closes the socket, fails its worker, and returns the next request and what its worker is sent.
fn close_and_crash(relay: &mut Relay, now: Instant) -> (Request, Vec<Bytes>) {
    relay.on_closed(now);
    crash(relay, now).unwrap();
    let request = relay.request().unwrap();
    relay.on_admitted();
    (request, forwarded(relay))
}

#[test]
fn a_closed_socket_resends_only_its_writes_and_uses_a_withdrawn_ticket() {
    let now = Instant::now();
    let mut relay = attached();
    let answer = sync(r#""type":"versions","id":1,"versions":[]"#);
    let writes = [write(1), answer, write(70_000)];
    for message in [hello('a', ""), want_file()].iter().chain(&writes) {
        send(&mut relay, message, now);
    }
    relay.on_signal(Signal::Ticket(2, None));
    assert_eq!(relay.unhandled_writes(), 3);
    let (request, sent) = close_and_crash(&mut relay, now);
    assert_eq!(request, Request::Attach("ticket".into()));
    assert_eq!(sent, writes);
    assert!(crash(&mut relay, now).is_err());
    assert_eq!(relay.unhandled_writes(), 3);
}

#[test]
fn a_socket_that_closed_before_its_first_ticket_repeats_its_who() {
    let now = Instant::now();
    let mut relay = Relay::new(Did::parse(HOST).unwrap());
    let who = Bytes::from(r#"{"type":"who","payload":{}}"#);
    send(&mut relay, &who, now);
    relay.on_signal(Signal::Credit(who.len()));
    send(&mut relay, &write(1), now);
    let (request, sent) = close_and_crash(&mut relay, now);
    assert_eq!(request, Request::Attach(Bytes::new()));
    assert_eq!(sent, [who, write(1)]);
}

#[test]
fn a_closed_socket_resends_the_end_of_a_long_burst_and_a_write_larger_than_the_window() {
    let now = Instant::now();
    let burst: Vec<Bytes> = (10_000..10_050).map(write).collect();
    let large = vec![write(2 * INBOUND_WINDOW)];
    for (writes, credited) in [(burst, 30), (large, 0)] {
        let mut relay = attached();
        for message in &writes {
            send(&mut relay, message, now);
        }
        for message in &writes[..credited] {
            relay.on_signal(Signal::Credit(message.len()));
        }
        let (_, sent) = close_and_crash(&mut relay, now);
        assert!(sent.ends_with(&writes[credited..]));
    }
}

#[test]
fn a_closed_socket_leaves_a_connection_that_returns_no_credit() {
    let now = Instant::now();
    let mut relay = attached();
    relay.on_input(write(1), now);
    relay.on_closed(now);
    assert_eq!(forwarded(&mut relay), [write(1)]);
    let deadline = relay.next_wake().unwrap();
    assert!(!relay.should_leave(now) && relay.should_leave(deadline));
    relay.leave(0).unwrap();
    relay.on_admitted();
    assert_eq!(forwarded(&mut relay), [write(1)]);
    // That was no failure of a worker, so the write survives one.
    crash(&mut relay, deadline).unwrap();
}

#[test]
fn many_small_messages_do_not_displace_an_uncredited_write() {
    let now = Instant::now();
    let mut relay = attached();
    send(&mut relay, &write(1), now);
    while relay.wants_input() {
        relay.on_input(Bytes::from(r#"{"type":"live","payload":{}}"#), now);
        forwarded(&mut relay);
    }
    assert_eq!(relay.unhandled_writes(), 1);
}

#[test]
fn the_first_sync_message_chooses_the_version_except_for_holdfasts_client() {
    let [oldest, ..] = Protocol::ALL;
    let after = |messages: &[Bytes]| {
        let mut relay = attached();
        for message in messages {
            relay.on_input(message.clone(), Instant::now());
        }
        (relay.protocol(), relay.unserved_version())
    };
    let plain = |number: u64, members: &str| {
        let payload = format!(r#"{{"v":{number},"type":"hello","sums":{{}}{members}}}"#);
        Bytes::from(write_sync(&HOST, |out| out.extend(payload.bytes())))
    };
    let who = Bytes::from(r#"{"type":"who","payload":{"v":8}}"#);

    assert_eq!(after(std::slice::from_ref(&who)), (Protocol::LATEST, None));
    assert_eq!(after(&[who, plain(8, ""), plain(9, "")]), (oldest, None));
    assert_eq!(
        after(&[plain(9, ""), plain(8, "")]),
        (Protocol::LATEST, None)
    );
    assert_eq!(after(&[write(1)]), (oldest, None));
    assert_eq!(
        after(&[plain(8, r#","checksFiles":true"#)]),
        (Protocol::LATEST, Some(8))
    );
    assert_eq!(after(&[plain(99, "")]), (Protocol::LATEST, Some(99)));
}
