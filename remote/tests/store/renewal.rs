//! Credentials that expire or are replaced while a store is open. Every server is a mock on loopback.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use thalweg_remote::store::{Failure, ObjectStore, RetryConfig, RetryingStore};

use super::access::{KEYS, Machine, Seen, mock};
use super::server::{self, respond};

const EXPIRED: &str = "<Error><Code>ExpiredToken</Code><Message>The provided token has expired.</Message>\
    <Token-0>SECRET</Token-0></Error>";
const AZURE_EXPIRED: &str = "<Error><Code>InvalidAuthenticationInfo</Code><AuthenticationErrorDetail>\
    Lifetime validation failed. The token is expired.</AuthenticationErrorDetail></Error>";

/// A store that refuses all tokens but one. It notes the token and the body of each request.
struct Store {
    address: String,
    accepted: Arc<Mutex<&'static str>>,
    seen: Seen,
}

impl Store {
    async fn start(token: &'static str, status: u16, refusal: &'static str) -> Store {
        let (accepted, seen) = (Arc::new(Mutex::new(token)), Seen::default());
        let shared = (accepted.clone(), seen.clone());
        let address = server::serve(move |request: Request<Incoming>| {
            let ((accepted, seen), (head, body)) = (shared.clone(), request.into_parts());
            async move {
                let body = body.collect().await.unwrap().to_bytes();
                let token = head.headers.get("x-amz-security-token").or(head.headers.get("authorization"));
                let token = token.unwrap().to_str().unwrap().trim_start_matches("Bearer ");
                seen.add(format!("{token} {}", String::from_utf8_lossy(&body)).trim().to_owned());
                Ok(match head.method {
                    _ if token != *accepted.lock().unwrap() => {
                        respond(StatusCode::from_u16(status).unwrap(), refusal)
                    }
                    Method::PUT => respond(StatusCode::OK, ""),
                    _ => respond(StatusCode::NOT_FOUND, ""),
                })
            }
        });
        Store { address: address.await, accepted, seen }
    }

    fn accept(&self, token: &'static str) {
        *self.accepted.lock().unwrap() = token;
    }
}

/// A metadata service of all three clouds that issues the tokens `t1`, `t2` and so on, and counts them.
async fn issuer() -> (String, Arc<AtomicU32>) {
    let count = Arc::new(AtomicU32::new(0));
    let issued = count.clone();
    let address = server::serve(move |_| {
        let number = issued.fetch_add(1, Ordering::Relaxed) + 1;
        let body = format!(
            r#"{{"access_token":"t{number}","expires_in":3600,"expires_on":"32000000000","Token":"t{number}",
            "AccessKeyId":"dummy","SecretAccessKey":"dummy","Expiration":"2999-01-01T00:00:00Z"}}"#
        );
        async move { Ok(respond(StatusCode::OK, body.leak())) }
    });
    (address.await, count)
}

/// Opens the store over TLS, with credentials from the issuer.
async fn open(machine: &Machine, scheme: &str, store: &Store, issuer: &str) -> Arc<dyn ObjectStore> {
    let (endpoint, ca) = machine.with_tls(&store.address).await;
    let variables = format!(
        "REQUESTS_CA_BUNDLE={ca} AWS_CONTAINER_CREDENTIALS_FULL_URI={issuer} AZURE_IMDS_ENDPOINT={issuer} \
         GCE_METADATA_HOST={}",
        issuer.trim_start_matches("http://")
    );
    machine.open(&format!("{scheme}://b?endpoint={endpoint}"), &variables).unwrap()
}

