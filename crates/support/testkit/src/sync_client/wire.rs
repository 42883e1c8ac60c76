//! Encoding and inspection of sync messages.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_sync::envelope::write_sync;
use minca_sync::message::{
    Message, ReconcileReply, write_hello, write_not_held, write_push_update, write_reconcile,
    write_reconciled, write_stored, write_unreadable, write_versions, write_want,
};
use minca_sync::shallow::Depth;

use crate::signer::version_id;

/// Encodes a message of a [`SyncClient`](super::SyncClient) in a `sync` envelope.
pub fn encode(from: &Did, message: &Message) -> Vec<u8> {
    write_sync(from, |out| match message {
        Message::Hello(hello) => {
            let sums = hello.sums.iter().map(|(name, sum)| (&**name, sum.unwrap()));
            write_hello(out, &hello.holds, sums, hello.reply);
            // `minca-sync` has no writer for this member, because Holdfast never sends it.
            if hello.depth == Depth::Shallow {
                out.pop();
                out.extend_from_slice(br#","shallow":true}"#);
            }
        }
        Message::Reconcile(round) => {
            let collection = round.collection.as_deref().unwrap();
            let message = round.message.as_deref().unwrap();
            write_reconcile(out, round.id, collection, round.depth, message);
        }
        Message::Reconciled(answer) => match &answer.reply {
            ReconcileReply::Message(message) => write_reconciled(out, answer.id, message),
            ReconcileReply::NotHeld => write_not_held(out, answer.id),
            ReconcileReply::Unreadable => write_unreadable(out, answer.id),
        },
        Message::Want(want) => write_want(out, want.id, &want.ids),
        Message::Versions(message) => {
            let versions = message.versions.iter().filter_map(Value::as_object);
            let versions: Vec<_> = versions.map(Object::ordered).collect();
            write_versions(out, message.id, versions.iter().map(Vec::as_slice));
        }
        Message::PushUpdate(push) => write_push_update(out, &push.version.ordered()),
        Message::Stored(stored) => write_stored(out, &stored.ids),
        Message::WantFile(_) | Message::File(_) | Message::FileDone(_) => {
            panic!("the model transfers no files")
        }
    })
}

/// The ids of the versions in a message.
pub fn carried_versions(message: &Message) -> Vec<ContentId> {
    match message {
        Message::PushUpdate(push) => vec![version_id(&push.version)],
        Message::Versions(message) => {
            let versions = message.versions.iter().filter_map(Value::as_object);
            versions.map(version_id).collect()
        }
        _ => Vec::new(),
    }
}
