//! Conversion between the link's messages and the types generated from `proto/link.proto`.

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::close::Close;

use crate::queue::Frame;
use crate::{ConnectionId, Parking, ReadPolicy, SocketId, ToFront, ToWorker};

#[allow(
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code"
)]
#[rustfmt::skip]
#[path = "generated.rs"]
pub(crate) mod pb;

impl From<Frame<ToWorker>> for pb::ToWorker {
    fn from(mut frame: Frame<ToWorker>) -> Self {
        use pb::to_worker::Kind;
        let id = *frame.message.id_mut();
        let remaining = frame.remaining as u64;
        let digest = |space: ContentId| Bytes::copy_from_slice(space.digest());
        let kind = Some(match frame.message {
            ToWorker::Lookup {
                space, read_keys, ..
            } => Kind::Lookup(pb::Lookup {
                space: digest(space),
                read_keys: read_keys.iter().map(Did::to_string).collect(),
            }),
            ToWorker::Admit {
                space,
                peer,
                read_key,
                address,
                socket,
                ticket,
                ..
            } => Kind::Admit(pb::Admit {
                space: digest(space),
                peer: peer.to_string(),
                read_key: read_key.map(|key| key.to_string()),
                address,
                socket: Some(socket.0),
                ticket,
            }),
            ToWorker::Watch {
                space,
                stamp,
                socket,
                address,
                payer,
                ..
            } => Kind::Watch(pb::Watch {
                space: digest(space),
                stamp: Bytes::copy_from_slice(&stamp),
                socket: socket.0,
                address,
                payer,
            }),
            ToWorker::Message { bytes: data, .. } => {
                Kind::Message(pb::Fragment { data, remaining })
            }
            ToWorker::Credit { bytes, .. } => Kind::Credit(pb::Credit { bytes }),
            ToWorker::Oversized { .. } => Kind::Oversized(pb::Empty {}),
            ToWorker::Closed { .. } => Kind::Closed(pb::Empty {}),
        });
        Self { id, kind }
    }
}

impl pb::ToWorker {
    /// `None` for an unknown kind or an invalid field. Neither ends the session, which other
    /// connections share.
    pub(crate) fn into_frame(self) -> Option<Frame<ToWorker>> {
        use pb::to_worker::Kind;
        let connection = ConnectionId(self.id);
        let mut remaining = 0;
        let space = |digest: &[u8]| digest.try_into().ok().map(ContentId::from_digest);
        let message = match self.kind? {
            Kind::Lookup(lookup) => ToWorker::Lookup {
                request: self.id,
                space: space(&lookup.space)?,
                read_keys: lookup
                    .read_keys
                    .iter()
                    .map(|key| Did::parse(key).ok())
                    .collect::<Option<_>>()?,
            },
            Kind::Admit(admit) => ToWorker::Admit {
                connection,
                space: space(&admit.space)?,
                peer: Did::parse(&admit.peer).ok()?,
                read_key: admit.read_key.as_deref().map(Did::parse).transpose().ok()?,
                address: admit.address,
                socket: SocketId(admit.socket?),
                ticket: admit.ticket,
            },
            Kind::Watch(watch) => ToWorker::Watch {
                connection,
                space: space(&watch.space)?,
                stamp: watch.stamp[..].try_into().ok()?,
                socket: SocketId(watch.socket),
                address: watch.address,
                payer: watch.payer,
            },
            Kind::Message(fragment) => ToWorker::Message {
                connection,
                bytes: fragment.unpack(&mut remaining),
            },
            Kind::Credit(pb::Credit { bytes }) => ToWorker::Credit { connection, bytes },
            Kind::Oversized(_) => ToWorker::Oversized { connection },
            Kind::Closed(_) => ToWorker::Closed { connection },
        };
        Some(Frame { message, remaining })
    }
}

