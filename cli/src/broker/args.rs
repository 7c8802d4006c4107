//! Where the broker is, and who asks.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::{Command, ValueEnum};
use thalweg_broker::client::{ClientError, Cluster, Login, Mechanism, Settings, Tls, To, Token};
use thalweg_broker::security::Hash;
use thalweg_remote::internal::text_file;

use crate::broker::bootstrap::Brokers;
use crate::broker::client_file::ClientFile;
use crate::broker::credentials::Credentials;
use crate::broker::hints::{explain, explain_connected};
use crate::broker::password::Asked;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{remark, warn};
use crate::values::{boolean, duration};

const DEFAULT_BROKER: &str = "127.0.0.1:9092";

/// The SASL mechanism.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Sasl {
    /// SCRAM-SHA-512, which does not send the password
    #[value(name = "scram-sha-512")]
    Scram512,
    /// SCRAM-SHA-256, which does not send the password
    #[value(name = "scram-sha-256")]
    Scram256,
    /// PLAIN, which sends the password: use it only with TLS
    Plain,
}

/// Opens further connections with a command's addresses and credentials.
#[derive(Clone)]
pub(crate) struct Connector {
    brokers: Brokers,
    credentials: Arc<dyn Fn() -> (Settings, Option<Token>) + Send + Sync>,
}

impl Connector {
    /// For a broker without TLS or a login.
    pub(crate) fn plain(address: &str) -> anyhow::Result<Connector> {
        let brokers = Brokers::parse(address).map_err(anyhow::Error::msg)?;
        Ok(Connector { brokers, credentials: Arc::new(|| (Settings::default(), None)) })
    }

    pub(crate) async fn connect(&self) -> Result<Cluster, ClientError> {
        self.connect_and_warn(|_| ()).await
    }

    async fn connect_and_warn(&self, warn: fn(&str)) -> Result<Cluster, ClientError> {
        let credentials = self.credentials.clone();
        let (settings, token) = credentials();
        let cluster = self.brokers.connect(settings, token, warn).await?;
        Ok(cluster.with_bootstrap(self.brokers.addresses()).with_credentials(move || credentials()))
    }

    pub(crate) fn timeout(&self) -> std::time::Duration {
        (self.credentials)().0.timeout
    }
}

