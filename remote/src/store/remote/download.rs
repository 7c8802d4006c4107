//! Small documents over HTTP, with the CA certificates and proxies that object stores use.

use reqwest::{Client, Url, header};

use super::client::{Clients, describe};
use super::environment::Environment;

/// A URL to download from.
pub struct Download {
    client: Client,
    url: Url,
}

impl Download {
    /// Sends nothing yet. `ca_file` is the name and the value of a setting for additional CA certificates.
    ///
    /// # Errors
    /// The URL, the CA file or a proxy variable is invalid.
    pub fn new(url: &str, ca_file: Option<(&str, &str)>) -> Result<Download, String> {
        let url = Url::parse(url).map_err(|error| error.to_string())?;
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        let env = Environment::new(&variables.collect::<Vec<_>>());
        Ok(Download { client: Clients::new(&env, ca_file, url.scheme() == "https")?.proxied, url })
    }

    /// One attempt, without redirects. The caller sets the timeout.
    ///
    /// # Errors
    /// There is no successful response of at most `bytes_max` bytes.
    pub async fn get(&self, bytes_max: usize) -> Result<Vec<u8>, String> {
        // Web application firewalls reject requests without a user agent.
        let request = self.client.get(self.url.clone()).header(header::USER_AGENT, "thalweg");
        let mut response = request.send().await.map_err(describe)?;
        if !response.status().is_success() {
            return Err(format!("the server responded with {}", response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(describe)? {
            if body.len() + chunk.len() > bytes_max {
                return Err(format!("the response is over the limit of {bytes_max} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}