impl From<Frame<ToFront>> for pb::ToFront {
    fn from(mut frame: Frame<ToFront>) -> Self {
        use pb::to_front::Kind;
        let id = *frame.message.id_mut();
        let remaining = frame.remaining as u64;
        let fragment = |data| pb::Fragment { data, remaining };
        let close = |code: u16| pb::Close {
            code: code.into(),
            ..pb::Close::default()
        };
        let kind = Some(match frame.message {
            ToFront::ReadPolicy { policy, .. } => Kind::ReadPolicy(policy.into()),
            ToFront::Admitted { .. } => Kind::Admitted(pb::Empty {}),
            ToFront::Refused { code, .. } => Kind::Refused(close(code)),
            // Encoded as a flagged refusal, so a front-end that ignores the flag still closes with
            // "try again later".
            ToFront::Limited { .. } => Kind::Refused(pb::Close {
                limited: true,
                ..close(Close::TryAgainLater.code())
            }),
            ToFront::NotOwner { .. } => Kind::NotOwner(pb::Empty {}),
            ToFront::Send { bytes, .. } => Kind::Send(fragment(bytes)),
            ToFront::SendPriority { bytes, .. } => Kind::SendPriority(fragment(bytes)),
            ToFront::Credit { bytes, .. } => Kind::Credit(pb::Credit { bytes }),
            ToFront::Throttled { is_throttled, .. } => Kind::Throttled(is_throttled),
            ToFront::Payer { payer, .. } => Kind::Payer(payer),
            ToFront::Close { code, .. } => Kind::Close(close(code)),
            // Likewise, a front-end that ignores this flag closes the socket.
            ToFront::Detach { .. } => Kind::Close(pb::Close {
                detach: true,
                ..close(Close::ShuttingDown.code())
            }),
            ToFront::Ticket { number, ticket, .. } => Kind::Ticket(pb::Ticket { number, ticket }),
            ToFront::Park { parking, .. } => Kind::Park(pb::Parking {
                stamp: Bytes::copy_from_slice(&parking.stamp),
                interests: Bytes::copy_from_slice(&parking.interests),
                reply: parking.reply,
                is_silent: parking.is_silent,
                payer: parking.payer,
            }),
            ToFront::Wake { .. } => Kind::Wake(pb::Empty {}),
            ToFront::FileStored { file, .. } => {
                Kind::FileStored(Bytes::copy_from_slice(file.as_bytes()))
            }
        });
        Self { id, kind }
    }
}

impl pb::ToFront {
    /// `None` for an unknown kind or an invalid field.
    pub(crate) fn into_frame(self) -> Option<Frame<ToFront>> {
        use pb::to_front::Kind;
        let connection = ConnectionId(self.id);
        let mut remaining = 0;
        let message = match self.kind? {
            Kind::ReadPolicy(policy) => ToFront::ReadPolicy {
                request: self.id,
                policy: policy.into(),
            },
            Kind::Admitted(_) => ToFront::Admitted { connection },
            Kind::Refused(close) if close.limited => ToFront::Limited { connection },
            Kind::Refused(close) => ToFront::Refused {
                connection,
                code: close.code.try_into().ok()?,
            },
            Kind::NotOwner(_) => ToFront::NotOwner { connection },
            Kind::Send(fragment) => ToFront::Send {
                connection,
                bytes: fragment.unpack(&mut remaining),
            },
            Kind::SendPriority(fragment) => ToFront::SendPriority {
                connection,
                bytes: fragment.unpack(&mut remaining),
            },
            Kind::Credit(pb::Credit { bytes }) => ToFront::Credit { connection, bytes },
            Kind::Throttled(is_throttled) => ToFront::Throttled {
                connection,
                is_throttled,
            },
            Kind::Payer(payer) => ToFront::Payer { connection, payer },
            Kind::Close(close) if close.detach => ToFront::Detach { connection },
            Kind::Close(close) => ToFront::Close {
                connection,
                code: close.code.try_into().ok()?,
            },
            // Tickets and replies are copied, because a slice would keep the receive buffer alive.
            Kind::Ticket(pb::Ticket { number, ticket }) => ToFront::Ticket {
                connection,
                number,
                ticket: ticket.as_deref().map(Bytes::copy_from_slice),
            },
            Kind::Park(parking) => ToFront::Park {
                connection,
                parking: Box::new(Parking {
                    stamp: parking.stamp[..].try_into().ok()?,
                    interests: parking.interests[..].try_into().ok()?,
                    reply: Bytes::copy_from_slice(&parking.reply),
                    is_silent: parking.is_silent,
                    payer: parking.payer,
                }),
            },
            Kind::Wake(_) => ToFront::Wake { connection },
            Kind::FileStored(id) => ToFront::FileStored {
                connection,
                file: FileId::from_bytes(id[..].try_into().ok()?),
            },
        };
        Some(Frame { message, remaining })
    }
}

