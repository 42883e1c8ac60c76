//! A small host that takes subscriptions as part 08 has it: it carries what the passes in the carry
//! spaces name. What it decides is the real one's, and what it keeps is in memory.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use hosting::attach::{Known, attach};
use hosting::call::Call;
use hosting::carry_space::{CarrySpace, Entry};
use hosting::description::Description;
use hosting::names::DESCRIPTION_PATH;
use hosting::pass::Pass;
use hosting::policy::Policy;
use hosting::request::Request as Signed;
use hosting::status::Status;
use hosting::subscription::{Subscription, SubscriptionId};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use member::identity::Account;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::{Did, Dids};
use minca_record::signing::SigningKey;
use minca_record::version::Checked;
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request as Upgrade};

use crate::support::{Kept, Manner, serve};

/// What a carry space says to the host.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) is_closed: bool,
    pub(crate) passes: BTreeMap<ContentId, Pass>,
}

/// What becomes of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The connection breaks before the host did anything.
    LostBefore,
    /// It breaks before the answer.
    LostAfter,
    /// The host says no, with this status and `Retry-After`.
    Refused(u16, Option<u64>),
}

/// The host.
#[derive(Clone)]
pub(crate) struct Carrier {
    pub(crate) url: String,
    state: Arc<Mutex<State>>,
}

/// What it knows.
pub(crate) struct State {
    key: SigningKey,
    peers: SocketAddr,
    pub(crate) policy: Policy,
    pub(crate) subscriptions: BTreeMap<Did, Subscription>,
    readers: BTreeMap<String, CarrySpace>,
    spaces: BTreeMap<String, Arc<tokio::sync::Mutex<Option<Kept>>>>,
    /// What becomes of the next calls like these; one about no subscription asks what the host is.
    pub(crate) fates: VecDeque<(Option<Call>, Fate)>,
    /// How many connections of devices are served before each is dropped; `None` for all.
    pub(crate) serves: Option<usize>,
    /// How many connections of devices find that nothing is held yet.
    pub(crate) finds_nothing: usize,
    /// A space there is no room for.
    pub(crate) no_room_for: Option<ContentId>,
}

