//! The managed identity of App Service, Functions and Container Apps, which lack the usual metadata service.
//!
//! Source: Azure SDK for Python, `AppServiceCredential`.

use bytes::Bytes;
use http::Request;
use reqsign_azure_storage::Credential;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, ProvideCredential, Result};
use serde_json::Value;

use super::super::environment::Environment;
use super::super::requests::encode;

/// The variables that name a user-assigned identity, in order of precedence, each with its parameter here.
pub(super) const IDENTITIES: [(&str, &str); 4] = [
    ("AZURE_OBJECT_ID", "object_id"),
    ("AZURE_CLIENT_ID", "client_id"),
    ("AZURE_MSI_RESOURCE_ID", "mi_res_id"),
    ("AZURE_MSI_RES_ID", "mi_res_id"),
];

/// The URL of a token. The secret for it is not kept here, so that `Debug` cannot show it.
#[derive(Debug)]
pub(super) struct AppService(String);

impl AppService {
    /// None on other hosts.
    pub(super) fn of(env: &Environment) -> Option<AppService> {
        let endpoint = env.get("IDENTITY_HEADER").and(env.get("IDENTITY_ENDPOINT"))?;
        let identity =
            IDENTITIES.iter().find_map(|(name, key)| Some(format!("&{key}={}", encode(env.get(name)?))));
        let (resource, identity) = (encode("https://storage.azure.com/"), identity.unwrap_or_default());
        Some(AppService(format!("{endpoint}?api-version=2019-08-01&resource={resource}{identity}")))
    }
}

impl ProvideCredential for AppService {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let secret = context.env_var("IDENTITY_HEADER").unwrap_or_default();
        let request = Request::get(&self.0).header("x-identity-header", secret).body(Bytes::new())?;
        let response = context.http_send(request).await?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let expiry = body["expires_on"].as_i64().or_else(|| body["expires_on"].as_str()?.parse().ok());
        let Some((token, expiry)) = body["access_token"].as_str().zip(expiry) else {
            let (status, message) = (response.status(), body["message"].as_str().unwrap_or("no token"));
            return Err(Error::credential_invalid(format!("{status}: {message}")));
        };
        Ok(Some(Credential::with_bearer_token(token, Some(Timestamp::from_second(expiry)?))))
    }
}
