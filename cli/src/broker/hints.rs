//! What can be done about a broker's error.

use std::fmt::Display;

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::ClientError;

use crate::terminal::errors::Hint;

/// An error code of an answer, with the message beside it.
pub(crate) struct Checked<'a>(pub(crate) i16, pub(crate) Option<&'a StrBytes>);

impl Checked<'_> {
    /// Nothing if the code is 0, else an error. `what` says what was asked for.
    pub(crate) fn or_say(self, what: impl FnOnce() -> String) -> Result<(), ClientError> {
        ClientError::check(self.0, self.1.map(|message| &**message), what)
    }

    /// The same for a change: "`subject` was not `verb`", unless it may have been made all the same.
    pub(crate) fn or_not(self, subject: impl Display, verb: &str) -> Result<(), ClientError> {
        let is_open = ResponseError::try_from_code(self.0).is_some_and(leaves_change_open);
        self.or_say(|| format!("{subject} {} {verb}", if is_open { "may have been" } else { "was not" }))
    }
}

/// Whether a broker may give this error for a change that it has made, or that it will still make.
pub(crate) fn leaves_change_open(code: ResponseError) -> bool {
    matches!(
        code,
        ResponseError::RequestTimedOut
            | ResponseError::UnknownServerError
            | ResponseError::KafkaStorageError
            | ResponseError::NotCoordinator
            | ResponseError::CoordinatorNotAvailable
    )
}

/// How the names of the requests that change something start.
const CHANGING: [&str; 8] = [
    "Alter",
    "Create",
    "Delete",
    "Elect",
    "IncrementalAlter",
    "InitProducerId",
    "OffsetCommit",
    "WriteTxnMarkers",
];

/// Explains the errors that mean something else once a first broker has responded.
pub(super) fn explain_connected(error: anyhow::Error) -> anyhow::Error {
    let hint = match error.downcast_ref::<ClientError>() {
        _ if error.downcast_ref::<Hint>().is_some() => return error,
        Some(ClientError::Connect { .. }) => {
            "that broker is down, or advertises an address that this host cannot reach; `thalweg cluster \
             status` shows the nodes"
        }
        Some(ClientError::Late { api, .. } | ClientError::Closed { api, .. })
            if CHANGING.iter().any(|start| api.starts_with(start)) =>
        {
            "the change may have been made: check that before you repeat the command"
        }
        Some(ClientError::Closed { api, .. }) if api == "Metadata" || api == "FindCoordinator" => {
            "the node may be cut off from the majority of its cluster, which `thalweg cluster status` shows; \
             give the other nodes with --broker too"
        }
        _ => return error,
    };
    error.context(Hint(hint.to_owned()))
}

/// Adds what can be done, unless somebody who knew more has said it.
pub(super) fn explain(error: anyhow::Error) -> anyhow::Error {
    let known = error.downcast_ref::<Hint>().is_some();
    match error.downcast_ref::<ClientError>().and_then(hint).filter(|_| !known) {
        Some(hint) => error.context(Hint(hint.to_owned())),
        None => error,
    }
}

fn hint(error: &ClientError) -> Option<&'static str> {
    Some(match error {
        ClientError::Connect { .. } | ClientError::Address(_) => {
            "check the address in --broker or THALWEG_BROKER; `thalweg serve` starts a broker"
        }
        ClientError::Closed { api, .. } if api == "SaslAuthenticate" => {
            "see the broker's log: it ends a login with a token if it cannot fetch the issuer's keys"
        }
        ClientError::Closed { .. } | ClientError::Malformed { .. } => {
            "the listener may require TLS (--tls, or --ca with its CA certificate), a client certificate \
             (--cert) or authentication (--user), or the node may not have joined its cluster yet"
        }
        ClientError::Tls { .. } => return tls(&error.to_string()),
        ClientError::Late { .. } => "raise --timeout to wait longer",
        ClientError::Mechanism { .. } => "choose one of the broker's mechanisms with --sasl",
        ClientError::Login { .. } => {
            "check the password and the --sasl mechanism; `thalweg user password` sets a new password"
        }
        ClientError::Refused { code, .. } => return refused(*code),
        _ => return None,
    })
}

/// By the error's text, because only that tells all of these causes apart.
fn tls(error: &str) -> Option<&'static str> {
    let has = |words: &str| error.contains(words);
    Some(if has("X.509 version 1") {
        return None;
    } else if has("alert: CertificateExpired") {
        "renew the client certificate of --cert"
    } else if has("received fatal alert") {
        "the listener may require a client certificate from a CA that it trusts: give one with --cert and \
         --tls-key"
    } else if has("self-signed") {
        "put that certificate itself into the file of --ca, or issue the broker one with CA:FALSE"
    } else if has("not valid for name") {
        "issue the broker's certificate with this host in its subjectAltName, or connect by a name that is \
         there; the common name (CN) does not count"
    } else if has("certificate expired") || has("not valid yet") {
        "renew the broker's certificate, or correct this host's clock"
    } else if has("InvalidPurpose") || has("extended key usage") {
        "issue the broker's certificate with serverAuth in its extendedKeyUsage"
    } else if has("BadSignature") {
        "the file of --ca may have another CA of the same name; if it has the broker's own certificate, \
         issue that again with SHA-256, and an RSA key of 2048 bits or a P-256 key"
    } else if has("UnsupportedSignatureAlgorithm") {
        "issue the broker's certificate with SHA-256, and an RSA key of 2048 bits or a P-256 key"
    } else {
        "omit --tls if the listener does not use TLS; otherwise give the broker's CA certificate with --ca"
    })
}

pub(super) fn refused(code: ResponseError) -> Option<&'static str> {
    Some(match code {
        ResponseError::TopicAuthorizationFailed
        | ResponseError::GroupAuthorizationFailed
        | ResponseError::TransactionalIdAuthorizationFailed
        | ResponseError::ClusterAuthorizationFailed => {
            "authenticate as an authorized user (--user), or grant the permission with `thalweg acl add`"
        }
        ResponseError::UnsupportedSaslMechanism => {
            "tokens need `security.oauth.jwks_url` on the broker, and TLS unless it is on this host"
        }
        ResponseError::SaslAuthenticationFailed => "write a valid token to the file of --token-file",
        ResponseError::SecurityDisabled => {
            "set `security.authorization = true` in the broker's configuration"
        }
        ResponseError::UnknownTopicOrPartition => {
            "`thalweg topic list` shows the existing topics, and `thalweg topic create` adds one"
        }
        ResponseError::CoordinatorNotAvailable | ResponseError::LeaderNotAvailable => {
            "`thalweg cluster status` shows the nodes that are down and the partitions that are offline"
        }
        ResponseError::UnknownLeaderEpoch => {
            "that broker may be cut off from its cluster: give the other nodes with --broker too"
        }
        ResponseError::GroupIdNotFound => "`thalweg group list` shows the existing groups",
        ResponseError::TransactionalIdNotFound => "`thalweg txn list` shows the existing ids",
        ResponseError::NonEmptyGroup | ResponseError::UnknownMemberId => "stop the group's consumers first",
        _ => return None,
    })
}
