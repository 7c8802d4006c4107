//! An S3 server in this process, with right conditional writes, and with faults on request.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use s3s::Body;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use tempfile::TempDir;
use tokio::net::TcpListener;

/// What may go wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// It takes longer, and is answered.
    Latency,
    /// The server asks for fewer of them, in either of two ways.
    SlowDown,
    /// It is never answered.
    Hang,
    /// It is carried out, and the answer is lost.
    LostAnswer,
    /// The body ends early.
    Truncated,
    /// One bit of the body is another one.
    Corrupted,
    /// The object was just made, and is not there yet.
    NotThereYet,
}

pub(crate) const FAULTS: [Fault; 7] = [
    Fault::Latency,
    Fault::SlowDown,
    Fault::Hang,
    Fault::LostAnswer,
    Fault::Truncated,
    Fault::Corrupted,
    Fault::NotThereYet,
];

pub(crate) const KEY: &str = "test-key";
pub(crate) const SECRET: &str = "test-secret";

pub(crate) struct Server {
    s3: S3Service,
    /// One for each object: s3s-fs looks whether it is there, and writes later.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Objects that were made and not asked for since.
    fresh: Mutex<BTreeSet<String>>,
    /// How often each of the faults happened.
    pub(crate) happened: Mutex<BTreeMap<Fault, u32>>,
    root: TempDir,
}

/// An address of the server, and what goes wrong there.
struct Entrance {
    faults: Vec<Fault>,
    /// About one of so many requests meets each of them.
    one_in: u8,
    random: Mutex<fastrand::Rng>,
    /// A range has no checksum in S3, so only tiered storage detects its corruption.
    corrupts_ranges: bool,
}

impl Entrance {
    fn new(faults: &[Fault], one_in: u8, seed: u64) -> Entrance {
        let random = Mutex::new(fastrand::Rng::with_seed(seed));
        Entrance { faults: faults.to_vec(), one_in, random, corrupts_ranges: true }
    }
}

/// Where the bucket is for whoever asks at `address`.
pub(crate) fn url(address: &str) -> String {
    format!("s3://bucket/some/prefix?endpoint={address}")
}

/// Starts a server with the bucket `bucket`; it ends with the runtime. Each of `faults` happens now and then,
/// always in the same order.
pub(crate) async fn start(faults: &[Fault]) -> (Arc<Server>, String) {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("bucket")).unwrap();
    let mut s3 = S3ServiceBuilder::new(s3s_fs::FileSystem::new(root.path()).unwrap());
    s3.set_auth(SimpleAuth::from_single(KEY, SECRET));
    let server = Arc::new(Server {
        s3: s3.build(),
        locks: Mutex::default(),
        fresh: Mutex::default(),
        happened: Mutex::default(),
        root,
    });
    let address = server.open(Entrance { corrupts_ranges: false, ..Entrance::new(faults, 30, 7) }).await;
    (server, url(&address))
}

/// Has `answer` answer whoever connects to the address that this returns; it ends with the runtime.
pub(crate) async fn serve<A>(answer: impl Fn(Request<Incoming>) -> A + Clone + Send + 'static) -> String
where
    A: Future<Output = io::Result<Response<Body>>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answer = hyper::service::service_fn(answer.clone());
            // An error here is a fault of ours, or a client who has gone.
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), answer),
            );
        }
    });
    address
}

impl Server {
    /// The folder that has the objects.
    pub(crate) fn bucket(&self) -> std::path::PathBuf {
        self.root.path().join("bucket")
    }

    /// Opens one more address to it, where each of `faults` happens to about one of `one_in` requests, as
    /// `seed` says.
    pub(crate) async fn listen(self: &Arc<Self>, faults: &[Fault], one_in: u8, seed: u64) -> String {
        self.open(Entrance::new(faults, one_in, seed)).await
    }

    async fn open(self: &Arc<Self>, entrance: Entrance) -> String {
        let (server, entrance) = (self.clone(), Arc::new(entrance));
        serve(move |request| server.clone().answer(entrance.clone(), request)).await
    }

