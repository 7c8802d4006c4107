//! A command's certificates, token and password, which may be renewed in their files while it runs.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg_broker::client::{Settings, Token};
use thalweg_io::mutex::lock;

use crate::broker::BrokerArgs;
use crate::broker::client_file::ClientFile;
use crate::terminal::errors;
use crate::terminal::output::warn;

/// Connections within this time share one reading: an outage causes many, and the system has many CAs.
const READ_EVERY: Duration = Duration::from_millis(500);

/// Reads the files again for new connections.
pub(super) struct Credentials {
    args: BrokerArgs,
    last: Mutex<Reading>,
}

struct Reading {
    at: Instant,
    file: ClientFile,
    settings: Settings,
    token: Option<Token>,
}

impl Credentials {
    /// The first reading, at which every file must be valid.
    pub(super) fn read(args: &BrokerArgs, file: ClientFile) -> anyhow::Result<Credentials> {
        let tls = args.tls(&file)?;
        let token = args.token(tls.is_some())?;
        let login = args.login(&file, tls.is_some(), None)?;
        let settings = Settings { tls, login, timeout: args.timeout.into() };
        let last = Mutex::new(Reading { at: Instant::now(), file, settings, token });
        Ok(Credentials { args: args.clone(), last })
    }

    pub(super) fn current(&self) -> (Settings, Option<Token>) {
        let mut last = lock(&self.last);
        let (Reading { at, file, settings, token }, args) = (&mut *last, &self.args);
        if at.elapsed() >= READ_EVERY {
            let is_encrypted = settings.tls.is_some();
            renew(args.client_file().and_then(|new| new.replacing(file)), file);
            renew(args.tls(file), &mut settings.tls);
            renew(args.token(is_encrypted), token);
            renew(args.login(file, is_encrypted, settings.login.as_ref()), &mut settings.login);
            *at = Instant::now();
        }
        (settings.clone(), token.clone())
    }
}

/// A file may be missing or incomplete while it is replaced, and a certificate may come before its key.
fn renew<T>(read: anyhow::Result<T>, value: &mut T) {
    match read {
        Ok(new) => *value = new,
        Err(error) => warn(format_args!("{}; using the earlier credentials", errors::parts(&error).0)),
    }
}
