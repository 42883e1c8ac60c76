//! The simulated host's mailbox, which stores the sealed invites of short links (07 §5).

use std::collections::HashMap;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use minca_record::json::{Object, Value};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;

use super::socket::Socket;
use crate::storage::registry::parse_object;

/// Keeps one blob per topic, because each link has its own topic.
#[derive(Default)]
pub(super) struct Mailbox {
    topics: Mutex<HashMap<String, Mail>>,
}

struct Mail {
    blob: String,
    stored_at: Instant,
    ttl: Duration,
}

impl Mailbox {
    /// Answers one request. Returns `None` if it is malformed or the connection fails.
    pub(super) async fn serve(&self, mut socket: Socket) -> Option<()> {
        let request = parse_object(&socket.next().await?.ok()?.into_data())?;
        let response = String::from_utf8(self.respond(&request)?.canonical()).ok()?;
        socket.send(Message::text(response)).await.ok()
    }

    fn respond(&self, request: &Object) -> Option<Object> {
        let topic = request.str_member("topic")?;
        let mut topics = self.topics.lock();
        topics.retain(|_, mail| mail.stored_at.elapsed() < mail.ttl);
        match request.str_member("type")? {
            "drop" => {
                let mail = Mail {
                    blob: request.str_member("blob")?.to_owned(),
                    stored_at: Instant::now(),
                    ttl: Duration::from_secs(request.get("ttl")?.as_u64()?),
                };
                topics.insert(topic.to_owned(), mail);
                Some(Object::from([("type", "dropped")]))
            }
            "fetch" => {
                let item = topics
                    .get(topic)
                    .map(|mail| Object::from([("blob", mail.blob.as_str())]));
                Some(Object::from([
                    ("type", Value::from("mail")),
                    ("items", Value::array(item)),
                ]))
            }
            _ => None,
        }
    }
}
