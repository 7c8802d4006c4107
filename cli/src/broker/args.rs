//! Where the broker is, and who asks.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use thalweg_broker::client::{ClientError, Cluster, Login, Mechanism, Settings, Tls, Token};
use thalweg_broker::security::Hash;
use thalweg_remote::text_file;

use crate::broker::hints::explain;
use crate::broker::password::Asked;
use crate::errors::WithHint;
use crate::output::remark;
use crate::values::address::{self, HostPort};
use crate::values::duration;

/// The SASL mechanism.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sasl {
    /// SCRAM-SHA-512, which does not send the password
    #[value(name = "scram-sha-512")]
    Scram512,
    /// SCRAM-SHA-256, which does not send the password
    #[value(name = "scram-sha-256")]
    Scram256,
    /// PLAIN, which sends the password: use it only with TLS
    Plain,
}

/// The value of `--broker`: at least one address.
#[derive(Clone, Debug)]
struct Brokers(Vec<HostPort>);

impl Brokers {
    /// Connects to the first broker that can be reached.
    async fn connect(
        &self,
        settings: Settings,
        token: Option<Token>,
        warn: fn(&ClientError),
    ) -> Result<Cluster, ClientError> {
        let (last, others) = self.0.split_last().expect("the parser returns at least one");
        for address in others {
            match Cluster::connect_with_token(&address.to_string(), settings.clone(), token.clone()).await {
                Err(error @ (ClientError::Connect { .. } | ClientError::Late { .. })) => warn(&error),
                // A node that has not joined its cluster closes connections, also during a handshake.
                Err(error @ (ClientError::Closed { .. } | ClientError::Tls { .. })) => warn(&error),
                done => return done,
            }
        }
        Cluster::connect_with_token(&last.to_string(), settings, token).await
    }
}

/// Opens further connections with a command's addresses and credentials.
#[derive(Clone, Debug)]
pub(crate) struct Connector(Brokers, Settings, Option<Token>);

impl Connector {
    /// For a broker without TLS or a login.
    pub(crate) fn plain(address: &str) -> anyhow::Result<Connector> {
        Ok(Connector(
            Brokers(address::brokers(address).map_err(anyhow::Error::msg)?),
            Settings::default(),
            None,
        ))
    }

    pub(crate) async fn connect(&self) -> Result<Cluster, ClientError> {
        self.0.connect(self.1.clone(), self.2.clone(), |_| ()).await
    }

    pub(crate) fn timeout(&self) -> std::time::Duration {
        self.1.timeout
    }
}

/// What every command that talks to a broker can be told.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Broker")]
pub(crate) struct BrokerArgs {
    /// The broker to connect to; several, separated by commas, are tried in turn
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT",
        visible_alias = "bootstrap-servers",
        alias = "bootstrap-server",
        env = "THALWEG_BROKER",
        hide_env_values = true,
        default_value = "127.0.0.1:9092",
        value_parser = |text: &str| address::brokers(text).map(Brokers)
    )]
    broker: Brokers,
    /// Connect with TLS, trusting the system CA certificates
    #[arg(long, global = true)]
    tls: bool,
    /// Connect with TLS, trusting only the CA certificates in this PEM file
    #[arg(long, global = true, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Authenticate as this user; the password comes from --password-file, THALWEG_PASSWORD or a prompt
    #[arg(long, global = true, value_name = "NAME", env = "THALWEG_USER")]
    user: Option<String>,
    /// A file that contains the password of --user
    #[arg(long, global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The SASL mechanism for --user
    #[arg(long, global = true, value_name = "MECHANISM", value_enum, default_value_t = Sasl::Scram512)]
    sasl: Sasl,
    /// Authenticate with the OAuth access token in this file (SASL/OAUTHBEARER), instead of --user
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Timeout for connecting and for each request
    #[arg(
        long, global = true, value_name = "DURATION", default_value_t = Settings::default().timeout.into(),
        value_parser = |text: &str| duration::parse(text).map(humantime::Duration::from)
    )]
    timeout: humantime::Duration,
}

impl BrokerArgs {
    /// Connects, does the work, and says what can be done where it fails.
    pub(crate) fn run<T>(
        &self,
        work: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.run_with_connector(async |cluster, _| work(cluster).await)
    }

    /// As [`run`](Self::run), for work that needs more connections.
    pub(crate) fn run_with_connector<T>(
        &self,
        work: impl AsyncFnOnce(&mut Cluster, Connector) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (token, settings) = (self.token()?, self.settings()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let done = runtime.block_on(async {
            let warn = |error: &ClientError| remark(format_args!("warning: {error}; trying the next broker"));
            let mut cluster = self.broker.connect(settings.clone(), token.clone(), warn).await?;
            work(&mut cluster, Connector(self.broker.clone(), settings, token)).await
        });
        done.map_err(explain)
    }

    fn token(&self) -> anyhow::Result<Option<Token>> {
        let Some(file) = &self.token_file else { return Ok(None) };
        ensure!(self.user.is_none(), "--token-file cannot be used with --user or THALWEG_USER");
        // The path is left out, in case it is the token itself.
        let token = text_file::token(file).context("cannot read the file of --token-file")?;
        if !self.tls && self.ca.is_none() {
            remark(format_args!("warning: --token-file without --tls sends the token unencrypted"));
        }
        Ok(Some(Token::new(&token)))
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let tls = (self.tls || self.ca.is_some()).then(|| Tls::new(self.ca.as_deref())).transpose();
        let tls = tls
            .context("cannot set up TLS")
            .hint("--ca takes a PEM file with the CA certificate of the broker")?;
        if tls.is_none() && self.user.is_some() && matches!(self.sasl, Sasl::Plain) {
            remark(format_args!("warning: SASL/PLAIN without --tls sends the password unencrypted"));
        }
        let login = self.user.as_ref().map(|user| {
            let asked =
                Asked { variable: "THALWEG_PASSWORD", file: self.password_file.as_deref(), twice: false };
            let password = asked.password(&format!("Password for {user}: "))?;
            let mechanism = match self.sasl {
                Sasl::Scram512 => Mechanism::Scram(Hash::Sha512),
                Sasl::Scram256 => Mechanism::Scram(Hash::Sha256),
                Sasl::Plain => Mechanism::Plain,
            };
            anyhow::Ok(Login { mechanism, user: user.clone(), password })
        });
        Ok(Settings { tls, login: login.transpose()?, timeout: self.timeout.into() })
    }
}
