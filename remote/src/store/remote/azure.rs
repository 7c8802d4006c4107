//! Azure Blob Storage: the account, endpoint and credentials, from the URL or from the variables of the Azure
//! CLI and SDKs.

mod app_service;

use std::sync::OnceLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use opendal::services::Azblob;
use opendal_service_azure_common::{
    AzureStorageConfig, AzureStorageService, azure_account_name_from_endpoint,
    azure_config_from_connection_string,
};
use reqsign_azure_storage::{self as azure, Credential, StaticCredentialProvider};
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, ProvideCredential};

use self::app_service::{AppService, IDENTITIES};
use super::address::{Parts, endpoint_of};
use super::cache::{Cache, Expiring};
use super::client::Clients;
use super::credentials::{Source, context, reason};
use super::environment::Environment;
use super::parts::{AzureBlocks, Dialect};
use super::services::Service;
use super::transport::{Signing, Transport};
use crate::store::Keys;

const ACCOUNTS: [&str; 3] = ["AZBLOB_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"];
const KEYS: [&str; 3] = ["AZBLOB_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_KEY"];
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
const SAS_TOKEN: &str = "AZURE_STORAGE_SAS_TOKEN";
const BEARER_TOKEN: &str = "AZURE_STORAGE_BEARER_TOKEN";

/// # Errors
/// What is missing or invalid in the environment.
pub(super) fn open(parts: &Parts, keys: Option<&Keys>, env: &Environment) -> Result<Service, String> {
    let (endpoint, source) = locate(parts, keys, env)?;
    let clients = Clients::new(env, None, endpoint.starts_with("https://"))?;
    let cache = Cache::new(source, context(env, clients.clone()));
    let has_only_failed = cache.has_only_failed();
    let signing = Signing::new(azure::RequestSigner::new(), cache);
    let service = Azblob::default().container(&parts.bucket).root(&parts.prefix).endpoint(&endpoint);
    let dialect = Dialect::Azure(AzureBlocks { container_url: format!("{endpoint}/{}", parts.bucket) });
    Service::new(service.skip_signature(), dialect, Transport::new(clients, Some(signing)), has_only_failed)
}

