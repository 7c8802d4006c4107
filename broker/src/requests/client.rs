//! The client of one connection: what it may send, and who it is.

use std::future::poll_fn;
use std::mem::take;
use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use kafka_protocol::messages::{ApiKey, FetchRequest, RequestKind};

use crate::config::LimitsConfig;
use crate::metrics::{Metrics, Timed};
use crate::producers::Origin;
use crate::protocol::{self, Refused, Request};
use crate::quotas::Rate;
use crate::requests::produce::Producing;
use crate::requests::{Call, Caller, fetch, new_leaders, produce, responses};
use crate::security::requests::{sasl_authenticate, sasl_handshake};
use crate::security::{Login, Peer, Step};
use crate::services::Broker;
use crate::session::{Identity, Principal, Session};
use crate::spreading::Spreading;
use crate::transport::client_memory::Reserved;
use crate::transport::frame::Frame;
use crate::transport::pool::Held;
use crate::transport::queue::{InFlight, Kind, Response, Started, Submitting, ready};
use crate::transport::unsent::Unsent;

/// The client of one connection.
pub(crate) struct Client {
    caller: Arc<Caller>,
    login: Arc<Login>,
    certificate: Option<Identity>,
    /// Whether the client has sent a valid request.
    has_sent_request: bool,
}

/// A request that is decoded, but has not started.
pub(crate) struct Prepared {
    message: Message,
    /// The whole request, as it was received.
    frame: Bytes,
    oversized: Option<u32>,
    reserved: Reserved,
}

enum Message {
    Request(Call, Request),
    /// A SASL request, which needs no authentication.
    Login(Arc<Login>, Request),
    /// A message of SASL without Kafka's header, as after SaslHandshake 0.
    Token(Arc<Login>, Bytes),
    /// The error response to an unsupported request.
    Refused(Response),
}

impl Client {
    pub(crate) fn new(
        broker: &Arc<Broker>,
        authentication: bool,
        advertised: Arc<(String, u16)>,
        peer: Peer,
    ) -> Client {
        let principal = Principal::anonymous();
        let session = Session { principal, peer: peer.address, client_id: "".into(), advertised };
        let caller = Caller::new(broker.clone(), session, None, Arc::new(Origin::newest()), None);
        let login = Arc::new(Login::new(broker.security.clone(), peer, authentication));
        Client { caller, login, certificate: None, has_sent_request: false }
    }

    pub(crate) fn with_certificate(self, certificate: Option<Identity>) -> Client {
        Client { certificate, ..self }
    }

    /// Whether the client has sent a valid request, and has authenticated if the listener requires that.
    pub(crate) fn is_established(&self, now: Instant) -> bool {
        self.has_sent_request && self.login.has_principal(now)
    }

    /// The time from which the next [check for a stall](Self::check_stalled) is scheduled, if one is needed.
    pub(crate) fn watched_since(&self) -> Option<Instant> {
        self.caller.stall_watch.checked_at()
    }

    /// Whether the client probably waits for a coordinator that is gone. Closing its connection ends that
    /// wait.
    pub(crate) fn check_stalled(&self) -> bool {
        self.caller.stall_watch.check(&*self.caller.broker.topology)
    }

    pub(crate) fn is_authenticated(&self, now: Instant) -> bool {
        self.login.has_principal(now)
    }

    /// The largest request that the client may send now. Another limit applies before authentication.
    pub(crate) fn frame_bytes_max(&self, limits: &LimitsConfig, now: Instant) -> u32 {
        match self.login.has_principal(now) {
            true => limits.frame_bytes_max,
            false => self.login.frame_bytes_max(limits.unauthenticated_frame_bytes_max),
        }
    }

    /// Decodes a request. An error ends the connection: what follows could not be understood either.
    pub(crate) fn prepare(&mut self, frame: Frame, working: Held, now: Instant) -> Result<Prepared, String> {
        let Frame { bytes: frame, permit, oversized } = frame;
        let message = if self.login.wants_token() {
            Message::Token(self.login.clone(), frame.clone())
        } else {
            match protocol::decode(frame.clone()) {
                Ok(request) => self.accept(request, now)?,
                Err(refused) => Message::Refused(self.refuse(&refused)?),
            }
        };
        Ok(Prepared { message, frame, oversized, reserved: Reserved { frame: permit, working } })
    }

