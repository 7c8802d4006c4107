//! Google Cloud Storage: the endpoint and credentials, from the URL or from where `gcloud` and Google's
//! client libraries find them.

use opendal::services::Gcs;
use reqsign_core::Signer;
use reqsign_google::{self as google, Credential};

use super::address::{Parts, endpoint_of};
use super::client::Clients;
use super::credentials::{Source, context};
use super::environment::Environment;
use super::parts::Dialect;
use super::transport::{Signing, Transport};
use crate::store::Keys;

const ENDPOINT: &str = "https://storage.googleapis.com";
const SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";

/// # Errors
/// What is missing or invalid in the URL or the environment.
pub(super) fn open(
    parts: &Parts,
    keys: Option<&Keys>,
    env: &Environment,
) -> Result<(Gcs, Dialect, Transport), String> {
    if keys.is_some() {
        return Err("Google Cloud Storage needs a key file: set GOOGLE_APPLICATION_CREDENTIALS to its path"
            .to_owned());
    }
    let endpoint = endpoint(parts, env)?;
    let has_tls = endpoint.starts_with("https://");
    let clients = Clients::new(env, env.first(&["CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE"]), has_tls)?;
    // An endpoint without TLS is an emulator. A token sent there could be read on the way.
    let signing = if has_tls {
        let signer = google::RequestSigner::new("storage").with_scope(SCOPE);
        Signing::Google(Signer::new(context(env, clients.clone()), source(env)?, signer))
    } else {
        Signing::None
    };
    let service = Gcs::default().bucket(&parts.bucket).root(&parts.prefix).endpoint(&endpoint);
    let dialect = Dialect::Google { bucket_url: format!("{endpoint}/storage/v1/b/{}", parts.bucket) };
    Ok((service.skip_signature(), dialect, Transport::new(clients, signing)))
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
    let file = |name: String, path: &str| {
        Ok(Source::new(name, google::FileCredentialProvider::new(path).with_scope(SCOPE)))
    };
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
    Ok(Source::of_machine("the Compute Engine metadata server (no other source is configured)", provider))
}
