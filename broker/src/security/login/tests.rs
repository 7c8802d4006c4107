use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use super::*;
use crate::config::SecurityConfig;
use crate::security::authority::tests::{alter, password, run};
use crate::security::hash::Hash;
use crate::security::requests::{sasl_authenticate, sasl_handshake};

const NEAR: &str = "127.0.0.1:50000";
const FAR: &str = "203.0.113.1:50000";

/// Runs a test on a broker with the users alice and bob; their password is "pencil".
fn with_users(config: &SecurityConfig, test: impl AsyncFnOnce(&Arc<Security>)) {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), config, async |security| {
        let users = ["alice", "bob"].map(|name| password(name, Hash::Sha256, 4096));
        alter(security, "root", &[], users.into()).await;
        test(security).await;
    });
}

fn peer(address: &str, tls: bool) -> Peer {
    Peer { address: address.parse().unwrap(), tls, certificate: None }
}

/// Asks for a mechanism; gives the error's code and what else there is.
fn handshake(login: &Login, version: i16, mechanism: &'static str) -> (i16, Vec<String>) {
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
    let response = sasl_handshake(login, version, &request);
    (response.error_code, response.mechanisms.iter().map(|name| name.to_string()).collect())
}

/// Logs in with a password in clear text; gives the error's code and the session's lifetime, ms.
async fn log_in(login: &Login, name: &str, password: &str) -> (i16, i64) {
    handshake(login, 1, "PLAIN");
    let message = format!("\0{name}\0{password}");
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = sasl_authenticate(login, 2, request).await;
    (response.error_code, response.session_lifetime_ms)
}

#[test]
fn clients_come_in_by_both_versions_of_sasl_handshake() {
    with_users(&SecurityConfig::default(), async |security| {
        let alice = Some(Principal::user("alice"));
        let login = Login::new(security.clone(), peer(NEAR, false), true);
        assert_eq!(login.principal(Instant::now()), None);
        assert_eq!(handshake(&login, 0, "PLAIN").0, 0);
        assert!(login.wants_token(), "bare messages follow");
        let step = login.token(Bytes::from_static(b"\0alice\0pencil"), Instant::now()).await;
        assert_eq!(step, Step::Authenticated(Principal::user("alice"), Vec::new()));
        assert!(!login.wants_token());
        assert_eq!(login.principal(Instant::now()), alice);

        let login = Login::new(security.clone(), peer(NEAR, false), true);
        assert_eq!(handshake(&login, 1, "PLAIN").0, 0);
        assert!(!login.wants_token(), "SaslAuthenticate follows");
        assert_eq!(log_in(&login, "alice", "pencil").await, (0, 0));
        assert_eq!(login.principal(Instant::now()), alice);
    });
}

#[test]
fn a_password_goes_in_clear_text_only_where_nobody_listens() {
    with_users(&SecurityConfig::default(), async |security| {
        let scram = ["SCRAM-SHA-512", "SCRAM-SHA-256"];
        let all = ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"];
        let ask = |peer| handshake(&Login::new(security.clone(), peer, true), 1, "PLAIN");
        let refused = ResponseError::UnsupportedSaslMechanism.code();
        assert_eq!(ask(peer(FAR, false)), (refused, scram.map(str::to_owned).into()));
        for peer in
            [peer(FAR, true), peer(NEAR, false), peer("[::1]:5", false), peer("[::ffff:127.0.0.1]:5", false)]
        {
            assert_eq!(ask(peer), (0, all.map(str::to_owned).into()));
        }
    });
}

#[test]
fn who_is_refused_is_nobody_until_he_connects_again() {
    with_users(&SecurityConfig::default(), async |security| {
        let refused = (ResponseError::SaslAuthenticationFailed.code(), 0);
        let login = Login::new(security.clone(), peer(NEAR, false), false);
        assert_eq!(login.principal(Instant::now()), Some(Principal::anonymous()));
        assert_eq!(log_in(&login, "alice", "pen").await, refused);
        assert!(login.is_refused());
        assert_eq!(login.principal(Instant::now()), None);
        let login = Login::new(security.clone(), peer(NEAR, false), true);
        assert_eq!(handshake(&login, 1, "GSSAPI").0, ResponseError::UnsupportedSaslMechanism.code());
        assert!(login.is_refused());
    });
}

#[test]
fn sasl_authenticate_without_a_handshake_is_an_illegal_state() {
    with_users(&SecurityConfig::default(), async |security| {
        let illegal = ResponseError::IllegalSaslState.code();
        let login = Login::new(security.clone(), peer(NEAR, false), true);
        let early = sasl_authenticate(&login, 0, SaslAuthenticateRequest::default()).await;
        assert_eq!((early.error_code, login.is_refused()), (illegal, true));

        let login = Login::new(security.clone(), peer(NEAR, false), true);
        assert_eq!(log_in(&login, "alice", "pencil").await.0, 0);
        let late = sasl_authenticate(&login, 0, SaslAuthenticateRequest::default()).await;
        assert_eq!(late.error_code, illegal);
        assert_eq!(login.principal(Instant::now()), Some(Principal::user("alice")));
    });
}

#[test]
fn nobody_has_the_broker_keep_more_than_a_login_takes() {
    with_users(&SecurityConfig::default(), async |security| {
        // The longest message, and one byte more.
        for (nonce_bytes, want) in [((16 << 10) - 13, 0), ((16 << 10) - 12, 58)] {
            let login = Login::new(security.clone(), peer(NEAR, false), false);
            handshake(&login, 1, "SCRAM-SHA-256");
            let message = format!("n,,n=alice,r={}", "x".repeat(nonce_bytes));
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let response = sasl_authenticate(&login, 2, request).await;
            assert_eq!(response.error_code, want, "{:?}", response.error_message);
            assert_eq!(login.is_refused(), want != 0);
        }
    });
}

#[test]
fn a_certificate_says_who_somebody_is_until_he_logs_in() {
    with_users(&SecurityConfig::default(), async |security| {
        let certificate = Principal::user("CN=alice");
        let peer = Peer { certificate: Some(certificate.clone()), ..peer(FAR, true) };
        let login = Login::new(security.clone(), peer.clone(), true);
        assert_eq!(login.principal(Instant::now()), None, "where a login is asked for it is not enough");
        let login = Login::new(security.clone(), peer, false);
        assert_eq!(login.principal(Instant::now()), Some(certificate));
        assert_eq!(log_in(&login, "bob", "pencil").await, (0, 0));
        assert_eq!(login.principal(Instant::now()), Some(Principal::user("bob")));
    });
}

#[test]
fn a_login_is_renewed_by_the_same_user_before_its_time_is_over() {
    let config = SecurityConfig { session_lifetime_ms: 3_600_000, ..SecurityConfig::default() };
    with_users(&config, async |security| {
        let login = Login::new(security.clone(), peer(NEAR, false), true);
        assert_eq!(log_in(&login, "alice", "pencil").await, (0, 3_600_000));
        let later = Instant::now() + Duration::from_secs(3601);
        assert_eq!(login.principal(Instant::now()), Some(Principal::user("alice")));
        assert_eq!(login.principal(later), None, "he has to log in again");
        handshake(&login, 1, "PLAIN");
        login.token(Bytes::from_static(b"\0alice\0pencil"), later).await;
        assert_eq!(login.principal(later), Some(Principal::user("alice")));
        assert_ne!(log_in(&login, "bob", "pencil").await.0, 0, "a connection has one user");
        assert!(login.is_refused());
    });
}
