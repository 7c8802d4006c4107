//! Google Cloud Storage: the endpoint and credentials, from the URL or from where `gcloud` and Google's
//! client libraries find them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Request, Response};
use opendal::services::Gcs;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, HttpSend, ProvideCredential};
use reqsign_google::{self as google, Credential};

use super::address::{Parts, endpoint_of};
use super::cache::{Cache, Expiring};
use super::client::Clients;
use super::credentials::{Source, context, reason};
use super::environment::Environment;
use super::parts::Dialect;
use super::services::Service;
use super::transport::{Signing, Transport};
use crate::store::Keys;

const ENDPOINT: &str = "https://storage.googleapis.com";
const SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";
pub(super) const NEEDS_KEY_FILE: &str =
    "Google Cloud Storage needs a key file: set GOOGLE_APPLICATION_CREDENTIALS to its path";

/// # Errors
/// What is missing or invalid in the environment.
pub(super) fn open(parts: &Parts, _: Option<&Keys>, env: &Environment) -> Result<Service, String> {
    let endpoint = endpoint(parts, env)?;
    let has_tls = endpoint.starts_with("https://");
    let clients = Clients::new(env, env.first(&["CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE"]), has_tls)?;
    // An endpoint without TLS is an emulator. A token sent there could be read on the way.
    let source = has_tls.then(|| source(env)).transpose()?;
    let cache = source.map(|source| Cache::new(source, context(env, clients.clone())));
    let has_only_failed = match &cache {
        Some(cache) => cache.has_only_failed(),
        None => Box::new(|| false),
    };
    let signing = cache.map(|cache| Signing::new(google::RequestSigner::new("storage"), cache));
    let service = Gcs::default().bucket(&parts.bucket).root(&parts.prefix).endpoint(&endpoint);
    let [bucket_url, upload_url] =
        ["", "/upload"].map(|api| format!("{endpoint}{api}/storage/v1/b/{}", parts.bucket));
    let dialect = Dialect::Google { bucket_url, upload_url };
    Service::new(service.skip_signature(), dialect, Transport::new(clients, signing), has_only_failed)
}

impl Expiring for Credential {
    fn take_expiry(&mut self) -> Option<Timestamp> {
        self.token.as_mut()?.expires_at.take()
    }

    fn is_same(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|it| it.token.as_ref().map(|token| &token.access_token));
        ours == theirs
    }
}

fn endpoint(parts: &Parts, env: &Environment) -> Result<String, String> {
    const EMULATOR: &str = "STORAGE_EMULATOR_HOST";
    match (parts.get("endpoint"), env.first(&[EMULATOR, "CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE"])) {
        (Some(endpoint), _) => Ok(endpoint.trim_end_matches('/').to_owned()),
        (None, Some((name, url))) => {
            let endpoint = endpoint_of(name, url, if name == EMULATOR { "http" } else { "https" })?;
            Ok(endpoint.trim_end_matches("/storage/v1").to_owned())
        }
        (None, None) => Ok(ENDPOINT.to_owned()),
    }
}

