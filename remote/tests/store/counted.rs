//! A proxy that notes the listings of a cloud's client, and how many names each response has.

use std::io;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use percent_encoding::percent_decode_str;
use s3s::Body;
use thalweg_remote::internal::store::open_with_environment;
use thalweg_remote::store::{Keys, ObjectStore, StoreOptions};

use super::server;

pub(crate) struct Counted {
    /// The store behind the proxy.
    pub(crate) store: Arc<dyn ObjectStore>,
    /// Each listing's prefix, and its number of names.
    listings: Arc<Mutex<Vec<(String, usize)>>>,
}

impl Counted {
    pub(crate) async fn before(direct: &Arc<dyn ObjectStore>, keys: Option<(&str, &str)>) -> Counted {
        let host = direct.url().split_once("endpoint=http://").unwrap().1.split(['/', '&']).next().unwrap();
        let (upstream, listings) = (format!("http://{host}"), Arc::new(Mutex::new(Vec::new())));
        let shared = (Client::builder(TokioExecutor::new()).build_http(), upstream.clone(), listings.clone());
        let address = server::serve(move |request| {
            let (client, upstream, listings) = shared.clone();
            async move {
                let (mut head, body) = request.into_parts();
                let prefix =
                    head.uri.query().and_then(|it| it.split('&').find_map(|it| it.strip_prefix("prefix=")));
                let prefix = prefix.map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned());
                head.uri = format!("{upstream}{}", head.uri).parse().unwrap();
                let body = Full::new(body.collect().await.map_err(io::Error::other)?.to_bytes());
                let response = client.request(hyper::Request::from_parts(head, body)).await;
                let (head, body) = response.map_err(io::Error::other)?.into_parts();
                let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
                if let Some(prefix) = prefix {
                    let text = String::from_utf8_lossy(&body);
                    let names = ["<Contents>", "<Blob>", "\"name\""].map(|it| text.matches(it).count());
                    listings.lock().unwrap().push((prefix, names.iter().sum()));
                }
                Ok(hyper::Response::from_parts(head, Body::from(body)))
            }
        });
        let url = direct.url().replace(&upstream, &address.await);
        let keys = keys.map(|(id, secret)| Keys { id: id.to_owned(), secret: secret.to_owned() });
        Counted { store: open_with_environment(&url, &StoreOptions { keys }, &[]).unwrap(), listings }
    }

    /// The requests that have listed a folder since the last call, and the names in their responses.
    pub(crate) fn take(&self, folder: &str) -> (usize, usize) {
        let mut listings = std::mem::take(&mut *self.listings.lock().unwrap());
        listings.retain(|(prefix, _)| prefix.contains(folder) && !prefix.contains("upload/"));
        (listings.len(), listings.iter().map(|it| it.1).sum())
    }
}