fn save(machine: &Machine, token: &str) {
    let keys = "aws_access_key_id=dummy\naws_secret_access_key=dummy";
    machine.write(".aws/credentials", &format!("[default]\n{keys}\naws_session_token={token}\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_credentials_file_is_read_again() {
    for is_head in [false, true] {
        let (machine, mock) = (Machine::new().await, Store::start("first", 400, EXPIRED).await);
        save(&machine, "first");
        let store = machine.open(&server::url(&mock.address), "").unwrap();
        store.create("a", "before".into()).await.unwrap();
        save(&machine, "second");
        mock.accept("second");
        if is_head {
            assert_eq!(store.info("b").await.unwrap(), None);
        } else {
            store.create("b", "after".into()).await.unwrap();
            assert_eq!(mock.seen.take(), ["first before", "first after", "second after"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_tokens_are_replaced_once_in_each_cloud() {
    for (scheme, status, refusal) in [("s3", 400, EXPIRED), ("gs", 401, ""), ("azblob", 401, AZURE_EXPIRED)] {
        let (machine, mock) = (Machine::new().await, Store::start("t1", status, refusal).await);
        let (issuer, issued) = issuer().await;
        let store = open(&machine, scheme, &mock, &issuer).await;
        store.delete("a").await.unwrap();
        mock.accept("t2");
        for deleted in join_all([(); 8].map(|()| store.delete("a"))).await {
            deleted.unwrap();
        }
        assert_eq!(issued.load(Ordering::Relaxed), 2, "{scheme}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_permission_is_reported_after_one_renewal() {
    for scheme in ["s3", "gs", "azblob"] {
        let denied = "<Error><Code>AccessDenied</Code></Error>";
        let (machine, mock) = (Machine::new().await, Store::start("none", 403, denied).await);
        let store = open(&machine, scheme, &mock, &issuer().await.0).await;
        let error = store.delete("a").await.unwrap_err();
        assert!(error.failure == Failure::Refused && error.reason.contains("AccessDenied"), "{error:?}");
        assert_eq!(mock.seen.take(), ["t1", "t2"], "{scheme}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_key_is_sent_once() {
    let (machine, mock) = (Machine::new().await, Store::start("none", 403, "").await);
    let store = machine.open(&server::url(&mock.address), KEYS).unwrap();
    assert_eq!(store.create("a", "x".into()).await.unwrap_err().failure, Failure::Refused);
    assert_eq!(mock.seen.take().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_token_is_an_outage() {
    let (machine, mock) = (Machine::new().await, Store::start("none", 400, EXPIRED).await);
    save(&machine, "first");
    let store = machine.open(&server::url(&mock.address), "").unwrap();
    for error in [
        store.create("a", "x".into()).await.unwrap_err(),
        store.info("a").await.unwrap_err(),
        store.get_range("a", 0..1).await.unwrap_err(),
        RetryingStore::new(store, RetryConfig::default()).unwrap().probe().await.unwrap_err(),
    ] {
        assert!(error.is_retryable() && error.reason.contains("ExpiredToken"), "{error:?}");
        assert!(!error.reason.contains("SECRET"), "{error}");
    }
    let mock = Store::start("none", 401, AZURE_EXPIRED).await;
    let error = open(&machine, "azblob", &mock, &issuer().await.0).await.get("a").await.unwrap_err();
    assert!(error.is_retryable() && error.reason.contains("expired"), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_failure_of_a_token_service_is_an_outage() {
    let machine = Machine::new().await;
    let token = machine.write("token", "dummy");
    let invalid = "<ErrorResponse><Error><Code>InvalidIdentityToken</Code><Message/></Error></ErrorResponse>";
    for (status, body) in [(400, invalid), (429, ""), (503, "")] {
        let (issuer, _) = mock(move |_| (status, body)).await;
        let (store, ca) = machine.with_tls(&issuer).await;
        let variables = format!(
            "AWS_ENDPOINT_URL_STS={issuer} AWS_ROLE_ARN=r AWS_WEB_IDENTITY_TOKEN_FILE={token} \
             AZURE_AUTHORITY_HOST={issuer} AZURE_TENANT_ID=t AZURE_CLIENT_ID=c \
             AZURE_FEDERATED_TOKEN_FILE={token} REQUESTS_CA_BUNDLE={ca}"
        );
        for scheme in ["s3", "azblob"] {
            let store = machine.open(&format!("{scheme}://b?endpoint={store}"), &variables).unwrap();
            let error = store.get("a").await.unwrap_err();
            assert!(error.is_retryable() && error.reason.contains("cannot get credentials"), "{error:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_that_is_written_after_the_opening_is_used_and_then_kept() {
    let (machine, store) = (Machine::new().await, Store::start("first", 403, "").await);
    let (elsewhere, strays) = mock(|_| (404, "")).await;
    let configure =
        |endpoint: &str| machine.write(".aws/config", &format!("[default]\nendpoint_url={endpoint}"));
    configure(&elsewhere);
    // Without a profile's keys, the first finds no source, and the second a metadata service that fails.
    let variables =
        ["AWS_EC2_METADATA_DISABLED=true", &format!("AWS_EC2_METADATA_SERVICE_ENDPOINT={elsewhere}")];
    let clients = variables.map(|variables| machine.open("s3://bucket", variables).unwrap());
    for (client, want) in clients.iter().zip([Failure::Refused, Failure::Unreachable]) {
        assert_eq!(client.delete("a").await.unwrap_err().failure, want);
    }
    configure(&store.address);
    save(&machine, "first");
    let a_setup_later = || tokio::time::sleep(Duration::from_millis(1100));
    a_setup_later().await;
    for client in &clients {
        client.delete("a").await.unwrap();
    }
    configure(&elsewhere);
    machine.write(".aws/credentials", "");
    a_setup_later().await;
    for client in &clients {
        client.delete("a").await.unwrap();
    }
    assert_eq!(store.seen.take(), ["first"; 4]);
    assert!(strays.take().iter().all(|request| request.starts_with("/latest/")));
}

/// Every signer refuses credentials that expire within ten seconds, if it is told their expiry time.
#[tokio::test(flavor = "multi_thread")]
async fn valid_credentials_outlast_a_failed_renewal_in_each_cloud() {
    for scheme in ["s3", "gs", "azblob"] {
        let (machine, mock) = (Machine::new().await, Store::start("t", 403, "").await);
        let fetches = Arc::new(AtomicU32::new(0));
        let counted = fetches.clone();
        let issuer = server::serve(move |_| {
            let is_up = counted.fetch_add(1, Ordering::Relaxed) == 0;
            let expiry = reqsign_core::time::Timestamp::now() + Duration::from_secs(10);
            let (seconds, date) = (expiry.as_second(), expiry.format_rfc3339_zulu());
            let body = format!(
                r#"{{"access_token":"t","expires_in":10,"expires_on":"{seconds}","Token":"t",
                "AccessKeyId":"dummy","SecretAccessKey":"dummy","Expiration":"{date}"}}"#
            );
            let (status, body) = if is_up { (200, &*body.leak()) } else { (503, "") };
            async move { Ok(respond(StatusCode::from_u16(status).unwrap(), body)) }
        });
        let store = open(&machine, scheme, &mock, &issuer.await).await;
        store.delete("a").await.unwrap();
        // A refusal starts a renewal without a wait for its schedule.
        mock.accept("none");
        assert_eq!(store.delete("a").await.unwrap_err().failure, Failure::Refused);
        assert!(fetches.load(Ordering::Relaxed) >= 2, "{scheme}");
        mock.accept("t");
        store.delete("a").await.unwrap();
    }
}
