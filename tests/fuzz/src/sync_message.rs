//! Checks that parsing envelopes, sync messages and relay requests never panics, that limits are
//! enforced, and that parsed messages round-trip.

use std::sync::LazyLock;

use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, MAX_FILE_SIZE};
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_sync::envelope::{Envelope, Kind, write_live, write_sync, write_who};
use minca_sync::files::part_len;
use minca_sync::frame::Frame;
use minca_sync::live::is_within_size_limit;
use minca_sync::message::{
    Hello, Holds, MAX_CHUNKS_PER_REQUEST, MAX_FILE_BYTES, MAX_IDS, MAX_STORED_IDS, Message,
    ReconcileReply, Versions, add_checks_files, add_extent, add_restoring, prepare_batch,
    write_file_bytes, write_file_done, write_hello, write_not_held, write_push_update,
    write_reconcile, write_reconciled, write_stored, write_versions, write_want, write_want_file,
};

static FROM: LazyLock<Did> = LazyLock::new(|| {
    Did::parse("did:key:zDnaezfzzwcZ3ad3pzrynAr2LTgTceueQAKMX1auV6M8ptjzA").expect("a DID")
});

/// Checks one input, as a relay request, as an envelope and as a bare payload.
pub fn run(data: &[u8]) {
    let _ = minca_sync::relay::Request::parse(data);
    assert_eq!(Envelope::parse(Frame::Text(data)), Ok(None));
    if let Ok(Some(envelope)) = Envelope::parse(Frame::Binary(data)) {
        check_envelope_round_trip(&envelope);
        if envelope.kind == Kind::Sync {
            check_payload(envelope.payload);
        }
    }
    if let Ok(value) = from_slice(data, MAX_MESSAGE_DEPTH) {
        check_payload(value);
    }
}

fn check_envelope_round_trip(envelope: &Envelope) {
    let payload = &envelope.payload;
    let written = match envelope.kind {
        Kind::Sync => write_sync(&*FROM, |out| payload.write_canonical(out)),
        Kind::Live => {
            let _ = is_within_size_limit(payload);
            write_live(&FROM, payload)
        }
        Kind::Who => {
            // Only the note survives serialization.
            let note = payload.as_object().and_then(|payload| payload.get("note"));
            let written = write_who(&FROM, note);
            let reparsed = Envelope::parse(Frame::Binary(&written))
                .expect("a valid envelope")
                .expect("binary");
            assert_eq!(
                reparsed
                    .payload
                    .as_object()
                    .and_then(|reparsed| reparsed.get("note")),
                note
            );
            return;
        }
        Kind::Other(_) => return,
    };
    let reparsed = Envelope::parse(Frame::Binary(&written));
    assert_eq!(reparsed.as_ref(), Ok(&Some(envelope.clone())));
}

fn check_payload(value: Value) {
    let Ok(mut message) = Message::from_json(value) else {
        return;
    };
    check_limits(&message);
    if !normalize(&mut message) {
        return;
    }
    let mut out = Vec::new();
    write(&message, &mut out);
    let reparsed = from_slice(&out, MAX_MESSAGE_DEPTH).expect("serialized output must parse");
    assert_eq!(Message::from_json(reparsed), Ok(message.clone()));
    if let Message::Versions(Versions { versions, .. }) = message {
        let count = versions.len();
        assert!(prepare_batch(versions, &Holds::All).len() <= count);
    }
}

fn check_limits(message: &Message) {
    match message {
        Message::Want(want) => assert!(want.ids.len() <= MAX_IDS),
        Message::Stored(stored) => assert!(stored.ids.len() <= MAX_STORED_IDS),
        Message::File(file) => {
            assert!(file.bytes.len() <= MAX_FILE_BYTES);
            for size in [0, 1, CHUNK_SIZE, CHUNK_SIZE + 1, MAX_FILE_SIZE, u64::MAX] {
                let _ = part_len(size, file.part);
            }
        }
        Message::WantFile(want) => {
            assert!(
                (1..=MAX_CHUNKS_PER_REQUEST as usize).contains(&want.selection.parts().count())
            );
        }
        _ => {}
    }
}

/// Removes the parts of a message that our serializers cannot produce. Returns `false` if the
/// message cannot be serialized at all.
fn normalize(message: &mut Message) -> bool {
    match message {
        Message::Hello(Hello { sums, depth, .. }) => {
            sums.retain(|_, sum| sum.is_some());
            *depth = Default::default();
        }
        Message::Reconcile(reconcile) => {
            return reconcile.collection.is_some() && reconcile.message.is_some();
        }
        Message::Reconciled(reconciled) => return reconciled.reply != ReconcileReply::Unreadable,
        _ => {}
    }
    true
}

fn write(message: &Message, out: &mut Vec<u8>) {
    match message {
        Message::Hello(hello) => {
            let sums = hello.sums.iter();
            let sums = sums.filter_map(|(name, sum)| Some((&**name, (*sum)?)));
            write_hello(out, &hello.holds, sums, hello.reply);
            add_extent(out, hello.extent);
            if hello.is_restoring {
                add_restoring(out);
            }
            if hello.checks_files {
                add_checks_files(out);
            }
        }
        Message::Reconcile(reconcile) => {
            let collection = reconcile.collection.as_deref().unwrap_or_default();
            let message = reconcile.message.as_deref().unwrap_or_default();
            write_reconcile(out, reconcile.id, collection, reconcile.depth, message);
        }
        Message::Reconciled(reconciled) => match &reconciled.reply {
            ReconcileReply::NotHeld => write_not_held(out, reconciled.id),
            ReconcileReply::Message(message) => write_reconciled(out, reconciled.id, message),
            ReconcileReply::Unreadable => {}
        },
        Message::Want(want) => write_want(out, want.id, &want.ids),
        Message::Versions(Versions { id, versions }) => {
            let versions: Vec<Vec<u8>> = versions.iter().map(Value::canonical).collect();
            write_versions(out, *id, versions.iter().map(Vec::as_slice));
        }
        Message::PushUpdate(push) => write_push_update(out, &push.version.canonical()),
        Message::Stored(stored) => write_stored(out, &stored.ids),
        Message::WantFile(want) => write_want_file(out, want.id, &want.file, &want.selection),
        Message::File(file) => {
            write_file_bytes(
                out,
                file.id,
                &file.file,
                file.part,
                file.offset,
                &file.bytes,
            );
        }
        Message::FileDone(done) => write_file_done(out, done.id, &done.file, &done.missing),
    }
}