impl pb::Fragment {
    fn unpack(self, remaining: &mut usize) -> Bytes {
        *remaining = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        match self.remaining {
            // A slice would keep the whole receive buffer alive, outside any memory budget.
            0 => Bytes::copy_from_slice(&self.data),
            _ => self.data,
        }
    }
}

impl From<ReadPolicy> for pb::ReadPolicy {
    fn from(policy: ReadPolicy) -> Self {
        use pb::read_policy::Kind;
        let kind = match policy {
            ReadPolicy::NotHosted => Some(Kind::NotHosted(pb::Empty {})),
            ReadPolicy::Public => Some(Kind::Public(pb::Empty {})),
            ReadPolicy::Private { read_key } => Some(Kind::ReadKey(read_key.to_string())),
            ReadPolicy::Unavailable => None,
        };
        Self { kind }
    }
}

impl From<pb::ReadPolicy> for ReadPolicy {
    fn from(policy: pb::ReadPolicy) -> Self {
        use pb::read_policy::Kind;
        match policy.kind {
            Some(Kind::NotHosted(_)) => Self::NotHosted,
            Some(Kind::Public(_)) => Self::Public,
            Some(Kind::ReadKey(key)) => {
                Did::parse(&key).map_or(Self::Unavailable, |read_key| Self::Private { read_key })
            }
            None => Self::Unavailable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    const DID: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
    const DIGEST: &[u8; 32] = &[3; 32];
    const ID: &[u8] = b"\x08\x07";
    /// Field 100, which no message defines.
    const UNKNOWN: &[u8] = b"\xa2\x06\x01x";

    fn check<M, P>(message: M, remaining: usize, golden: &[&[u8]], read: fn(P) -> Option<Frame<M>>)
    where
        M: Clone + PartialEq + std::fmt::Debug,
        P: Message + Default + From<Frame<M>>,
    {
        let frame = Frame { message, remaining };
        let golden = [ID, &golden.concat()].concat();
        assert_eq!(P::from(frame.clone()).encode_to_vec(), golden, "{frame:?}");
        let extended = [&golden, UNKNOWN].concat();
        assert_eq!(read(P::decode(&*extended).unwrap()), Some(frame));
    }

    /// Changing these bytes breaks rolling upgrades.
    #[test]
    #[rustfmt::skip]
    fn the_encoding_is_stable_and_ignores_unknown_fields() {
        let connection = ConnectionId(7);
        let request = 7;
        let space = ContentId::from_digest(*DIGEST);
        let peer = Did::parse(DID).unwrap();
        let did = DID.as_bytes();
        let hi = || Bytes::from("hi");
        let admit = |read_key, address| ToWorker::Admit { connection, space, peer, read_key, address, socket: SocketId(0), ticket: None };
        let read = pb::ToWorker::into_frame;
        let lookup = |read_keys| ToWorker::Lookup { request, space, read_keys };
        check(lookup(vec![]), 0, &[b"\x12\x22\x0a\x20", DIGEST], read);
        check(lookup(vec![peer]), 0, &[b"\x12\x5d\x0a\x20", DIGEST, b"\x12\x39", did], read);
        check(admit(None, 1), 0, &[b"\x1a\x6f\x0a\x20", DIGEST, b"\x12\x39", did, b"\x21\x01", &[0; 7], b"\x29", &[0; 8]], read);
        check(admit(Some(peer), 0), 0, &[b"\x1a\xa1\x01\x0a\x20", DIGEST, b"\x12\x39", did, b"\x1a\x39", did, b"\x29", &[0; 8]], read);
        let socket = SocketId(2);
        let reattach = ToWorker::Admit { connection, space, peer, read_key: None, address: 0, socket, ticket: Some(hi()) };
        check(reattach, 0, &[b"\x1a\x6a\x0a\x20", DIGEST, b"\x12\x39", did, b"\x29\x02", &[0; 7], b"\x32\x02hi"], read);
        let watch = ToWorker::Watch { connection, space, stamp: [4; 16], socket, address: 1, payer: 3 };
        check(watch, 0, &[b"\x42\x4f\x0a\x20", DIGEST, b"\x12\x10", &[4; 16], b"\x19\x02", &[0; 7], b"\x21\x01", &[0; 7], b"\x29\x03", &[0; 7]], read);
        check(ToWorker::Message { connection, bytes: hi() }, 5, &[b"\x22\x06\x0a\x02hi\x10\x05"], read);
        check(ToWorker::Credit { connection, bytes: 9 }, 0, &[b"\x2a\x02\x08\x09"], read);
        check(ToWorker::Oversized { connection }, 0, &[b"\x32\x00"], read);
        check(ToWorker::Closed { connection }, 0, &[b"\x3a\x00"], read);

        let policy = |policy| ToFront::ReadPolicy { request, policy };
        let read = pb::ToFront::into_frame;
        check(policy(ReadPolicy::Unavailable), 0, &[b"\x12\x00"], read);
        check(policy(ReadPolicy::NotHosted), 0, &[b"\x12\x02\x0a\x00"], read);
        check(policy(ReadPolicy::Public), 0, &[b"\x12\x02\x12\x00"], read);
        check(policy(ReadPolicy::Private { read_key: peer }), 0, &[b"\x12\x3b\x1a\x39", did], read);
        check(ToFront::Admitted { connection }, 0, &[b"\x1a\x00"], read);
        check(ToFront::Refused { connection, code: 1013 }, 0, &[b"\x22\x03\x08\xf5\x07"], read);
        check(ToFront::Limited { connection }, 0, &[b"\x22\x05\x08\xf5\x07\x10\x01"], read);
        check(ToFront::NotOwner { connection }, 0, &[b"\x2a\x00"], read);
        check(ToFront::Send { connection, bytes: hi() }, 0, &[b"\x32\x04\x0a\x02hi"], read);
        check(ToFront::SendPriority { connection, bytes: hi() }, 5, &[b"\x3a\x06\x0a\x02hi\x10\x05"], read);
        check(ToFront::Credit { connection, bytes: 9 }, 0, &[b"\x42\x02\x08\x09"], read);
        check(ToFront::Throttled { connection, is_throttled: false }, 0, &[b"\x48\x00"], read);
        check(ToFront::Payer { connection, payer: 1 }, 0, &[b"\x59\x01", &[0; 7]], read);
        check(ToFront::Close { connection, code: 1013 }, 0, &[b"\x52\x03\x08\xf5\x07"], read);
        check(ToFront::Detach { connection }, 0, &[b"\x52\x05\x08\xe9\x07\x18\x01"], read);
        check(ToFront::Ticket { connection, number: 1, ticket: Some(hi()) }, 0, &[b"\x62\x06\x08\x01\x12\x02hi"], read);
        check(ToFront::Ticket { connection, number: 2, ticket: None }, 0, &[b"\x62\x02\x08\x02"], read);
        let parking = Box::new(Parking { stamp: [4; 16], interests: [5; 16], reply: hi(), is_silent: false, payer: 3 });
        check(ToFront::Park { connection, parking }, 0, &[b"\x6a\x31\x0a\x10", &[4; 16], b"\x12\x10", &[5; 16], b"\x1a\x02hi\x21\x03", &[0; 7]], read);
        check(ToFront::Wake { connection }, 0, &[b"\x72\x00"], read);
        check(ToFront::FileStored { connection, file: FileId::from_bytes([6; 32]) }, 0, &[b"\x7a\x20", &[6; 32]], read);
    }

    #[test]
    fn unknown_kinds_are_skipped_and_an_unknown_policy_admits_no_peer() {
        assert_eq!(pb::ToWorker::decode(UNKNOWN).unwrap().into_frame(), None);
        assert_eq!(pb::ToFront::decode(UNKNOWN).unwrap().into_frame(), None);
        let policy = pb::ReadPolicy::decode(UNKNOWN).unwrap();
        assert_eq!(ReadPolicy::from(policy), ReadPolicy::Unavailable);
    }
}