/// What every command that talks to a broker can be told.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Broker")]
pub(crate) struct BrokerArgs {
    /// The broker to connect to; several, separated by commas, are tried in turn [default: 127.0.0.1:9092]
    #[arg(
        short,
        long,
        global = true,
        value_name = "HOST:PORT",
        visible_alias = "bootstrap-servers",
        aliases = ["bootstrap-server", "brokers"],
        env = "THALWEG_BROKER",
        hide_env_values = true,
        value_parser = Brokers::parse
    )]
    broker: Option<Brokers>,
    /// Take the settings that no flag or variable gives from this properties file, as kcat does
    #[arg(short = 'F', long, global = true, value_name = "FILE", alias = "command-config")]
    #[arg(env = "THALWEG_CLIENT_CONFIG", hide_env_values = true)]
    client_config: Option<PathBuf>,
    /// Connect with TLS, trusting the system CA certificates
    #[arg(long, global = true, env = "THALWEG_TLS", hide_env_values = true, value_parser = boolean::parse)]
    tls: bool,
    /// Connect with TLS, trusting only the CA certificates in this PEM file, or in this directory
    #[arg(long, global = true, value_name = "FILE", env = "THALWEG_CA", hide_env_values = true)]
    ca: Option<PathBuf>,
    /// Connect with TLS, and present the client certificate in this PEM file
    #[arg(long, global = true, value_name = "FILE", visible_alias = "tls-cert")]
    #[arg(env = "THALWEG_CERT", hide_env_values = true)]
    cert: Option<PathBuf>,
    /// The PEM file with the private key of --cert [default: the same file]
    #[arg(long = "key", global = true, value_name = "FILE", visible_alias = "tls-key")]
    #[arg(env = "THALWEG_KEY", hide_env_values = true)]
    tls_key: Option<PathBuf>,
    /// Authenticate as this user; the password comes from --password-file, THALWEG_PASSWORD or a prompt
    #[arg(long, global = true, value_name = "NAME", env = "THALWEG_USER")]
    user: Option<String>,
    /// A file that contains the password of --user
    #[arg(long, global = true, value_name = "FILE", env = "THALWEG_PASSWORD_FILE", hide_env_values = true)]
    password_file: Option<PathBuf>,
    /// The SASL mechanism for --user [default: scram-sha-512]
    #[arg(long, global = true, value_name = "MECHANISM", value_enum, env = "THALWEG_SASL")]
    sasl: Option<Sasl>,
    /// Authenticate with the OAuth access token in this file (SASL/OAUTHBEARER), instead of --user
    #[arg(long, global = true, value_name = "FILE", env = "THALWEG_TOKEN_FILE", hide_env_values = true)]
    token_file: Option<PathBuf>,
    /// Timeout for connecting and for each request
    #[arg(
        long, global = true, value_name = "DURATION", default_value_t = Settings::default().timeout.into(),
        value_parser = |text: &str| duration::parse(text).map(humantime::Duration::from)
    )]
    #[arg(env = "THALWEG_TIMEOUT", hide_env_values = true)]
    pub(super) timeout: humantime::Duration,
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
        let mut connector = self.connector()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let done = runtime.block_on(async {
            let warn = |why: &str| remark(format_args!("warning: {why}; trying the next broker"));
            let mut cluster = connector.connect_and_warn(warn).await?;
            // Otherwise each further connection would wait for the same silent addresses.
            connector.brokers.prefer(cluster.connection(To::Any).await?.address());
            work(&mut cluster, connector).await.map_err(explain_connected)
        });
        done.map_err(explain)
    }

    fn connector(&self) -> anyhow::Result<Connector> {
        let mut file = self.client_file()?;
        let brokers = self.broker.clone().or(file.brokers.take());
        let brokers =
            brokers.map_or_else(|| Brokers::parse(DEFAULT_BROKER), Ok).map_err(anyhow::Error::msg)?;
        let credentials = Credentials::read(self, file)?;
        Ok(Connector { brokers, credentials: Arc::new(move || credentials.current()) })
    }

    pub(super) fn client_file(&self) -> anyhow::Result<ClientFile> {
        Ok(self.client_config.as_deref().map(ClientFile::read).transpose()?.unwrap_or_default())
    }

    pub(super) fn tls(&self, file: &ClientFile) -> anyhow::Result<Option<Tls>> {
        let ca = self.ca.as_deref().or(file.ca.as_deref());
        // The file's key belongs to the file's certificate.
        let key = self.tls_key.as_deref().or(file.key.as_deref().filter(|_| self.cert.is_none()));
        let Some(cert) = self.cert.as_deref().or(file.cert.as_deref()) else {
            ensure!(key.is_none(), "a private key needs its certificate: give --cert");
            let tls = (self.tls || file.is_tls || ca.is_some()).then(|| Tls::new(ca)).transpose();
            return tls
                .context("cannot set up TLS")
                .hint("--ca takes a PEM file with the CA certificate of the broker");
        };
        Tls::with_certificate(ca, cert, key.unwrap_or(cert)).map(Some).context("cannot set up TLS").hint(
            "--cert takes a PEM file with the client's certificate, --tls-key one with its private key, \
             and --ca one with the CA certificate of the broker",
        )
    }

    pub(super) fn token(&self, is_encrypted: bool) -> anyhow::Result<Option<Token>> {
        let Some(file) = &self.token_file else { return Ok(None) };
        ensure!(self.user.is_none(), "--token-file cannot be used with --user or THALWEG_USER");
        // The path is left out, in case it is the token itself.
        let token = text_file::token(file).context("cannot read the file of --token-file")?;
        if !is_encrypted {
            warn(format_args!("--token-file without --tls sends the token unencrypted"));
        }
        Ok(Some(Token::new(&token)))
    }

    /// With an `earlier` login, nobody is asked for the password again.
    pub(super) fn login(
        &self,
        file: &ClientFile,
        is_encrypted: bool,
        earlier: Option<&Login>,
    ) -> anyhow::Result<Option<Login>> {
        if self.token_file.is_some() {
            return Ok(None);
        }
        if let Some(lacking) = file.lacking_login.filter(|_| self.user.is_none() && self.sasl.is_none()) {
            ensure!(!file.is_sasl && file.user.is_none(), "the client configuration asks for {lacking}");
        }
        let Some(user) = self.user.as_ref().or(file.user.as_ref()) else {
            let remedy = match self.sasl.or(file.sasl) {
                Some(_) => "set sasl.username, or give --user",
                None => "give --user or --token-file; Kerberos, which kcat uses by default, is not supported",
            };
            ensure!(!file.is_sasl, "the client configuration asks for SASL: {remedy}");
            return Ok(None);
        };
        let mechanism = match self.sasl.or(file.sasl).unwrap_or(Sasl::Scram512) {
            Sasl::Scram512 => Mechanism::Scram(Hash::Sha512),
            Sasl::Scram256 => Mechanism::Scram(Hash::Sha256),
            Sasl::Plain => Mechanism::Plain,
        };
        if !is_encrypted && mechanism == Mechanism::Plain {
            warn(format_args!("SASL/PLAIN without --tls sends the password unencrypted"));
        }
        let asked = Asked { variable: "THALWEG_PASSWORD", file: self.password_file.as_deref(), twice: false };
        let is_for_user = file.user.as_ref().is_none_or(|own| own == user);
        let known = file.password.as_ref().filter(|_| is_for_user).or(earlier.map(|it| &it.password));
        let password = match known.filter(|_| !asked.is_given()) {
            Some(password) => password.clone(),
            None => asked.password(&format!("Password for {user}: "))?,
        };
        Ok(Some(Login { mechanism, user: user.clone(), password }))
    }
}

/// In a subcommand whose `--key` is the key of a record, the private key is only `--tls-key`.
pub(crate) fn yield_key_flag(command: Command) -> Command {
    let Some(key) = command.get_arguments().find(|it| it.get_id() == "tls_key").cloned() else {
        return command;
    };
    let renamed = key.long("tls-key").alias(None);
    command.mut_subcommands(|below| {
        let has_own = below.get_arguments().any(|it| it.get_long() == Some("key"));
        // clap passes a global argument down only if the subcommand has none with its id.
        if has_own { below.arg(renamed.clone()) } else { below }
    })
}

#[test]
fn the_key_of_a_record_is_not_taken_for_a_private_key() {
    use clap::{Arg, Args, FromArgMatches};
    let topic = BrokerArgs::augment_args(Command::new("topic"))
        .subcommand(Command::new("list"))
        .subcommand(Command::new("produce").arg(Arg::new("key").long("key")));
    let private_key = |line: &str| {
        let matches = yield_key_flag(topic.clone()).try_get_matches_from(line.split(' ')).unwrap();
        BrokerArgs::from_arg_matches(&matches).unwrap().tls_key
    };
    assert_eq!(private_key("topic list --key a"), Some("a".into()));
    assert_eq!(private_key("topic produce --key a"), None);
    assert_eq!(private_key("topic produce --key a --tls-key b"), Some("b".into()));
}
