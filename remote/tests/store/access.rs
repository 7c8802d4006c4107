//! Reaching a store as the clouds' own tools do: endpoints, proxies, CA bundles and credentials.
//!
//! No test sees the real environment. Every store and metadata service is a mock on loopback.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tempfile::TempDir;
use thalweg_io::isolation::ran_in_child;
use thalweg_remote::internal::store::open_with_environment;
use thalweg_remote::store::{Failure, ObjectStore, OpenError, StoreError, StoreOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

use super::elsewhere;
use super::server::{self, KEY, SECRET, respond};

pub(super) const KEYS: &str = "AWS_ACCESS_KEY_ID=test-key AWS_SECRET_ACCESS_KEY=test-secret";
const EC2_KEYS: &str = r#"{"Code":"Success","AccessKeyId":"test-key","SecretAccessKey":"test-secret",
    "Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;

/// What a mock has received, a line for each request.
#[derive(Clone, Default)]
pub(super) struct Seen(Arc<Mutex<Vec<String>>>);

impl Seen {
    pub(super) fn add(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

/// Starts a server that responds by path, and notes each path with its `Authorization` header.
pub(super) async fn mock(
    responses: impl Fn(&str) -> (u16, &'static str) + Clone + Send + 'static,
) -> (String, Seen) {
    let seen = Seen::default();
    let noted = seen.clone();
    let address = server::serve(move |request: Request<Incoming>| {
        let authorization = request.headers().get("authorization").map(|value| value.to_str().unwrap());
        noted.add(format!("{} {}", request.uri().path(), authorization.unwrap_or_default()));
        let (status, body) = responses(request.uri().path());
        async move { Ok(respond(StatusCode::from_u16(status).unwrap(), body)) }
    });
    (address.await, seen)
}

/// A machine with an empty home directory and a metadata service that gives it an identity in each cloud.
pub(super) struct Machine {
    home: TempDir,
    metadata: String,
    metadata_requests: Seen,
}

impl Machine {
    pub(super) async fn new() -> Machine {
        let (metadata, metadata_requests) = mock(|path| match path {
            "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => (200, "role"),
            "/latest/meta-data/iam/security-credentials/role" => (200, EC2_KEYS),
            "/none" => (400, ""),
            _ => (200, r#"{"access_token":"of-machine","expires_in":3600,"expires_on":"32000000000"}"#),
        })
        .await;
        Machine { home: tempfile::tempdir().unwrap(), metadata, metadata_requests }
    }

    pub(super) fn write(&self, name: &str, content: &str) -> String {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    /// Opens a store with the variables of `A=1 B=2`.
    pub(super) fn open(&self, url: &str, variables: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
        let (home, metadata) = (self.home.path().display(), &self.metadata);
        let all = format!(
            "HOME={home} PATH={home}/bin AWS_EC2_METADATA_SERVICE_ENDPOINT={metadata} \
             AWS_ENDPOINT_URL_STS={metadata} GCE_METADATA_HOST={} AZURE_IMDS_ENDPOINT={metadata}/azure \
             AZURE_AUTHORITY_HOST={metadata} {variables}",
            metadata.trim_start_matches("http://")
        );
        let pairs = all.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        let pairs: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        open_with_environment(url, &StoreOptions::default(), &pairs)
    }

    async fn delete(&self, url: &str, variables: &str) -> Result<(), StoreError> {
        self.open(url, variables).unwrap().delete("a").await
    }

    async fn writes_and_reads(&self, url: &str, variables: &str) {
        let store = self.open(url, variables).unwrap();
        store.create("a", "x".into()).await.unwrap();
        assert_eq!(store.get("a").await.unwrap(), "x");
        assert_eq!(store.list("", "", 9).await.unwrap().len(), 1);
        store.delete("a").await.unwrap();
    }

    /// Puts TLS in front of a server. Returns its address and the file with its certificate.
    pub(super) async fn with_tls(&self, plain: &str) -> (String, String) {
        self.with_certificate(plain, &CertificateParams::new(["127.0.0.1".to_owned()]).unwrap()).await
    }

    #[expect(deprecated, reason = "the test has only one cryptography provider")]
    async fn with_certificate(&self, plain: &str, certificate: &CertificateParams) -> (String, String) {
        let signing_key = KeyPair::generate().unwrap();
        let made = certificate.self_signed(&signing_key).unwrap();
        let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
        let config = ServerConfig::builder().with_no_client_auth();
        let config = config.with_single_cert(vec![made.der().clone()], key.into()).unwrap();
        let (acceptor, plain) = (TlsAcceptor::from(Arc::new(config)), plain.replace("http://", ""));
        let address = accept(move |stream| {
            let (acceptor, plain) = (acceptor.clone(), plain.clone());
            async move {
                copy_bidirectional(&mut acceptor.accept(stream).await?, &mut TcpStream::connect(plain).await?)
                    .await
            }
        });
        (format!("https://{}", address.await), self.write("ca.pem", &made.pem()))
    }
}

async fn accept<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> String
where
    F: Future<Output = io::Result<(u64, u64)>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// An HTTP proxy that connects to `endpoint`, whatever it is asked for. Notes the head of each first request.
async fn proxy(endpoint: &str) -> (String, Seen) {
    let (seen, target) = (Seen::default(), endpoint.rsplit('/').next().unwrap().to_owned());
    let noted = seen.clone();
    let address = accept(move |mut client| {
        let (noted, target) = (noted.clone(), target.clone());
        async move {
            let (mut head, mut server) = (Vec::new(), TcpStream::connect(target).await?);
            while !head.ends_with(b"\r\n\r\n") {
                head.push(client.read_u8().await?);
            }
            noted.add(String::from_utf8_lossy(&head).into_owned());
            if head.starts_with(b"CONNECT") {
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            } else {
                server.write_all(&head).await?;
            }
            copy_bidirectional(&mut client, &mut server).await
        }
    });
    (address.await, seen)
}

async fn s3() -> String {
    server::start(&[]).await.0.listen(&[], 1, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_is_found_by_variables_and_by_the_profile() {
    let (machine, s3) = (Machine::new().await, s3().await);
    // Without a region, a request fails unless an endpoint was found.
    machine.writes_and_reads("s3://bucket", &format!("{KEYS} AWS_ENDPOINT_URL_S3={s3}")).await;
    machine.write(".aws/config", &format!("[profile own]\nendpoint_url = {s3}\n"));
    machine.write(
        ".aws/credentials",
        &format!("[own]\naws_access_key_id={KEY}\naws_secret_access_key={SECRET}"),
    );
    machine.writes_and_reads("s3://bucket/prefix", "AWS_PROFILE=own").await;
    assert_eq!(machine.metadata_requests.take(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_ca_and_the_proxy_variables_are_honoured() {
    let machine = Machine::new().await;
    let (s3, ca) = machine.with_tls(&s3().await).await;
    let ((proxy, seen), url) = (proxy(&s3).await, &server::url(&s3));
    let error = machine.delete(url, KEYS).await.unwrap_err();
    assert!(error.reason.contains("certificate"), "{error}");
    let error = machine.delete(url, &format!("{KEYS} AWS_CA_BUNDLE={ca}.gone")).await.unwrap_err();
    assert!(error.failure == Failure::Refused && error.reason.contains("AWS_CA_BUNDLE"), "{error}");
    let port = s3.rsplit(':').next().unwrap();
    for (variables, is_proxied) in [
        (format!("HTTPS_PROXY=http://{proxy}"), true),
        (format!("https_proxy={proxy} NO_PROXY=other.invalid"), true),
        (format!("ALL_PROXY=http://{proxy}"), true),
        (format!("HTTP_PROXY=http://{proxy}"), false),
        (format!("HTTPS_PROXY=http://{proxy} NO_PROXY=other.invalid,127.0.0.0/8"), false),
        (format!("HTTPS_PROXY=http://{proxy} no_proxy=127.0.0.1:{port}"), false),
        (format!("HTTPS_PROXY=http://{proxy} NO_PROXY=*"), false),
    ] {
        machine.writes_and_reads(url, &format!("{KEYS} AWS_CA_BUNDLE={ca} {variables}")).await;
        assert_eq!(!seen.take().is_empty(), is_proxied, "{variables}");
    }
    let variables = format!("{KEYS} REQUESTS_CA_BUNDLE={ca} HTTPS_PROXY=http://user:word@{proxy}");
    machine.writes_and_reads(url, &variables).await;
    assert!(seen.take()[0].contains("Basic dXNlcjp3b3Jk"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_self_signed_certificate_that_is_marked_as_a_ca_is_verified() {
    let (machine, (plain, _)) = (Machine::new().await, mock(|_| (204, "")).await);
    for (host, last_year, is_trusted, refusal) in [
        ("127.0.0.1", 2999, true, None),
        ("127.0.0.1", 2999, false, Some("not in the CA bundle")),
        ("127.0.0.1", 2001, true, Some("xpired")),
        ("other.invalid", 2999, true, Some("not valid for name")),
    ] {
        let mut certificate = CertificateParams::new([host.to_owned()]).unwrap();
        certificate.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        certificate.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let (endpoint, ca) = machine.with_certificate(&plain, &certificate).await;
        if !is_trusted {
            // This replaces the file with a certificate of another key.
            machine.with_certificate(&plain, &certificate).await;
        }
        match (machine.delete(&server::url(&endpoint), &format!("{KEYS} AWS_CA_BUNDLE={ca}")).await, refusal)
        {
            (Ok(()), None) => {}
            (Err(error), Some(want)) if error.reason.contains(want) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_go_to_the_host_of_the_endpoint() {
    let (machine, (store, _)) = (Machine::new().await, mock(|_| (404, "")).await);
    // The proxy sees each host, and no name is looked up.
    let (proxy, seen) = proxy(&store).await;
    let variables = format!("{KEYS} HTTP_PROXY={proxy} AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=a2V5");
    for (url, want) in [
        ("s3://logs?endpoint=http://logs.own.localhost", "http://logs.own.localhost/logs/a"),
        ("s3://127?endpoint=http://127.0.0.1:1/s3", "http://127.0.0.1:1/s3/127/a"),
        ("s3://logs?endpoint=http://[::1]:1", "http://[::1]:1/logs/a"),
        ("s3://logs?endpoint=http://logs.own.localhost&style=virtual", "http://logs.own.localhost/a"),
        ("s3://logs?endpoint=http://own.localhost&style=virtual", "http://logs.own.localhost/a"),
        ("s3://logs?endpoint=http://logs.s3.localhost", "http://logs.s3.localhost/a"),
        ("s3://logs?endpoint=http://logs.s3.localhost&style=path", "http://logs.s3.localhost/logs/a"),
        ("gs://logs?endpoint=http://logs.own.localhost", "http://logs.own.localhost/storage/v1/b/logs/o/a"),
        ("azblob://logs?endpoint=http://logs.own.localhost", "http://logs.own.localhost/logs/a"),
    ] {
        machine.delete(url, &variables).await.unwrap();
        let head = seen.take().remove(0);
        assert!(head.starts_with(&format!("DELETE {want} ")) && !head.contains("Basic"), "{url}: {head}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_invalid_url_fails_the_opening() {
    let machine = Machine::new().await;
    for parameters in ["style=other", "style=virtual", "checksums=maybe", "sse=rot13"] {
        assert!(machine.open(&format!("s3://a.b?{parameters}"), KEYS).is_err(), "{parameters}");
    }
    let (store, requests) = mock(|_| (204, "")).await;
    let (store, ca) = machine.with_tls(&store).await;
    for (scheme, variables, want) in [
        ("s3", "AWS_EC2_METADATA_DISABLED=true", "no AWS credentials found"),
        ("s3", "AWS_ACCESS_KEY_ID=a", "only one of"),
        ("s3", "AWS_PROFILE=later", "is not in the config"),
        ("gs", "NO_GCE_CHECK=true", "no Google credentials found"),
        ("azblob", "AZURE_CLIENT_SECRET=s", "AZURE_TENANT_ID is not"),
    ] {
        let (url, variables) =
            (format!("{scheme}://b?endpoint={store}"), format!("REQUESTS_CA_BUNDLE={ca} {variables}"));
        let error = machine.delete(&url, &variables).await.unwrap_err();
        assert!(error.failure == Failure::Refused && error.reason.contains(want), "{error:?}");
    }
    assert_eq!((machine.metadata_requests.take(), requests.take()), (vec![], vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_login_of_the_aws_cli_is_used() {
    // The script could not start while another test's child has a copy of its open file.
    if ran_in_child() {
        return;
    }
    let (machine, url) = (Machine::new().await, server::url(&s3().await));
    let keys = format!(r#"{{"Version":1,"AccessKeyId":"{KEY}","SecretAccessKey":"{SECRET}"}}"#);
    let arguments = "configure export-credentials --format process --profile own";
    let aws = machine.write("bin/aws", &format!("#!/bin/sh\n[ \"$*\" = '{arguments}' ] && echo '{keys}'"));
    std::fs::set_permissions(aws, std::fs::Permissions::from_mode(0o755)).unwrap();
    machine.write(".aws/config", "[profile own]\nlogin_session = arn:aws:iam::123456789012:user/own\n");
    machine.writes_and_reads(&url, "AWS_PROFILE=own").await;
    assert_eq!(machine.metadata_requests.take(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn app_service_gives_the_managed_identity_at_its_own_endpoint() {
    let (machine, (store, seen)) = (Machine::new().await, mock(|_| (404, "")).await);
    let (store, ca) = machine.with_tls(&store).await;
    let issuer = server::serve(|request: Request<Incoming>| async move {
        let want = "/token?api-version=2019-08-01&resource=https%3A%2F%2Fstorage.azure.com%2F&client_id=c";
        Ok(if request.uri() == want && request.headers()["x-identity-header"] == "h" {
            respond(StatusCode::OK, r#"{"access_token":"of-app","expires_on":"32000000000"}"#)
        } else {
            respond(StatusCode::BAD_REQUEST, "")
        })
    });
    let variables = format!(
        "REQUESTS_CA_BUNDLE={ca} IDENTITY_ENDPOINT={}/token IDENTITY_HEADER=h AZURE_CLIENT_ID=c",
        issuer.await
    );
    machine.delete(&format!("azblob://b?endpoint={store}"), &variables).await.unwrap();
    assert_eq!(
        (seen.take(), machine.metadata_requests.take()),
        (vec!["/b/a Bearer of-app".to_owned()], vec![])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_service_is_the_last_source_and_is_not_proxied() {
    let (machine, s3) = (Machine::new().await, s3().await);
    let (proxy, seen) = proxy(&s3).await;
    machine.writes_and_reads(&server::url(&s3), &format!("HTTP_PROXY=http://{proxy}")).await;
    assert_eq!(machine.metadata_requests.take().len(), 3, "the credentials are fetched once");
    let proxied = seen.take();
    assert!(!proxied.is_empty() && proxied.iter().all(|head| head.contains("/bucket")), "{proxied:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_process_runs_again_when_its_credentials_expire() {
    let (machine, url) = (Machine::new().await, server::url(&s3().await));
    for (expiration, is_cached) in [("2999-01-01T00:00:00Z", true), ("2001-01-01T00:00:00Z", false)] {
        let runs = machine.write("runs", "");
        let keys =
            format!(r#""AccessKeyId":"{KEY}","SecretAccessKey":"{SECRET}","Expiration":"{expiration}""#);
        let script = machine.write("a helper", &format!("echo >> {runs}; echo '{{\"Version\":1,{keys}}}'"));
        machine.write(".aws/config", &format!("[default]\ncredential_process = /bin/sh '{script}'\n"));
        let store = machine.open(&url, "").unwrap();
        for _ in 0..2 {
            assert_eq!(store.delete("a").await.is_ok(), is_cached);
        }
        assert_eq!(std::fs::read(&runs).unwrap().len(), if is_cached { 1 } else { 2 });
    }
    assert_eq!(machine.metadata_requests.take(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_fails_gives_its_reason_and_no_other_identity_is_used() {
    let machine = Machine::new().await;
    let (store, store_requests) = mock(|_| (204, "")).await;
    let (denying, _) = mock(|_| (403, "no such task")).await;
    let (store, ca) = machine.with_tls(&store).await;
    let [s3, gs, azure] = ["s3", "gs", "azblob"].map(|scheme| format!("{scheme}://b?endpoint={store}"));
    machine.write(
        ".aws/config",
        "[profile fails]\ncredential_process = printf 'vault\\033 is sealed' >&2; exit 3\n\
         [profile junk]\ncredential_process = echo SECRET\n",
    );
    let (junk, gone) =
        (machine.write("junk", "\"SECRET\""), machine.home.path().join("gone").display().to_string());
    let gcloud = machine.write("gcloud/application_default_credentials.json", "junk");
    let pem =
        machine.write("key.pem", "-----BEGIN PRIVATE KEY-----\nSECRET\n\nAAAA\n-----END PRIVATE KEY-----");
    let entra = format!("AZURE_TENANT_ID=t AZURE_CLIENT_ID=c AZURE_AUTHORITY_HOST={denying}");
    for (url, variables, want) in [
        (&s3, "AWS_PROFILE=fails".to_owned(), "\"fails\": exit status 3: vault is sealed"),
        (&s3, "AWS_PROFILE=junk".to_owned(), "its output is not JSON"),
        (&s3, format!("AWS_WEB_IDENTITY_TOKEN_FILE={gone} AWS_ROLE_ARN=r"), "No such file"),
        (&s3, format!("AWS_CONTAINER_CREDENTIALS_FULL_URI={denying}"), "no such task"),
        (&gs, format!("GOOGLE_APPLICATION_CREDENTIALS={gone}"), "No such file"),
        (&gs, format!("GOOGLE_APPLICATION_CREDENTIALS={junk}"), "GOOGLE_APPLICATION_CREDENTIALS"),
        (&gs, format!("XDG_CONFIG_HOME={}", machine.home.path().display()), gcloud.as_str()),
        (&azure, format!("{entra} AZURE_CLIENT_SECRET=SECRET"), "403"),
        (&azure, format!("IDENTITY_ENDPOINT={denying} IDENTITY_HEADER=SECRET"), "IDENTITY_ENDPOINT: 403"),
        (&azure, format!("{entra} AZURE_CLIENT_CERTIFICATE_PATH={pem}"), "not valid PEM"),
        (&azure, format!("{entra} AZURE_FEDERATED_TOKEN_FILE={gone}"), "AZURE_FEDERATED_TOKEN_FILE"),
    ] {
        let error = machine.delete(url, &format!("REQUESTS_CA_BUNDLE={ca} {variables}")).await.unwrap_err();
        let shows_secret = error.reason.replace("AZURE_CLIENT_SECRET", "").contains("SECRET");
        assert!(error.reason.contains(want) && !shows_secret, "{variables}: {error}");
        assert_eq!(error.failure, Failure::Unreachable, "{error}");
    }
    assert_eq!((machine.metadata_requests.take(), store_requests.take()), (vec![], vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn google_and_azure_requests_carry_the_configured_identity() {
    // The script could not start while another test's child has a copy of its open file.
    if ran_in_child() {
        return;
    }
    let machine = Machine::new().await;
    let (plain, seen) = mock(|_| (404, "")).await;
    let (store, ca) = machine.with_tls(&plain).await;
    let az =
        machine.write("bin/az", "#!/bin/sh\necho '{\"accessToken\":\"of-cli\",\"tokenType\":\"Bearer\"}'");
    std::fs::set_permissions(az, std::fs::Permissions::from_mode(0o755)).unwrap();
    let (gs, azure) =
        (format!("gs://b?endpoint={store}"), format!("azblob://b?endpoint={store}&account=own"));
    for (url, variables, want) in [
        (&gs, String::new(), "Bearer of-machine"),
        (&gs, "CLOUDSDK_AUTH_ACCESS_TOKEN=given".to_owned(), "Bearer given"),
        (&azure, String::new(), "Bearer of-machine"),
        (&azure, format!("AZURE_IMDS_ENDPOINT={}/none", machine.metadata), "Bearer of-cli"),
        (&azure, "AZURE_STORAGE_ACCOUNT_KEY=a2V5".to_owned(), "SharedKey own:"),
    ] {
        machine.delete(url, &format!("REQUESTS_CA_BUNDLE={ca} {variables}")).await.unwrap();
        let seen = seen.take();
        assert!(seen.len() == 1 && seen[0].contains(want), "{url} {variables}: {seen:?}");
    }
    // With NO_GCE_CHECK, a request fails unless the emulator's endpoint was found.
    machine
        .delete("gs://b", &format!("NO_GCE_CHECK=true STORAGE_EMULATOR_HOST={}", &plain[7..]))
        .await
        .unwrap();
    assert_eq!(seen.take(), ["/storage/v1/b/b/o/a "]);
}

#[tokio::test(flavor = "multi_thread")]
async fn azurite_accepts_a_key_from_each_of_azures_variables() {
    let Some((azurite, _)) = elsewhere::azurite() else { return };
    let (machine, (account, key)) = (Machine::new().await, elsewhere::AZURITE);
    let (endpoint, ca) = machine.with_tls(&azurite.address()).await;
    let url = format!("azblob://container?endpoint={endpoint}/{account}");
    for (url, variables) in [
        (format!("{url}&account={account}"), format!("AZURE_STORAGE_ACCOUNT_KEY={key}")),
        (url.clone(), format!("AZURE_STORAGE_KEY={key}")),
        (url, format!("AZURE_STORAGE_ACCOUNT={account} AZURE_STORAGE_KEY={key}")),
        // Without an account, a request fails unless the endpoint was found.
        (
            "azblob://container".to_owned(),
            format!("AZURE_STORAGE_SERVICE_ENDPOINT={endpoint}/{account} AZURE_STORAGE_KEY={key}"),
        ),
    ] {
        machine.writes_and_reads(&url, &format!("REQUESTS_CA_BUNDLE={ca} {variables}")).await;
    }
    assert_eq!(machine.metadata_requests.take(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_response_to_a_read_is_not_corruption() {
    let machine = Machine::new().await;
    let gone = ["<Error><Code>NoSuchBucket</Code></Error>", "<Error><Code>ContainerNotFound</Code></Error>"];
    let statuses =
        [301, 400, 401, 403, 405, 407, 408, 409, 410, 412, 416, 429, 451].map(|status| (status, ""));
    for (status, body) in statuses.into_iter().chain(gone.map(|body| (404, body))) {
        // The object is there with all its bytes, and only reading it fails.
        let address = server::serve(move |request| async move {
            let is_google_stat =
                request.uri().path().starts_with("/storage") && request.uri().query().is_none();
            Ok(match request.method().as_str() {
                "HEAD" => respond(StatusCode::OK, "123456789"),
                _ if is_google_stat => {
                    respond(StatusCode::OK, r#"{"size":"9","updated":"2024-01-01T00:00:00Z"}"#)
                }
                _ => respond(StatusCode::from_u16(status).unwrap(), body),
            })
        });
        let address = address.await;
        for scheme in ["s3", "gs", "azblob"] {
            let variables = format!("{KEYS} AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=a2V5");
            let store = machine.open(&format!("{scheme}://b?endpoint={address}"), &variables).unwrap();
            for error in [store.get("a").await.unwrap_err(), store.get_range("a", 0..4).await.unwrap_err()] {
                assert!(!error.is_loss() && error.reason.contains(&status.to_string()), "{error:?}");
                assert_eq!(error.is_retryable(), [408, 409, 412, 416, 429].contains(&status), "{error:?}");
            }
        }
    }
}
