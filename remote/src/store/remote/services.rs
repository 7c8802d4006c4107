//! Sets up the client of the service that a URL names.
//!
//! Only the URL is checked when a store is opened. Keys, profiles and CA bundles may come later, for example
//! on a device's first boot, so a request sets up the client. That is repeated until the client has had
//! credentials once. From then on the endpoint and the source of credentials stay, so that a file that is
//! being rewritten cannot select another store or identity.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use opendal::{Builder, HttpTransport, HttpTransporter, OperationContext, Operator};
use thalweg_io::mutex::lock;

use super::super::url::{Keys, OpenError};
use super::address::{Parts, take_apart};
use super::attest::Checksums;
use super::cache::HasOnlyFailed;
use super::parts::Dialect;
use super::{Environment, Remote, aws, azure, google};

/// Shortest time between two setups of a store's client. Each reads the system's CA certificates.
const SETUP_INTERVAL: Duration = Duration::from_secs(1);

/// The client of a service.
pub(super) struct Service {
    pub(super) operator: Operator,
    pub(super) dialect: Dialect,
    pub(super) checksums: Checksums,
    has_only_failed: HasOnlyFailed,
}

impl Service {
    pub(super) fn new(
        builder: impl Builder,
        dialect: Dialect,
        transport: impl HttpTransport,
        has_only_failed: HasOnlyFailed,
    ) -> Result<Service, String> {
        let context = OperationContext::new().with_http_transport(HttpTransporter::new(transport));
        let operator =
            Operator::new(builder).map_err(|error| error.message().to_owned())?.with_context(context);
        Ok(Service { operator, dialect, checksums: Checksums::default(), has_only_failed })
    }
}

/// A client, or what is missing or invalid in the environment.
type Outcome = Result<Arc<Service>, String>;

/// What a client is made from.
pub(super) struct Setup {
    open: fn(&Parts, Option<&Keys>, &Environment) -> Result<Service, String>,
    parts: Parts,
    keys: Option<Keys>,
    env: Environment,
    last: Mutex<Option<(Instant, Outcome)>>,
}

impl Setup {
    /// The client for the next request. Sends nothing.
    pub(super) fn service(&self) -> Outcome {
        let mut last = lock(&self.last);
        last.take_if(|(at, outcome)| {
            outcome.as_ref().map_or(true, |service| (service.has_only_failed)())
                && at.elapsed() >= SETUP_INTERVAL
        });
        let open = || (self.open)(&self.parts, self.keys.as_ref(), &self.env).map(Arc::new);
        last.get_or_insert_with(|| (Instant::now(), open())).1.clone()
    }
}

/// Opens the store `scheme://rest`.
///
/// # Errors
/// The URL is invalid in any environment.
pub(in super::super) fn open(
    scheme: &'static str,
    rest: &str,
    keys: Option<Keys>,
    env: Environment,
) -> Result<Remote, OpenError> {
    let parts = take_apart(scheme, rest)?;
    let mut url = format!("{scheme}://{}/{}", parts.bucket, parts.prefix);
    // The URL identifies the store to its owner, so it has only the parameters that say where that is.
    let locates = |name: &str| matches!(name, "account" | "endpoint" | "region" | "style");
    for (at, (name, value)) in parts.parameters.iter().filter(|(name, _)| locates(name)).enumerate() {
        url.extend([if at == 0 { "?" } else { "&" }, name, "=", value]);
    }
    let place = |reason| OpenError::Place { scheme, reason };
    let open = match scheme {
        "s3" => {
            aws::check(&parts).map_err(place)?;
            aws::open
        }
        "gs" if keys.is_some() => return Err(place(google::NEEDS_KEY_FILE.to_owned())),
        "gs" => google::open,
        _ => azure::open,
    };
    Ok(Remote::new(url, Setup { open, parts, keys, env, last: Mutex::new(None) }))
}
