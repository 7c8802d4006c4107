//! Stores as they are in a cloud: 50 ms away, and with listings that promise less than those of plain S3.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use percent_encoding::percent_decode_str;
use s3s::Body;
use s3s::dto::{Timestamp, TimestampFormat};
use thalweg_remote::store::{ObjectStore, RetryConfig, RetryingStore};

use super::elsewhere::{self, Elsewhere, with_keys};
use super::server::{self, KEY, SECRET, respond};

pub(crate) const LATENCY: Duration = Duration::from_millis(50);

/// One store, reached directly and from a distance.
pub(crate) struct Distant {
    /// Without latency.
    pub(crate) near: Arc<dyn ObjectStore>,
    /// With latency and retries, as a broker uses it.
    pub(crate) far: Arc<dyn ObjectStore>,
    requests: Arc<AtomicU64>,
    _process: Option<Elsewhere>,
}

impl Distant {
    /// Like S3 Express: names come in no order, in pages of `page_size`, and the second page is empty. It
    /// rejects start-after, and a prefix that does not end with a slash.
    pub(crate) async fn unordered(page_size: usize) -> Distant {
        let (server, _) = server::start(&[]).await;
        let (address, bucket) = (server.listen(&[], 1, 0).await, server.bucket());
        let list = move |request: &Request<Incoming>| unordered_page(&bucket, request, page_size);
        let (far, requests) = delay(address.clone(), list).await;
        let open = |address: &str| with_keys(&server::url(address), (KEY, SECRET));
        Distant { near: open(&address), far: patient(open(&far)), requests, _process: None }
    }

    /// Azure, whose listings cannot start after a name. None if Azurite is not installed.
    pub(crate) async fn azure() -> Option<Distant> {
        let (azurite, near) = elsewhere::azurite()?;
        let (address, requests) = delay(azurite.address(), |_| None).await;
        let far = with_keys(&near.url().replace(&azurite.address(), &address), elsewhere::AZURITE);
        Some(Distant { near, far: patient(far), requests, _process: Some(azurite) })
    }

    /// Requests through `far` so far.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

fn patient(store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
    Arc::new(RetryingStore::new(store, RetryConfig::default()).unwrap())
}

/// Delays and counts requests, then forwards those to `upstream` that `intercept` does not respond to.
async fn delay(
    upstream: String,
    intercept: impl Fn(&Request<Incoming>) -> Option<Response<Body>> + Clone + Send + 'static,
) -> (String, Arc<AtomicU64>) {
    let (client, requests) =
        (Client::builder(TokioExecutor::new()).build_http(), Arc::new(AtomicU64::new(0)));
    let counted = requests.clone();
    let address = server::serve(move |request| {
        let (client, upstream, intercept) = (client.clone(), upstream.clone(), intercept.clone());
        counted.fetch_add(1, Ordering::Relaxed);
        async move {
            tokio::time::sleep(LATENCY).await;
            if let Some(response) = intercept(&request) {
                return Ok(response);
            }
            let (mut head, body) = request.into_parts();
            head.uri = format!("{upstream}{}", head.uri).parse().unwrap();
            let body = Full::new(body.collect().await.map_err(io::Error::other)?.to_bytes());
            let response = client.request(Request::from_parts(head, body)).await.map_err(io::Error::other)?;
            Ok(response.map(Body::from))
        }
    });
    (address.await, requests)
}

fn unordered_page(bucket: &Path, request: &Request<Incoming>, page_size: usize) -> Option<Response<Body>> {
    let parameter = |name: &str| {
        let mut pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
        Some(percent_decode_str(pairs.find(|(key, _)| *key == name)?.1).decode_utf8().unwrap().into_owned())
    };
    let prefix = parameter("prefix").filter(|_| request.method() == Method::GET)?;
    if parameter("start-after").is_some() || !prefix.ends_with('/') {
        return Some(respond(StatusCode::BAD_REQUEST, "<Error><Code>InvalidRequest</Code></Error>"));
    }
    parameter("list-type")?;
    // A token is a position in the order of hashes, with characters that need escaping.
    let token = parameter("continuation-token").unwrap_or_default();
    let (mark, position) = token.split_once("+/=&").unwrap_or(("first", ""));
    let mut all = Vec::new();
    walk(bucket, &bucket.join(&prefix), &mut all);
    all.retain(|(hash, ..)| hash.as_str() > position);
    all.sort();
    let page = &all[..if mark == "empty" { 0 } else { page_size.min(all.len()) }];
    let mut body = format!("<ListBucketResult><IsTruncated>{}</IsTruncated>", page.len() < all.len());
    for (_, key, size, modified) in page {
        let mut time = Vec::new();
        Timestamp::from(*modified).format(TimestampFormat::DateTime, &mut time).unwrap();
        let modified = format!("<LastModified>{}</LastModified>", String::from_utf8(time).unwrap());
        body.push_str(&format!("<Contents><Key>{key}</Key><Size>{size}</Size>{modified}</Contents>"));
    }
    if page.len() < all.len() {
        let mark = if mark == "first" { "empty" } else { "full" };
        let position = page.last().map_or(position, |(hash, ..)| hash);
        body.push_str(&format!("<NextContinuationToken>{mark}+/=&amp;{position}</NextContinuationToken>"));
    }
    Some(Response::new(Body::from(body + "</ListBucketResult>")))
}

/// Adds the hash, key, size and time of each file below `folder`.
fn walk(bucket: &Path, folder: &Path, found: &mut Vec<(String, String, u64, SystemTime)>) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let (path, Ok(metadata)) = (entry.path(), entry.metadata()) else { continue };
        if metadata.is_dir() {
            walk(bucket, &path, found);
        } else {
            let key = path.strip_prefix(bucket).unwrap().to_str().unwrap().to_owned();
            found.push((
                format!("{:08x}{key}", crc32c::crc32c(key.as_bytes())),
                key,
                metadata.len(),
                metadata.modified().unwrap(),
            ));
        }
    }
}