    fn accept(&mut self, request: Request, now: Instant) -> Result<Message, String> {
        self.has_sent_request = true;
        if matches!(request.key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
            return Ok(Message::Login(self.login.clone(), request));
        }
        let Caller { broker, session, origin, spreading, .. } = &*self.caller;
        if origin.is_superseded() {
            return Err("a transactional request may have been late, so its client must reconnect".to_owned());
        }
        let principal = match self.login.principal(now) {
            Some(principal) => principal,
            None if request.key == ApiKey::ApiVersions => session.principal.clone(),
            None if self.login.has_expired(now) => {
                return Err("the SASL session has expired, and the client did not re-authenticate".to_owned());
            }
            None => return Err(format!("{:?} request received before SASL authentication", request.key)),
        };
        let client_id = request.client_id.as_deref().unwrap_or_default();
        let recognized = match &request.body {
            RequestKind::ApiVersions(request) if spreading.is_none() => {
                Spreading::for_client(&broker.aliases, request)
            }
            _ => None,
        };
        if principal != session.principal || *client_id != *session.client_id || recognized.is_some() {
            let session = Session { principal, client_id: client_id.into(), ..session.clone() };
            self.caller = Caller::new(
                broker.clone(),
                session,
                self.certificate.as_ref(),
                origin.clone(),
                recognized.or_else(|| spreading.clone()),
            );
        }
        let call = Call { caller: self.caller.clone(), version: request.version };
        Ok(Message::Request(call, request))
    }

    fn refuse(&self, refused: &Refused) -> Result<Response, String> {
        let response = refused.answer().ok_or_else(|| refused.to_string())?;
        tracing::debug!(peer = %self.caller.session.peer, %refused, "rejected a request");
        Ok(Response { pieces: vec![response], ..Response::default() })
    }
}

impl Prepared {
    pub(crate) fn bytes(&self) -> usize {
        self.frame.len()
    }

    pub(crate) fn kind(&self) -> Kind {
        // A disconnected client's password need not be checked.
        let Message::Request(_, request) = &self.message else { return Kind::Cancellable };
        match &request.body {
            RequestKind::Produce(_) => Kind::Produce,
            // A join takes effect at once, and only its response waits for the other members.
            RequestKind::JoinGroup(_) | RequestKind::SyncGroup(_) | RequestKind::Fetch(_) => {
                Kind::Cancellable
            }
            other if responses::is_read_only(other) => Kind::Cancellable,
            _ => Kind::Change,
        }
    }

    /// Starts to handle the request.
    pub(crate) fn start(self, metrics: &Arc<Metrics>) -> Started {
        let (kind, bytes, mut reserved) = (self.kind(), self.bytes(), self.reserved);
        let response: BoxFuture<'static, Response> = match self.message {
            Message::Request(call, Request { key, correlation_id, body, .. }) => {
                let (timed, frame) = (Timed::begin(metrics, key), self.frame);
                let waits = matches!(body, RequestKind::JoinGroup(_) | RequestKind::SyncGroup(_));
                let response: BoxFuture<'static, Response> = match body {
                    RequestKind::Produce(request) => {
                        let producing =
                            thalweg::internal::burst(|| produce::begin(&call, &request, self.oversized));
                        let (wants_response, paused_until) = (request.acks != 0, call.meter.produced(bytes));
                        return Produce {
                            call,
                            correlation_id,
                            wants_response,
                            paused_until,
                            timed,
                            bytes,
                            reserved,
                        }
                        .proceed(producing);
                    }
                    RequestKind::Fetch(request) => {
                        let working = take(&mut reserved.working);
                        // Producers must not wait for a fetch's frame, and working memory is given up sooner.
                        if working.bytes() >= bytes {
                            reserved.frame = Held::default();
                        }
                        Box::pin(fetch_within_quota(call, correlation_id, request, bytes, working, timed))
                    }
                    other => Box::pin(async move {
                        responses::respond(&call, key, correlation_id, other, frame, timed).await
                    }),
                };
                if waits { release_when_waiting(response, take(&mut reserved)) } else { response }
            }
            Message::Login(login, request) => {
                let timed = Timed::begin(metrics, request.key);
                Box::pin(log_in(login, request, timed))
            }
            Message::Token(login, token) => Box::pin(respond_to_token(login, token)),
            Message::Refused(response) => ready(response),
        };
        Started::InFlight(InFlight { response, kind, bytes, reserved })
    }
}

/// Releases a request's memory once it waits for other members, which may take long. Groups copy what
/// they keep of a request.
fn release_when_waiting(
    mut response: BoxFuture<'static, Response>,
    mut reserved: Reserved,
) -> BoxFuture<'static, Response> {
    Box::pin(poll_fn(move |context| {
        let polled = response.as_mut().poll(context);
        if polled.is_pending() {
            drop(take(&mut reserved));
        }
        polled
    }))
}

/// What a produce request needs besides its batches.
struct Produce {
    call: Call,
    correlation_id: i32,
    wants_response: bool,
    paused_until: Option<Instant>,
    timed: Timed,
    bytes: usize,
    reserved: Reserved,
}

