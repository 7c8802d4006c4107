//! The HTTP clients of a store: which certificates they trust and which proxy they use.

use std::sync::Arc;
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, NoProxy, Proxy, redirect, retry};

use super::environment::Environment;
use crate::names::{Names, system_lookup};
use crate::pem;
use crate::tls::Verifier;

/// Longest wait for a connection. A name lookup goes on beyond it, and serves the caller's next attempt. The
/// caller has its own timeout for the whole request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a metadata service, which is on this machine's link or does not exist.
const DIRECT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The variables that name a CA bundle for the command line tools of all three clouds.
const CA_BUNDLES: [&str; 2] = ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"];

/// Two connection pools. Clones share them.
#[derive(Clone)]
pub(super) struct Clients {
    /// Goes through the proxy that the environment names.
    pub(super) proxied: Client,
    /// For metadata services: behind a proxy they would return the identity of the proxy's machine.
    pub(super) direct: Client,
    /// Starts another client like `proxied`, with its own pool.
    pub(super) builder: Arc<dyn Fn() -> ClientBuilder + Send + Sync>,
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").finish_non_exhaustive()
    }
}

impl Clients {
    /// `ca_bundle` is the cloud's own setting for additional CA certificates: its name and its value.
    ///
    /// # Errors
    /// A setting is invalid, or `needs_tls` and no certificate is trusted.
    pub(super) fn new(
        env: &Environment,
        ca_bundle: Option<(&str, &str)>,
        needs_tls: bool,
    ) -> Result<Clients, String> {
        let verifier = verifier(env, ca_bundle.or_else(|| env.first(&CA_BUNDLES)), needs_tls)?;
        let tls = verifier.into_config().with_no_client_auth();
        let resolver = Arc::new(Resolver::default());
        let builder = move |timeout| {
            // A signed request is not valid elsewhere, and retries are counted by the caller.
            let builder = Client::builder().redirect(redirect::Policy::none()).retry(retry::never());
            let builder = builder.dns_resolver(resolver.clone());
            builder.tls_backend_preconfigured(tls.clone()).http1_only().connect_timeout(timeout).no_proxy()
        };
        let (proxies, direct) = (proxies(env)?, builder(DIRECT_CONNECT_TIMEOUT));
        let proxied = move || proxies.iter().cloned().fold(builder(CONNECT_TIMEOUT), ClientBuilder::proxy);
        let build = |builder: ClientBuilder| builder.build().map_err(|error| with_causes(&error));
        Ok(Clients { proxied: build(proxied())?, direct: build(direct)?, builder: Arc::new(proxied) })
    }
}

#[derive(Default)]
struct Resolver(Names);

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let names = self.0.clone();
        Box::pin(async move {
            let addresses = names.resolve(name.as_str(), system_lookup).await?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

/// Trusts the system's CA certificates, and those of the bundle.
fn verifier(env: &Environment, bundle: Option<(&str, &str)>, needs_tls: bool) -> Result<Verifier, String> {
    let mut verifier = Verifier::default();
    let has_system_roots = verifier.trust(rustls_native_certs::load_native_certs().certs) > 0;
    if let Some((setting, path)) = bundle {
        let file = env.path(path).unwrap_or_else(|| path.into());
        let problem = match pem::certificates(&file).map(|found| verifier.trust(found)) {
            Ok(0) => Some("it contains no valid certificate".to_owned()),
            read => read.err(),
        };
        if let Some(problem) = problem.filter(|_| needs_tls) {
            return Err(format!("cannot load CA certificates from {setting}={path}: {problem}"));
        }
    } else if needs_tls && !has_system_roots {
        return Err("no CA certificates found: install ca-certificates, or set SSL_CERT_FILE".to_owned());
    }
    Ok(verifier)
}

/// The proxies, in order of precedence. A variable in lower case wins, as in curl and Python.
fn proxies(env: &Environment) -> Result<Vec<Proxy>, String> {
    let exempt: Vec<_> =
        env.any(&["no_proxy", "NO_PROXY"]).unwrap_or_default().split(',').map(exempt_host).collect();
    if exempt.contains(&"*") {
        return Ok(Vec::new());
    }
    let mut proxies = Vec::new();
    let mut add = |names: [&str; 2], make: fn(String) -> reqwest::Result<Proxy>| {
        let Some((name, url)) = env.first(&names) else { return Ok(()) };
        let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        // The value is not repeated: it may hold a password.
        let proxy = make(url).map_err(|_| format!("{name} is not a proxy URL such as http://host:3128"))?;
        proxies.push(proxy.no_proxy(NoProxy::from_string(&exempt.join(","))));
        Ok::<(), String>(())
    };
    add(["https_proxy", "HTTPS_PROXY"], Proxy::https)?;
    add(["http_proxy", "HTTP_PROXY"], Proxy::http)?;
    add(["all_proxy", "ALL_PROXY"], Proxy::all)?;
    Ok(proxies)
}

/// An entry of `NO_PROXY` without what reqwest does not understand: a leading `*.` and a port.
fn exempt_host(entry: &str) -> &str {
    let entry = entry.trim();
    let entry = entry.strip_prefix("*.").unwrap_or(entry);
    match entry.split_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => entry,
    }
}

/// An error with all its causes: the outermost one often says only that a request failed.
pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    // The JSON parser's own message may quote a file of credentials.
    let describe = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<serde_json::Error>()
    {
        Some(json) => format!("unexpected JSON at line {}, column {}", json.line(), json.column()),
        None => cause.to_string(),
    };
    let mut words = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()).map(describe) {
        if !words.contains(&cause) {
            words = format!("{words}: {cause}");
        }
    }
    words
}

/// Why a request got no response. The query is left out, because it may hold a token.
pub(super) fn describe(error: reqwest::Error) -> String {
    let origin = error.url().map(|url| format!("{}: ", url.origin().ascii_serialization()));
    let reason = origin.unwrap_or_default() + &with_causes(&error.without_url());
    reason.replace(
        "Other(OtherError(CaUsedAsEndEntity))",
        "it is self-signed or a CA's, and not in the CA bundle",
    )
}