impl Carrier {
    /// A host that is free for all.
    pub(crate) async fn start() -> Carrier {
        let calls = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peers = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = State {
            key: Account::from_seed([210; 16]).root_key().clone(),
            peers: peers.local_addr().unwrap(),
            policy: Policy::free(None),
            subscriptions: BTreeMap::new(),
            readers: BTreeMap::new(),
            spaces: BTreeMap::new(),
            fates: VecDeque::new(),
            serves: None,
            finds_nothing: 0,
            no_room_for: None,
        };
        let carrier = Carrier {
            url: format!("http://{}", calls.local_addr().unwrap()),
            state: Arc::new(Mutex::new(state)),
        };
        tokio::spawn(carrier.clone().answer_calls(calls));
        tokio::spawn(carrier.clone().serve_devices(peers));
        carrier
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Has the next call like this go wrong.
    pub(crate) fn fail(&self, call: impl Into<Option<Call>>, fate: Fate) {
        self.state().fates.push_back((call.into(), fate));
    }

    /// Has another host answer at the address.
    pub(crate) fn change_key(&self) {
        self.state().key = Account::from_seed([211; 16]).root_key().clone();
    }

    /// Has the host forget all it took in.
    pub(crate) fn forget(&self) {
        let mut state = self.state();
        state.subscriptions.clear();
        state.readers.clear();
        state.spaces.clear();
    }

    /// The carry spaces that are attached, once those that were closed are let go.
    pub(crate) fn attached(&self) -> Vec<String> {
        let mut state = self.state();
        state.read_carry_spaces();
        state.attached()
    }

    async fn answer_calls(self, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let carrier = self.clone();
            tokio::spawn(async move {
                let service = service_fn(|request| carrier.answer(request));
                let serving = hyper::server::conn::http1::Builder::new();
                // A call that is to be lost ends in an error here.
                let _ = serving
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Box<dyn std::error::Error + Send + Sync>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let mut state = self.state();
        let (method, path) = (head.method.as_str(), head.uri.path());
        let authorization = head.headers.get(header::AUTHORIZATION);
        let call = Call::read(method, path).ok().map(|(_, call)| call);
        let place = state.fates.iter().position(|(fated, _)| *fated == call);
        let fate = place.and_then(|place| state.fates.remove(place));
        let fate = fate.map(|(_, fate)| fate);
        if fate == Some(Fate::LostBefore) {
            return Err("lost".into());
        }
        if let Some(Fate::Refused(status, retry_after)) = fate {
            let mut response = Response::new(Full::from(r#"{"error":"as told"}"#));
            *response.status_mut() = StatusCode::from_u16(status)?;
            if let Some(seconds) = retry_after {
                let headers = response.headers_mut();
                headers.insert(header::RETRY_AFTER, seconds.into());
            }
            return Ok(response);
        }
        let (status, answer) = state.reply(method, path, authorization, &body);
        if fate == Some(Fate::LostAfter) {
            return Err("lost".into());
        }
        let mut response = Response::new(Full::from(answer));
        *response.status_mut() = StatusCode::from_u16(status)?;
        Ok(response)
    }

    #[expect(clippy::result_large_err, reason = "tungstenite's callback has it")]
    async fn serve_devices(self, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let carrier = self.clone();
            tokio::spawn(async move {
                let mut space = String::new();
                let look = |request: &Upgrade, response| {
                    let query = request.uri().query().unwrap_or_default();
                    space = query.trim_start_matches("space=").to_owned();
                    Ok::<_, ErrorResponse>(response)
                };
                let socket = tokio_tungstenite::accept_hdr_async(stream, look)
                    .await
                    .ok()?;
                let (kept, key) = {
                    let mut state = carrier.state();
                    if let Some(serves) = &mut state.serves {
                        *serves = serves.checked_sub(1)?;
                    }
                    (state.held(&space), state.key.clone())
                };
                serve(socket, kept, key, Manner::Well).await
            });
        }
    }
}

impl State {
    fn reply(
        &mut self,
        method: &str,
        path: &str,
        authorization: Option<&header::HeaderValue>,
        body: &[u8],
    ) -> (u16, String) {
        if path == DESCRIPTION_PATH {
            return (200, self.describe());
        }
        let error = |status: u16, words: String| (status, format!(r#"{{"error":"{words}"}}"#));
        let (subscription, call) = match Call::read(method, path) {
            Ok(read) => read,
            Err(no) => return error(no.http_status(), no.to_string()),
        };
        let now = now();
        let signed = Signed {
            method,
            target: path,
            body,
        };
        let authorization = authorization.and_then(|value| value.to_str().ok());
        if let Err(no) = signed.check(authorization, &subscription, now) {
            return error(401, no.to_string());
        }
        self.read_carry_spaces();
        match call {
            Call::Attach => {
                let known = Known {
                    subscriber: subscription,
                    subscription: self.subscriptions.get(&subscription),
                    policy: &self.policy,
                    now,
                };
                let attached = match attach(body, known) {
                    Ok(attached) => attached,
                    Err(no) => return error(no.http_status(), no.to_string()),
                };
                let id = attached.carry_space.constitution.id().to_string();
                self.hold(attached.carry_space.constitution);
                self.readers.insert(id, attached.carry_space.reader);
                self.subscriptions
                    .insert(subscription, attached.subscription);
            }
            Call::Detach => {
                if let Some(subscription) = self.subscriptions.get_mut(&subscription) {
                    subscription.detach();
                }
            }
            _ => {}
        }
        let known = self.subscriptions.get(&subscription);
        let (id, host) = (SubscriptionId::Account(subscription), self.key.did());
        let mut status = Status::of(id, known, None, &self.policy, host, now);
        let carry = known.and_then(|known| known.carry.as_ref());
        let carry = carry.map(|carry| carry.space.to_string());
        status.spaces = carry.map_or(0, |carry| self.contents(&carry).passes.len() as u64);
        (200, status.sign(&self.key).to_json())
    }

    fn describe(&self) -> String {
        let described = Description {
            did: self.key.did(),
            name: "Test hosting".to_owned(),
            is_free: self.policy.is_free,
            price: Some("a song".to_owned()),
            terms: None,
        };
        // Its devices connect to another port.
        let peers = format!(r#""ws://{}/peer""#, self.peers);
        described.to_json().replace(r#""/peer""#, &peers)
    }

    /// The space as the host holds it; nothing where nobody asked for it.
    fn held(&mut self, space: &str) -> Arc<tokio::sync::Mutex<Option<Kept>>> {
        self.read_carry_spaces();
        let has_room = self.no_room_for.is_none_or(|it| it.to_string() != space);
        if self.finds_nothing > 0 || !has_room {
            self.finds_nothing = self.finds_nothing.saturating_sub(1);
            return Arc::default();
        }
        let attached = self.attached();
        let passes = attached
            .iter()
            .flat_map(|carry| self.contents(carry).passes);
        let mut passed = passes.map(|(_, pass)| pass.space().clone());
        let passed = passed.find(|passed| passed.id().to_string() == space);
        if let Some(passed) = passed {
            self.hold(passed);
        } else if !attached.iter().any(|carry| carry == space) {
            return Arc::default();
        }
        Arc::clone(&self.spaces[space])
    }

    fn hold(&mut self, space: Constitution) {
        let node = self.key.did();
        let id = space.id().to_string();
        let held = || Arc::new(tokio::sync::Mutex::new(Some(Kept::new(space, node))));
        self.spaces.entry(id).or_insert_with(held);
    }

    fn attached(&self) -> Vec<String> {
        let subscriptions = self.subscriptions.values();
        let carries = subscriptions.filter_map(|subscription| subscription.carry.as_ref());
        carries.map(|carry| carry.space.to_string()).collect()
    }

    /// Lets go of carry spaces that were closed.
    fn read_carry_spaces(&mut self) {
        for carry in self.attached() {
            if self.contents(&carry).is_closed {
                for subscription in self.subscriptions.values_mut() {
                    let is_its = |it: &hosting::subscription::Carry| it.space.to_string() == carry;
                    if subscription.carry.as_ref().is_some_and(is_its) {
                        subscription.detach();
                    }
                }
            }
        }
    }

    /// What a carry space says.
    pub(crate) fn contents(&self, carry: &str) -> Contents {
        let current = self.current(carry);
        let mut contents = Contents::default();
        for version in &current {
            match self.readers[carry].read(version) {
                Ok(Entry::Pass(pass)) => drop(contents.passes.insert(pass.space().id(), *pass)),
                Ok(Entry::Closed) => contents.is_closed = true,
                Err(_) => {}
            }
        }
        contents
    }

    /// The current versions of a space.
    pub(crate) fn current(&self, space: &str) -> Vec<Checked> {
        // Nobody holds it over an await but to take in a message.
        let kept = loop {
            if let Ok(kept) = self.spaces[space].try_lock() {
                break kept;
            }
            std::thread::yield_now();
        };
        let mut dids = Dids::default();
        let kept = kept.as_ref().unwrap();
        let current = kept.holdings.current_versions();
        let current = current.filter_map(|it| Checked::kept((**it).clone(), &mut dids));
        current.collect()
    }

    /// The only attached carry space.
    pub(crate) fn only_carry(&self) -> String {
        let mut attached = self.attached();
        attached.dedup();
        assert_eq!(attached.len(), 1);
        attached.remove(0)
    }
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}