/// The first source that is configured, in the order of Application Default Credentials.
fn source(env: &Environment) -> Result<Source<Credential>, String> {
    let file = |name: String, path: &str| Ok(Source::new(name, KeyFile(path.to_owned())));
    let files = ["GOOGLE_APPLICATION_CREDENTIALS", "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE"];
    if let Some((name, path)) = env.first(&files) {
        if path.trim_start_matches([' ', '\n', '\'', '"']).starts_with('{') {
            return Err(format!("{name} must be the path of a key file, not its contents"));
        }
        return file(format!("{name}={path}"), path);
    }
    if let Some((name, token)) = env.first(&["CLOUDSDK_AUTH_ACCESS_TOKEN"]) {
        return Ok(Source::new(name, google::TokenCredentialProvider::new(token)));
    }
    let folders = [
        env.get("CLOUDSDK_CONFIG").map(str::to_owned),
        env.get("XDG_CONFIG_HOME").map(|config| format!("{config}/gcloud")),
        env.get("HOME").map(|home| format!("{home}/.config/gcloud")),
    ];
    let paths = folders.into_iter().flatten().map(|folder| folder + "/application_default_credentials.json");
    // A folder that is named explicitly replaces the usual ones.
    let mut paths = paths.take(if env.get("CLOUDSDK_CONFIG").is_some() { 1 } else { usize::MAX });
    if let Some(path) = paths.find(|path| std::path::Path::new(path).is_file()) {
        return file(path.clone(), &path);
    }
    if env.is_true("NO_GCE_CHECK") {
        return Err("no Google credentials found: set GOOGLE_APPLICATION_CREDENTIALS".to_owned());
    }
    let provider = google::VmMetadataCredentialProvider::new().with_scope(SCOPE);
    Ok(Source::new("the Compute Engine metadata server (no other source is configured)", provider))
}

/// The path of a credentials file. A service account's key is exchanged for a token here: the signer would
/// do that while a request waits, and keep the token in a cache of its own.
#[derive(Debug)]
struct KeyFile(String);

impl ProvideCredential for KeyFile {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> reqsign_core::Result<Option<Credential>> {
        let file = google::FileCredentialProvider::new(&self.0).with_scope(SCOPE);
        let account = match file.provide_credential(context).await? {
            Some(Credential { service_account: Some(account), .. }) => account,
            token => return Ok(token),
        };
        let failure = Arc::new(OnceLock::new());
        let http = RecordingHttp { context: context.clone(), failure: failure.clone() };
        let exchange = google::ServiceAccountTokenCredentialProvider::new(account).with_scope(SCOPE);
        let token = exchange.provide_credential(&context.clone().with_http_send(http)).await;
        token.map_err(|error| failure.get().map_or(error, Error::unexpected))
    }
}

/// Records why a request got no response, which reqsign's token exchange leaves out of its error.
#[derive(Debug)]
struct RecordingHttp {
    context: Context,
    failure: Arc<OnceLock<String>>,
}

impl HttpSend for RecordingHttp {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let response = self.context.http_send(request).await;
        response.inspect_err(|error| drop(self.failure.set(reason(error))))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::Command;

    use super::*;

    /// Google's token service, without a network.
    #[derive(Debug)]
    struct Tokens {
        is_up: bool,
    }

    impl HttpSend for Tokens {
        async fn http_send(&self, _: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
            let token = Response::new(Bytes::from(r#"{"access_token":"issued","expires_in":3600}"#));
            self.is_up.then_some(token).ok_or_else(|| Error::unexpected("the proxy is down"))
        }
    }

    #[tokio::test]
    async fn a_service_accounts_key_is_exchanged_for_a_token_that_expires() {
        let Ok(key) = Command::new("openssl").args(["genpkey", "-algorithm", "RSA"]).output() else {
            let _ = writeln!(std::io::stderr(), "!! NOT RUN: a Google service account (it needs openssl)");
            return;
        };
        let (key, file) = (String::from_utf8(key.stdout).unwrap(), tempfile::NamedTempFile::new().unwrap());
        let account =
            serde_json::json!({"type": "service_account", "client_email": "a@b", "private_key": key});
        std::fs::write(&file, account.to_string()).unwrap();
        let env = Environment::parse(&format!("GOOGLE_APPLICATION_CREDENTIALS={}", file.path().display()));
        let source = source(&env).unwrap();
        let mut fetched = source.fetch(&context(&env, Tokens { is_up: true })).await.unwrap();
        assert!(fetched.service_account.is_none() && fetched.take_expiry().is_some());
        assert_eq!(fetched.token.unwrap().access_token, "issued");
        let error = source.fetch(&context(&env, Tokens { is_up: false })).await.unwrap_err();
        assert!(error.to_string().contains("the proxy is down"), "{error}");
    }
}