impl Expiring for Credential {
    fn take_expiry(&mut self) -> Option<Timestamp> {
        match self {
            Credential::SharedKey { .. } => None,
            Credential::SasToken { expires_at: expiry, .. }
            | Credential::BearerToken { expires_in: expiry, .. } => expiry.take(),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        secret(self) == secret(other)
    }
}

fn secret(credential: &Credential) -> &str {
    match credential {
        Credential::SharedKey { account_key: secret, .. }
        | Credential::SasToken { token: secret, .. }
        | Credential::BearerToken { token: secret, .. } => secret,
    }
}

/// The endpoint, and the source of credentials for it.
fn locate(
    parts: &Parts,
    keys: Option<&Keys>,
    env: &Environment,
) -> Result<(String, Source<Credential>), String> {
    let has_own_secret = keys.is_some() || env.any(&KEYS).or(env.any(&[SAS_TOKEN, BEARER_TOKEN])).is_some();
    let connection = if has_own_secret { AzureStorageConfig::default() } else { connection(parts, env)? };
    let account = parts.get("account").or(connection.account_name.as_deref()).or_else(|| env.any(&ACCOUNTS));
    let configured = connection.endpoint.as_deref().map(|endpoint| (CONNECTION_STRING, endpoint));
    let configured = configured.or_else(|| env.first(&["AZURE_STORAGE_SERVICE_ENDPOINT"]));
    let endpoint = match (parts.get("endpoint"), configured, account) {
        (Some(endpoint), ..) => endpoint.trim_end_matches('/').to_owned(),
        (None, Some((setting, endpoint)), _) => endpoint_of(setting, endpoint, "https")?,
        (None, None, Some(account)) => format!("https://{account}.blob.core.windows.net"),
        (None, None, None) => return Err(no_account()),
    };
    let key = keys.map(|keys| ("the caller", keys.secret.as_str())).or_else(|| env.first(&KEYS));
    if let Some((name, key)) = key.or(connection.account_key.as_deref().map(|key| (CONNECTION_STRING, key))) {
        let account = keys.map(|keys| keys.id.as_str()).or(account).map(str::to_owned);
        let account = account.or_else(|| account_of(&endpoint)).ok_or_else(no_account)?;
        BASE64_STANDARD.decode(key).map_err(|_| format!("the account key from {name} is not base64"))?;
        return Ok((endpoint, Source::new(name, StaticCredentialProvider::new_shared_key(&account, key))));
    }
    // A key only signs requests. A token is sent as it is, and could be read on the way.
    if endpoint.starts_with("http://") {
        return Err(
            "tokens are not sent to an endpoint without TLS: use https, or set AZURE_STORAGE_ACCOUNT_KEY"
                .to_owned(),
        );
    }
    let sas = connection.sas_token.as_deref().map(|token| (CONNECTION_STRING, token));
    let source = match (sas.or_else(|| env.first(&[SAS_TOKEN])), env.get(BEARER_TOKEN)) {
        (Some((name, token)), _) => {
            Source::new(name, StaticCredentialProvider::new_sas_token(token.trim_start_matches('?')))
        }
        (None, Some(token)) => Source::new(BEARER_TOKEN, StaticCredentialProvider::new_bearer_token(token)),
        (None, None) => identity(env)?,
    };
    Ok((endpoint, source))
}

fn no_account() -> String {
    "the account is missing: add ?account=NAME, or set AZURE_STORAGE_ACCOUNT".to_owned()
}

fn connection(parts: &Parts, env: &Environment) -> Result<AzureStorageConfig, String> {
    let Some(text) = env.get(CONNECTION_STRING) else { return Ok(AzureStorageConfig::default()) };
    // The parser's own message may quote the key.
    let parsed = azure_config_from_connection_string(text, AzureStorageService::Blob).ok();
    let parsed = parsed.filter(|parsed| parsed.account_key.is_some() || parsed.sas_token.is_some());
    let parsed = parsed.ok_or_else(|| {
        format!("{CONNECTION_STRING} needs AccountName=...;AccountKey=..., or SharedAccessSignature=...")
    })?;
    match (parts.get("account"), &parsed.account_name) {
        (Some(wanted), Some(found)) if wanted != found => {
            Err(format!("the URL names the account {wanted}, but {CONNECTION_STRING} is for {found}"))
        }
        _ => Ok(parsed),
    }
}

/// The account in an endpoint: in its host name, or in its path as emulators have it.
fn account_of(endpoint: &str) -> Option<String> {
    azure_account_name_from_endpoint(endpoint).or_else(|| endpoint.split('/').nth(3).map(str::to_owned))
}

/// The Microsoft Entra identity, in the order of the SDKs' `DefaultAzureCredential`.
fn identity(env: &Environment) -> Result<Source<Credential>, String> {
    let secrets = ["AZURE_CLIENT_SECRET", "AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_FEDERATED_TOKEN_FILE"];
    if let Some((name, _)) = env.first(&secrets) {
        if let Some(missing) = ["AZURE_TENANT_ID", "AZURE_CLIENT_ID"].iter().find(|id| env.get(id).is_none())
        {
            return Err(format!("{name} is set, but {missing} is not"));
        }
        return Ok(match name {
            "AZURE_CLIENT_SECRET" => Source::new(name, azure::ClientSecretCredentialProvider::new()),
            "AZURE_FEDERATED_TOKEN_FILE" => {
                Source::new(name, azure::WorkloadIdentityCredentialProvider::new())
            }
            _ => Source::new(name, azure::ClientCertificateCredentialProvider::new()),
        });
    }
    let connections = ["ARM_OIDC_AZURE_SERVICE_CONNECTION_ID", "AZURE_SERVICE_CONNECTION_ID"];
    if let Some((name, _)) = env.first(&connections).filter(|_| env.get("SYSTEM_OIDCREQUESTURI").is_some()) {
        return Ok(Source::new(name, azure::AzurePipelinesCredentialProvider::new()));
    }
    if let Some(provider) = AppService::of(env) {
        return Ok(Source::new("the managed identity at IDENTITY_ENDPOINT", provider));
    }
    Ok(match env.first(&IDENTITIES.map(|(variable, _)| variable)) {
        Some((name, _)) => {
            Source::new(&format!("the managed identity in {name}"), azure::ImdsCredentialProvider::new())
        }
        None => Source::new("this machine (no other source is configured)", Ambient::default()),
    })
}

/// The machine's managed identity, or else the login of the Azure CLI. The first that works is kept.
#[derive(Debug, Default)]
struct Ambient {
    is_managed: OnceLock<bool>,
}

impl ProvideCredential for Ambient {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> reqsign_core::Result<Option<Credential>> {
        let mut failures = Vec::new();
        for (is_managed, name) in [(true, "managed identity"), (false, "Azure CLI")] {
            let fetched = match is_managed {
                _ if self.is_managed.get() == Some(&!is_managed) => continue,
                true => azure::ImdsCredentialProvider::new().provide_credential(context).await,
                false => azure::AzureCliCredentialProvider::new().provide_credential(context).await,
            };
            match fetched {
                Ok(credential) => {
                    let _ = self.is_managed.set(is_managed);
                    return Ok(credential);
                }
                Err(error) => failures.push(format!("{name}: {}", reason(&error))),
            }
        }
        Err(Error::credential_invalid(failures.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::address::take_apart;
    use super::*;

    /// The endpoint and the name of the source, or the error. Nothing is fetched.
    fn located(url: &str, variables: &str) -> String {
        let located = locate(&take_apart("azblob", url).unwrap(), None, &Environment::parse(variables));
        located.map_or_else(|error| error, |(endpoint, source)| format!("{endpoint} {}", source.name()))
    }

    #[test]
    fn the_first_configured_source_is_selected() {
        let connection = "AZURE_STORAGE_CONNECTION_STRING=AccountName=a;AccountKey=a2V5";
        let principal = "AZURE_CLIENT_SECRET=s AZURE_TENANT_ID=t AZURE_CLIENT_ID=c";
        for (url, variables, want) in [
            ("c?account=a", "AZURE_STORAGE_ACCOUNT_KEY=a2V5", "AZURE_STORAGE_ACCOUNT_KEY"),
            ("c", "AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=a2V5", "AZURE_STORAGE_KEY"),
            ("c?endpoint=https://a.blob.core.windows.net/", "AZURE_STORAGE_KEY=a2V5", "AZURE_STORAGE_KEY"),
            ("c", connection, CONNECTION_STRING),
            ("c?account=a", "AZURE_STORAGE_SAS_TOKEN=sig", SAS_TOKEN),
            ("c?account=a", principal, "AZURE_CLIENT_SECRET"),
            ("c?account=a", "AZURE_CLIENT_ID=c", "the managed identity in AZURE_CLIENT_ID"),
        ] {
            assert_eq!(located(url, variables), format!("https://a.blob.core.windows.net {want}"));
        }
    }

    #[test]
    fn an_incomplete_source_is_an_error_and_is_not_skipped() {
        for (url, variables, want) in [
            ("c?endpoint=https://host", "AZURE_STORAGE_KEY=a2V5", "the account is missing"),
            ("c?account=a", "AZURE_STORAGE_KEY=SECRET!", "AZURE_STORAGE_KEY is not base64"),
            ("c?account=a", "AZURE_CLIENT_SECRET=SECRET", "AZURE_TENANT_ID is not"),
            ("c?account=a", "AZURE_STORAGE_CONNECTION_STRING=SECRET", "needs AccountName"),
            ("c?account=b", "AZURE_STORAGE_CONNECTION_STRING=AccountName=a;AccountKey=a2V5", "is for a"),
        ] {
            let error = located(url, variables);
            assert!(
                error.contains(want) && !error.contains("=SECRET") && !error.contains("SECRET!"),
                "{error}"
            );
        }
    }
}
