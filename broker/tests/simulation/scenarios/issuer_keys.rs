//! An outage of the token issuer gives no client a fatal error, also after a restart.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_protocol::ResponseError::NetworkException;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use rcgen::{KeyPair, SigningKey};
use serde_json::json;

use crate::client::{Result, check, text};
use crate::world::{Setup, Sim, pass, simulate};

async fn log_in(sim: &Sim, key: &KeyPair) -> Result<()> {
    let parts = [json!({"alg": "EdDSA"}), json!({"iss": "issuer", "sub": "alice", "exp": 1e12})];
    let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap());
    let message = format!("n,,\x01auth=Bearer {signed}.{signature}\x01\x01");
    let mut connection = sim.connect(1).await.unwrap();
    connection.send(&SaslHandshakeRequest::default().with_mechanism(text("OAUTHBEARER")), 1).await.unwrap();
    check(connection.receive::<SaslHandshakeRequest>(1).await.unwrap().error_code)?;
    connection.send(&SaslAuthenticateRequest::default().with_auth_bytes(message.into()), 1).await.unwrap();
    let response = connection.receive::<SaslAuthenticateRequest>(1).await?;
    assert!(response.auth_bytes.is_empty(), "the token is rejected");
    check(response.error_code)
}

fn keeps_keys(mut setup: Setup) {
    let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap());
    let (file, oauth) = (dir.path().join("keys"), &mut setup.broker.security.oauth);
    (oauth.issuer, oauth.jwks_url) = (Some("issuer".into()), Some(format!("file:{}", file.display())));
    setup.broker.security.plain_without_tls = true;
    simulate(setup, async move |sim| {
        // After the rate limit, the broker decides before the client would time out.
        pass(6000).await;
        assert_eq!(log_in(&sim, &key).await, Err(NetworkException));
        let jwk = json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key_raw())});
        std::fs::write(&file, json!({"keys": [jwk]}).to_string()).unwrap();
        pass(6000).await;
        assert_eq!(log_in(&sim, &key).await, Ok(()));
        std::fs::remove_file(&file).unwrap();
        for _ in 0..2 {
            pass(2000).await;
            sim.restart(1).await;
            assert_eq!(log_in(&sim, &key).await, Ok(()));
        }
    });
}

#[test]
fn a_stateless_broker_keeps_the_keys() {
    keeps_keys(Setup::stateless());
}

#[test]
fn a_node_keeps_the_keys() {
    keeps_keys(Setup::cluster(3));
}