impl Produce {
    fn proceed(self, mut producing: Producing) -> Started {
        if !producing.is_submitted() {
            let needs_turn = producing.needs_turn();
            let work = Box::pin(async move {
                producing.submit_more(&self.call).await;
                self.proceed(producing)
            });
            return Started::Submitting(Submitting { work, needs_turn });
        }
        let Produce { call, correlation_id, wants_response, paused_until, timed, bytes, reserved } = self;
        // A throttled request ends pipelining, so that later requests wait for its pause.
        let kind =
            if producing.is_throttled() || paused_until.is_some() { Kind::Change } else { Kind::Produce };
        let bytes = bytes.max(producing.batch_bytes());
        let response = Box::pin(async move {
            let produce::Response { answer: mut response, invalid, errors } = producing.finish(&call).await;
            timed.end_with(errors.into_iter());
            response.throttle_ms =
                response.throttle_ms.max(call.meter.throttle_ms(Rate::Producer, paused_until));
            if !wants_response {
                return Response { close: produce::failure(&response), paused_until, ..Response::default() };
            }
            let leaders = new_leaders::for_produce(&call, &response);
            let frame =
                protocol::encode_produce_naming(correlation_id, call.version, &response, &invalid, &leaders);
            // Free these before waiting for response memory: they are larger than the encoded frame.
            drop((response, invalid, leaders));
            match frame {
                Ok(frame) => Response { paused_until, ..responses::send_frame(&call, frame).await },
                Err(error) => responses::encoding_failed(&error),
            }
        });
        Started::InFlight(InFlight { response, kind, bytes, reserved })
    }
}

async fn fetch_within_quota(
    call: Call,
    correlation_id: i32,
    mut request: FetchRequest,
    bytes: usize,
    working: Held,
    timed: Timed,
) -> Response {
    let (allowance, mut paused_until) = (call.meter.allowance(), None);
    if let Some(allowance) = &allowance {
        request.max_bytes = request.max_bytes.min(allowance.bytes_max());
        paused_until = allowance.pause_first();
    }
    let fetch::Outcome { answer: mut response, extras, cursors, memory, paused_until: polls_at } =
        match paused_until {
            Some(_) => fetch::throttled(&call, &request, bytes).into(),
            None => fetch::answer(&call, request, bytes, &working).await,
        };
    if let Some(allowance) = allowance {
        let batches = response.topics.iter().flat_map(|it| &it.partitions).flat_map(|it| &it.batches);
        paused_until = paused_until.or_else(|| allowance.fetched(batches.map(|it| it.bytes.len()).sum()));
        response.throttle_ms = call.meter.throttle_ms(Rate::Consumer, paused_until);
    }
    timed.end_with(response.errors());
    let leaders = new_leaders::for_fetch(&call, &response);
    match protocol::encode_fetch_with_extras(correlation_id, call.version, &response, &extras, &leaders) {
        Ok((pieces, spans)) => {
            let stored = spans
                .into_iter()
                .zip(cursors)
                .map(|(span, (filler, it))| (span.start + filler..span.end, it));
            let records = Unsent::new(&pieces, stored.filter(|(span, _)| !span.is_empty()).collect(), memory);
            let working = working.for_response(response.framing_bytes() + records.dropped_bytes());
            let paused_until = paused_until.max(polls_at);
            Response { pieces, paused_until, working, records, ..Response::default() }
        }
        Err(error) => responses::encoding_failed(&error),
    }
}

async fn log_in(login: Arc<Login>, request: Request, timed: Timed) -> Response {
    let Request { key, version, correlation_id, body, .. } = request;
    let response = match body {
        RequestKind::SaslHandshake(request) => sasl_handshake(&login, version, &request).into(),
        RequestKind::SaslAuthenticate(request) => sasl_authenticate(&login, version, request).await.into(),
        _ => {
            return Response { close: Some(format!("{key:?} is not a SASL request")), ..Response::default() };
        }
    };
    timed.end(&response);
    if let Some(reason) = login.outage() {
        return Response { close: Some(reason.to_owned()), ..Response::default() };
    }
    let mut response = match protocol::encode(correlation_id, key, version, &response) {
        Ok(frame) => Response { pieces: vec![frame], ..Response::default() },
        Err(error) => responses::encoding_failed(&error),
    };
    if login.is_refused() {
        response.close.get_or_insert_with(|| "SASL authentication failed".to_owned());
    }
    response
}

/// The response to a bare SASL token has only a length, and no header.
async fn respond_to_token(login: Arc<Login>, token: Bytes) -> Response {
    match login.token(token, Instant::now()).await {
        Step::Continue(bytes) | Step::Authenticated(_, bytes) => {
            let mut frame = BytesMut::with_capacity(4 + bytes.len());
            frame.put_u32(bytes.len() as u32);
            frame.put_slice(&bytes);
            Response { pieces: vec![frame.freeze()], ..Response::default() }
        }
        // A bare token has no error field. Clients treat the disconnect as a failed authentication.
        Step::Refused(reason) => Response { close: Some(reason.to_owned()), ..Response::default() },
    }
}
