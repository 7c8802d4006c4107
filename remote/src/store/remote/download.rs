//! Small documents over HTTP, with the CA certificates and proxies that object stores use.

use std::net::IpAddr;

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
        self.get_with_token(None, bytes_max).await
    }

    /// Whether requests leave this machine unencrypted.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        self.url.scheme() != "https" && !is_loopback
    }

    /// As [`get`](Self::get), with a bearer token if there is one.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_with_token(&self, token: Option<&str>, bytes_max: usize) -> Result<Vec<u8>, String> {
        // Web application firewalls reject requests without a user agent.
        let mut request = self.client.get(self.url.clone()).header(header::USER_AGENT, "thalweg");
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_exposed_except_on_loopback() {
        let is_exposed =
            |host: &str| Download::new(&format!("http://{host}/keys"), None).unwrap().is_exposed();
        assert_eq!(["LOCALHOST:1", "127.0.0.2", "user@[::1]:1"].map(is_exposed), [false; 3]);
        assert_eq!(["localhost.invalid", "localhost@a.invalid", "192.0.2.1"].map(is_exposed), [true; 3]);
    }
}
