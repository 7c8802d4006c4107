//! The trial of conditional create, against S3 servers that treat the condition as real ones do.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use thalweg_remote::store::ObjectStore;

use super::elsewhere::with_keys;
use super::server::{self, KEY, SECRET};

#[derive(Default)]
struct Bucket {
    /// It checks the condition only when an upload begins, as SeaweedFS 4.09 does.
    is_racy: AtomicBool,
    ignores_condition: bool,
    /// The time after a write in which the name takes no other, as in Google Cloud Storage and R2.
    write_interval: Duration,
    written: Mutex<HashMap<String, (Instant, String)>>,
}

impl Bucket {
    async fn respond(&self, method: &Method, name: &str, body: String) -> StatusCode {
        let existed = self.written.lock().unwrap().contains_key(name);
        tokio::time::sleep(Duration::from_millis(100)).await;
        let mut written = self.written.lock().unwrap();
        let exists = if self.is_racy.load(Ordering::Relaxed) { existed } else { written.contains_key(name) };
        if written.get(name).is_some_and(|(at, _)| at.elapsed() < self.write_interval) {
            StatusCode::TOO_MANY_REQUESTS
        } else if method == Method::DELETE {
            written.remove(name);
            StatusCode::NO_CONTENT
        } else if exists && !self.ignores_condition {
            StatusCode::PRECONDITION_FAILED
        } else {
            written.insert(name.to_owned(), (Instant::now(), body));
            StatusCode::OK
        }
    }

    async fn serve(self: Arc<Self>) -> Arc<dyn ObjectStore> {
        let address = server::serve(move |request| {
            let (bucket, (head, body)) = (self.clone(), request.into_parts());
            async move {
                let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
                if head.method != Method::GET {
                    return Ok(server::respond(
                        bucket.respond(&head.method, head.uri.path(), body).await,
                        "",
                    ));
                }
                Ok(match bucket.written.lock().unwrap().get(head.uri.path()) {
                    Some((_, body)) => server::respond(StatusCode::OK, body.clone().leak()),
                    None => server::respond(StatusCode::NOT_FOUND, ""),
                })
            }
        });
        with_keys(&server::url(&address.await), (KEY, SECRET))
    }
}

#[tokio::test]
async fn a_racy_store_fails_and_cannot_pass_by_chance_later() {
    let bucket = Arc::new(Bucket { is_racy: true.into(), ..Bucket::default() });
    let store = bucket.clone().serve().await;
    assert!(!store.enforces_conditional_create().await.unwrap());
    bucket.is_racy.store(false, Ordering::Relaxed);
    assert!(!store.enforces_conditional_create().await.unwrap());
    assert!(!bucket.clone().serve().await.enforces_conditional_create().await.unwrap(), "after a restart");
    bucket.written.lock().unwrap().retain(|name, _| !name.ends_with("trial/refused"));
    assert!(bucket.serve().await.enforces_conditional_create().await.unwrap());
}

#[tokio::test]
async fn a_store_that_limits_writes_to_a_name_passes_unless_it_ignores_the_condition() {
    for ignores_condition in [false, true] {
        let write_interval = Duration::from_secs(1);
        let bucket = Arc::new(Bucket { ignores_condition, write_interval, ..Bucket::default() });
        let passes = bucket.clone().serve().await.enforces_conditional_create().await.unwrap();
        assert_eq!(passes, !ignores_condition);
        assert!(!passes || bucket.written.lock().unwrap().is_empty(), "trial objects are left");
    }
}
