//! Google Cloud Storage: an emulator of it, behind a proxy that enforces the condition of a create and the
//! start of a listing, which the emulator ignores.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use percent_encoding::percent_decode_str;
use s3s::Body;
use thalweg_remote::internal::store::open_with_environment;
use thalweg_remote::store::{ObjectStore, StoreOptions};

use super::elsewhere::{self, Elsewhere};
use super::server::{self, respond};

/// Asks that there be no object of the name yet:
/// <https://cloud.google.com/storage/docs/request-preconditions>.
const IF_NEW: &str = "ifGenerationMatch=0";

struct Proxy {
    emulator: String,
    client: Client<HttpConnector, Full<Bytes>>,
    /// Held while an object is made.
    making: tokio::sync::Mutex<()>,
}

/// Starts one with a bucket. None, and said so, if it is not installed.
pub(crate) async fn start() -> Option<(Elsewhere, Arc<dyn ObjectStore>)> {
    let arguments = "start --host 127.0.0.1 --port {port} --default-bucket bucket --in-memory --quiet";
    let emulator = elsewhere::start("venv/bin/gcp-storage-emulator", arguments)?;
    let client = Client::builder(TokioExecutor::new()).build_http();
    let proxy =
        Arc::new(Proxy { emulator: emulator.address(), client, making: tokio::sync::Mutex::default() });
    let address = server::serve(move |request| proxy.clone().answer(request)).await;
    let url = format!("gs://bucket/prefix?endpoint={address}");
    Some((
        emulator,
        open_with_environment(&url, &StoreOptions::default(), &[]).unwrap_or_else(|error| panic!("{error}")),
    ))
}

impl Proxy {
    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let (mut parts, body) = request.into_parts();
        assert!(!parts.headers.contains_key("authorization"), "a token, without TLS");
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let query = parts.uri.query().unwrap_or_default();
        let mut held = None;
        if query.split('&').any(|parameter| parameter == IF_NEW) {
            held = Some(self.making.lock().await);
            let name = query.split('&').find_map(|parameter| parameter.strip_prefix("name="));
            let name = name.or_else(|| parts.uri.path().strip_suffix("/compose")?.rsplit('/').next());
            let object = format!("{}/storage/v1/b/bucket/o/{}", self.emulator, name.unwrap_or_default());
            let looked = Request::builder().method(Method::GET).uri(object).body(Full::default());
            if self.ask(looked.map_err(io::Error::other)?).await?.status() == StatusCode::OK {
                return Ok(respond(StatusCode::PRECONDITION_FAILED, r#"{"error":{"code":412,"errors":[]}}"#));
            }
        }
        parts.uri = format!("{}{}", self.emulator, parts.uri).parse().map_err(io::Error::other)?;
        let answer = self.ask(Request::from_parts(parts, Full::new(body))).await;
        drop(held);
        answer
    }

    async fn ask(&self, request: Request<Full<Bytes>>) -> io::Result<Response<Body>> {
        let composes = request.uri().path().ends_with("/compose");
        let start =
            request.uri().query().and_then(|it| it.split('&').find_map(|it| it.strip_prefix("startOffset=")));
        let start = start.map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned());
        let (mut parts, body) = self.client.request(request).await.map_err(io::Error::other)?.into_parts();
        let mut body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        if composes && parts.status.is_success() {
            // Google says a size as text, and so does the emulator everywhere else.
            let mut object: serde_json::Value = serde_json::from_slice(&body)?;
            object["size"] = object["size"].to_string().into();
            parts.headers.remove("content-length");
            body = object.to_string().into();
        }
        if let Some(start) = start.filter(|_| parts.status.is_success()) {
            let mut listing: serde_json::Value = serde_json::from_slice(&body)?;
            if let Some(items) = listing["items"].as_array_mut() {
                items.retain(|item| item["name"].as_str() >= Some(&start));
            }
            parts.headers.remove("content-length");
            body = listing.to_string().into();
        }
        Ok(Response::from_parts(parts, Body::from(body)))
    }
}