    async fn answer(
        self: Arc<Self>,
        entrance: Arc<Entrance>,
        request: Request<Incoming>,
    ) -> io::Result<Response<Body>> {
        let (path, method) = (request.uri().path().to_owned(), request.method().clone());
        let may_corrupt = entrance.corrupts_ranges || !request.headers().contains_key(hyper::header::RANGE);
        let fault = self.draw(&entrance, &path, &method, may_corrupt);
        match fault {
            Some(Fault::Latency) => tokio::time::sleep(Duration::from_millis(30)).await,
            Some(Fault::SlowDown) => {
                // Reading it first, as most servers do.
                let _ = request.into_body().collect().await;
                if entrance.random.lock().unwrap().bool() {
                    return Ok(respond(StatusCode::TOO_MANY_REQUESTS, ""));
                }
                let why =
                    "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
                return Ok(respond(StatusCode::SERVICE_UNAVAILABLE, why));
            }
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::NotThereYet) => return Ok(respond(StatusCode::NOT_FOUND, "")),
            _ => {}
        }
        // s3s-fs can't tell a folder from an object there.
        if method == Method::HEAD && self.root.path().join(&path[1..]).is_dir() {
            return Ok(respond(StatusCode::NOT_FOUND, ""));
        }
        let is_of_upload = request.uri().query().is_some_and(|query| query.contains("uploadId="));
        let lock = self.locks.lock().unwrap().entry(path.clone()).or_default().clone();
        let (held, s3) = (lock.lock_owned().await, self.s3.clone());
        // In its own task: s3s-fs would leave an object half written if the client timed out and hung up.
        let calling = tokio::spawn(async move {
            let _held = held;
            s3.call(request.map(Body::from)).await
        });
        let answer = calling.await?.map_err(|error| io::Error::other(format!("{error:?}")))?;
        // So s3s-fs answers for an upload that it does not know.
        if is_of_upload && answer.status() == StatusCode::FORBIDDEN {
            return Ok(respond(StatusCode::NOT_FOUND, "<Error><Code>NoSuchUpload</Code></Error>"));
        }
        if method == Method::PUT && answer.status().is_success() {
            self.fresh.lock().unwrap().insert(path);
        }
        match fault {
            Some(Fault::LostAnswer) => Err(io::Error::other("the answer is lost")),
            Some(Fault::Truncated | Fault::Corrupted) => spoil(answer, fault == Some(Fault::Truncated)).await,
            _ => Ok(answer),
        }
    }

    /// What happens to this request, if anything does.
    fn draw(&self, entrance: &Entrance, path: &str, method: &Method, may_corrupt: bool) -> Option<Fault> {
        let was_fresh = method != Method::PUT && self.fresh.lock().unwrap().remove(path);
        let one_in = entrance.one_in;
        let mut random = entrance.random.lock().unwrap();
        let fault = entrance.faults.iter().copied().find(|fault| match fault {
            Fault::NotThereYet => {
                was_fresh && matches!(*method, Method::GET | Method::HEAD) && random.u8(..3) == 0
            }
            // A list has no checksum.
            Fault::Corrupted => {
                method == Method::GET
                    && path.matches('/').count() > 2
                    && random.u8(..one_in / 2) == 0
                    && may_corrupt
            }
            Fault::Truncated => method == Method::GET && random.u8(..one_in / 2) == 0,
            _ => random.u8(..one_in) == 0,
        })?;
        *self.happened.lock().unwrap().entry(fault).or_default() += 1;
        Some(fault)
    }
}

pub(crate) fn respond(status: StatusCode, body: &'static str) -> Response<Body> {
    let mut answer = Response::new(Body::from(Bytes::from_static(body.as_bytes())));
    *answer.status_mut() = status;
    answer
}

async fn spoil(answer: Response<Body>, truncate: bool) -> io::Result<Response<Body>> {
    let (parts, body) = answer.into_parts();
    let mut bytes =
        body.collect().await.map_err(|error| io::Error::other(format!("{error:?}")))?.to_bytes().to_vec();
    let middle = bytes.len() / 2;
    if truncate {
        bytes.truncate(middle);
    } else if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 1;
    }
    // The headers still announce the length it had.
    let frames = futures_util::stream::iter([Ok::<_, !>(Frame::data(Bytes::from(bytes)))]);
    Ok(Response::from_parts(parts, Body::http_body(StreamBody::new(frames))))
}
