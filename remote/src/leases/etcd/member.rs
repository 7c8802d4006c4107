//! The connection to one member of etcd, and the login there.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_client::{Channel, Client, ConnectOptions, Error, KvClient, LeaseClient, WatchClient};
use tokio::sync::Mutex;

use super::options::EtcdOptions;
use super::request::{ATTEMPT, Failure};

/// Pings on connections with requests or watches under way. etcd hangs up on who sends more than one in 5 s.
const PING_EVERY: Duration = Duration::from_secs(6);
/// How long a member may take to answer one.
const PING_WITHIN: Duration = Duration::from_secs(3);
/// Most bytes of an answer: a listing comes in one.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// etcd's messages for a token that is missing, has expired, or is older than a change of users or roles.
const NEEDS_LOGIN: [&str; 3] = ["user name is empty", "invalid auth token", "revision of auth store is old"];

/// The way to one member. It connects when it is asked something, and again when it has to.
pub(super) struct Member {
    pub(super) kv: KvClient,
    pub(super) lease: LeaseClient,
    pub(super) watch: WatchClient,
    login: Option<Login>,
}

/// The client would log in while it is created, and then a broker could not start while etcd is down.
struct Login {
    user: (String, String),
    /// Shares its token with the member's other clients. Locked during a login.
    client: Mutex<Client>,
    is_done: AtomicBool,
}

impl Member {
    /// The member at `endpoint`, which need not be running yet.
    pub(super) async fn at(endpoint: &str, options: &EtcdOptions) -> Result<Member, Failure> {
        let channel = options
            .endpoint(endpoint)
            .map_err(Failure::Refused)?
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_WITHIN)
            .keep_alive_while_idle(false)
            .connect_timeout(ATTEMPT)
            .connect_lazy();
        let user = options.login().map_err(Failure::Refused)?;
        // A member without a leader ends its watches, and they go on at another one.
        let connect = ConnectOptions::new().with_require_leader(true);
        // Nothing is sent yet, so an error is one of the settings.
        let client = Client::from_channel(Channel::Tonic(channel), Some(connect)).await;
        let client = client.map_err(|error| Failure::Refused(Failure::of(&error).into_reason()))?;
        Ok(Member {
            kv: client.kv_client().max_decoding_message_size(ANSWER_BYTES_MAX),
            watch: client.watch_client().max_decoding_message_size(ANSWER_BYTES_MAX),
            lease: client.lease_client(),
            login: user.map(|user| Login { user, client: Mutex::new(client), is_done: false.into() }),
        })
    }

    /// Sends a request once, after logging in if that is needed.
    pub(super) async fn send<T, F>(&self, request: &impl Fn(&Member) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        if let Some(login) = &self.login {
            login.ensure().await?;
        }
        request(self).await.map_err(|error| match &self.login {
            _ if !says(&error, &NEEDS_LOGIN) => Failure::of(&error),
            Some(login) => {
                login.is_done.store(false, Ordering::Relaxed);
                Failure::Silent(Failure::of(&error).into_reason())
            }
            None => Failure::Refused("a login is required: set ETCDCTL_USER and ETCDCTL_PASSWORD".to_owned()),
        })
    }
}

impl Login {
    async fn ensure(&self) -> Result<(), Failure> {
        let mut client = self.client.lock().await;
        if !self.is_done.load(Ordering::Relaxed) {
            // An etcd without authentication is accepted, so that clients can be given their users first.
            if let Err(error) = client.update_user(Some(self.user.clone())).await
                && !says(&error, &["authentication is not enabled"])
            {
                return Err(Failure::of(&error));
            }
            self.is_done.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Whether etcd responded with one of these messages. Their gRPC codes differ between its versions.
pub(super) fn says(error: &Error, messages: &[&str]) -> bool {
    matches!(error, Error::GRpcStatus(status) if messages.iter().any(|text| status.message().contains(text)))
}
