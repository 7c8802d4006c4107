use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::FutureExt;
use futures_util::future::{join_all, pending, ready};
use jsonwebtoken::{Algorithm, Header};
use rcgen::{KeyPair, SigningKey};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::message::ClientFirst;
use super::refresh::{KeyCache, WAIT_MAX};
use super::saved::SavedKeys;
use super::source::Fetch;
use super::validator::lifetime;
use super::{ERROR_CHALLENGE, Storage, UNAVAILABLE, Validator, jwks};
use crate::clock::now_ms;
use crate::config::{OAuthConfig, SecurityConfig};
use crate::security::authority::tests::run;
use crate::security::{Login, Peer, Step};
use crate::session::Principal;

const HOUR: Duration = Duration::from_secs(3600);

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A null removes a field.
fn changed(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

fn jwk(id: &str, public: &[u8]) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": encode(public)})
}

struct Issuer {
    key: KeyPair,
    dir: tempfile::TempDir,
    config: OAuthConfig,
}

impl Issuer {
    fn new() -> Issuer {
        let [old, key] = [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap());
        let dir = tempfile::tempdir().unwrap();
        let keys = json!({"keys": [jwk("old", old.public_key_raw()), jwk("new", key.public_key_raw())]});
        std::fs::write(dir.path().join("the keys"), keys.to_string()).unwrap();
        let config = OAuthConfig {
            jwks_url: Some(format!("file:{}/the%20keys", dir.path().display())),
            issuer: Some("issuer".into()),
            audience: vec!["kafka".into(), "log".into()],
            ..OAuthConfig::default()
        };
        Issuer { key, dir, config }
    }

    /// A first message with a token for alice that is valid for an hour, but for these changes.
    fn message(&self, header: &Value, claims: &Value) -> String {
        let header = changed(json!({"alg": "EdDSA", "kid": "new"}), header);
        let valid = json!({"iss": "issuer", "aud": "kafka", "sub": "alice", "exp": now_ms() / 1000 + 3600});
        let signed = format!("{}.{}", encode(header.to_string()), encode(changed(valid, claims).to_string()));
        format!("n,,\x01auth=Bearer {signed}.{}\x01\x01", encode(self.key.sign(signed.as_bytes()).unwrap()))
    }

    fn validator(&self) -> Validator {
        Validator::start(&self.config, Storage::Directory(self.dir.path().into())).unwrap().unwrap()
    }

    fn publish(&self, document: &Value) {
        std::fs::write(self.dir.path().join("the keys"), document.to_string()).unwrap();
    }

    /// The principal or the reason for the rejection must contain `want`.
    async fn check(&self, message: &str, want: &str) {
        let found = format!("{:?}", self.validator().authenticate(message.as_bytes()).await);
        assert!(found.contains(want), "{want} in {found}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_needs_the_issuers_signature_and_the_right_claims() {
    let (mut issuer, same) = (Issuer::new(), json!({}));
    for (header, want) in [
        (json!({"typ": "at+jwt", "ver": 1}), "User:alice"),
        (json!({"kid": null}), "User:alice"),
        (json!({"kid": "old"}), "signature is invalid"),
        (json!({"kid": "other"}), "no signing key"),
        (json!({"alg": "RS256"}), "no signing key"),
        (json!({"alg": "HS256"}), "not a JWT"),
        (json!({"alg": "none"}), "not a JWT"),
        (json!({"crit": ["unknown"]}), "not a JWT"),
    ] {
        issuer.check(&issuer.message(&header, &same), want).await;
    }
    for (claims, want) in [
        (json!({"aud": ["account", "log"]}), "User:alice"),
        (json!({"aud": "account"}), "`aud`"),
        (json!({"aud": []}), "`aud`"),
        (json!({"aud": null}), "`aud`"),
        (json!({"iss": "issuer/"}), "`iss`"),
        (json!({"iss": null}), "`iss`"),
        (json!({"exp": 1}), "expired"),
        (json!({"exp": null}), "`exp`"),
        (json!({"sub": null}), "user name"),
        (json!({"sub": "a\nb"}), "user name"),
        (json!({"groups": "g".repeat(50_000)}), "over the limit"),
    ] {
        issuer.check(&issuer.message(&same, &claims), want).await;
    }
    let valid = issuer.message(&same, &same);
    issuer.check(&valid.replace("n,,", "n,a=alice,"), "User:alice").await;
    issuer.check(&valid.replace("n,,", "n,a=root,"), "authorization id").await;
    (issuer.config.audience, issuer.config.principal_claim) = (Vec::new(), "azp".into());
    issuer.check(&valid, "`aud`").await;
    issuer.check(&issuer.message(&same, &json!({"aud": null, "azp": "app"})), "User:app").await;
    issuer.config.jwks_url = Some(format!("file://{}", issuer.dir.path().display()));
    issuer.check(&valid, "cannot fetch").await;
}

#[test]
fn the_clock_skew_extends_a_token_at_both_ends() {
    let left = |claims: Value, now_ms| lifetime(&claims, now_ms, 2000).ok().map(|it| it.as_millis());
    let found = [7999, 8000, 22_499, 22_500].map(|now_ms| left(json!({"nbf": 10, "exp": 20.5}), now_ms));
    assert_eq!(found, [None, Some(14_500), Some(1), None]);
    assert_eq!(left(json!({"exp": 1e308}), 0), Some(i32::MAX as u128));
    assert_eq!(left(json!({"exp": 20, "nbf": "0"}), 0), None);
}

#[test]
fn the_first_message_may_have_extensions_but_only_one_token() {
    let token = |text: &str| ClientFirst::parse(text.replace('|', "\x01").as_bytes()).ok().map(|it| it.token);
    for valid in ["n,,|auth=Bearer t||", "y,a=a=2Cb,|host=h|auth=bearer  t|trace=a=b, c||"] {
        assert_eq!(token(valid).as_deref(), Some("t"), "{valid}");
    }
    for pairs in ["", "auth=Bearer t", "auth=Basic t|", "auth=Bearer t|auth=Bearer u|", "auth=Bearer t|x|"] {
        assert_eq!(token(&format!("n,,|{pairs}|")), None, "{pairs}");
    }
    assert_eq!(token("p=tls-unique,,|auth=Bearer t||"), None);
}

#[test]
fn keys_that_cannot_verify_a_token_are_skipped() {
    let rsa =
        |changes: Value| changed(json!({"kty": "RSA", "n": encode([255_u8; 256]), "e": "AQAB"}), &changes);
    let set = json!({"keys": [
        rsa(json!({"kid": "a", "use": "sig", "alg": "RS256", "x5c": ["MIIC"], "x5t#S256": "t"})),
        rsa(json!({"use": "enc"})),
        rsa(json!({"alg": "RSA-OAEP"})),
        rsa(json!({"alg": "HS256"})),
        rsa(json!({"key_ops": ["wrapKey"]})),
        rsa(json!({"n": encode([255_u8; 128])})),
        {"kty": "oct", "k": "c2VjcmV0"},
        {"kty": "EC", "crv": "P-521", "x": "AA", "y": "AA"},
        {"kty": "AKP", "alg": "ML-DSA-44"},
        jwk("short", &[1; 31]),
        7,
        rsa(json!({"kid": "b", "use": "sig", "issuer": "tenant", "cloud_instance_name": "cloud"})),
    ]});
    let keys = jwks::parse(set.to_string().as_bytes()).unwrap();
    let found: Vec<_> =
        keys.iter().map(|it| (it.id.as_deref(), it.fits(&Header::new(Algorithm::PS256)))).collect();
    assert_eq!(found, [(Some("a"), false), (Some("b"), true)]);
    for (document, reason) in [("<html>", "not JSON"), ("[]", "`keys`"), (r#"{"jwks_uri":""}"#, "discovery")]
    {
        assert!(jwks::parse(document.as_bytes()).is_err_and(|error| error.contains(reason)), "{document}");
    }
}

#[tokio::test(start_paused = true)]
async fn keys_rotate_at_a_limited_rate_and_outlast_an_outage() {
    // The key that the issuer publishes, and the number of fetches.
    let issuer = Arc::new(Mutex::new(("a", 0)));
    let shared = issuer.clone();
    let fetch: Fetch = Box::new(move || {
        let mut issuer = shared.lock().unwrap();
        issuer.1 += 1;
        match issuer.0 {
            "hangs" => pending().boxed(),
            "fails" => ready(Ok(b"<html>".to_vec())).boxed(),
            id => ready(Ok(json!({"keys": [jwk(id, &[1; 32])]}).to_string().into_bytes())).boxed(),
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let saved = SavedKeys::new(Storage::Directory(dir.path().into()), &OAuthConfig::default());
    let cache = KeyCache::start(fetch, saved, HOUR);
    let publish = |id: &'static str| *issuer.lock().unwrap() = (id, 0);
    let fetches = || issuer.lock().unwrap().1;
    let find = async |id: &str| {
        cache.find(&Header { kid: Some(id.into()), ..Header::new(Algorithm::EdDSA) }, &[]).await.map(drop)
    };
    assert_eq!(find("a").await, Ok(()));

    publish("b");
    sleep(Duration::from_secs(1)).await;
    let began = tokio::time::Instant::now();
    let found = join_all([find("x"), find("y"), find("b"), find("z")]).await;
    assert_eq!(found.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, false, true, false]);
    assert_eq!((fetches(), began.elapsed().as_secs()), (1, 4));

    publish("c");
    sleep(HOUR + WAIT_MAX).await;
    assert_eq!((find("c").now_or_never(), fetches()), (Some(Ok(())), 1));
    assert!(find("b").await.unwrap_err().contains("no signing key"));

    for outage in ["hangs", "fails"] {
        publish(outage);
        sleep(2 * HOUR).await;
        let began = tokio::time::Instant::now();
        assert!(find("d").await.unwrap_err().contains("cannot fetch"));
        assert!(began.elapsed().as_secs() <= WAIT_MAX.as_secs());
        assert_eq!(find("c").now_or_never(), Some(Ok(())));
    }
    publish("d");
    sleep(Duration::from_secs(31)).await;
    assert_eq!(find("d").now_or_never(), Some(Ok(())));
}

#[test]
fn a_session_ends_with_its_token_unless_the_same_user_renews_it() {
    let (issuer, dir) = (Issuer::new(), tempfile::tempdir().unwrap());
    let config = SecurityConfig { session_lifetime_ms: 3 * 3_600_000, ..SecurityConfig::default() };
    run(dir.path(), &config, async |security| {
        let connect = |tls| {
            let peer = Peer { address: "203.0.113.1:1".parse().unwrap(), tls, certificate: None };
            Login::new(security.clone(), peer, false)
        };
        assert!(connect(true).begin("OAUTHBEARER", false).is_err(), "it is not configured");
        security
            .configure(
                &SecurityConfig { oauth: issuer.config.clone(), ..Default::default() },
                Some(dir.path().into()),
            )
            .unwrap();
        assert!(connect(false).begin("OAUTHBEARER", false).is_err(), "a remote client needs TLS");

        let (login, now, alice) = (connect(true), Instant::now(), Some(Principal::user("alice")));
        let log_in = async |login: &Login, claims: Value| {
            login.begin("OAUTHBEARER", true).unwrap();
            login.token(issuer.message(&json!({}), &claims).into(), now).await
        };
        log_in(&login, json!({})).await;
        assert_eq!((login.principal(now), login.principal(now + 2 * HOUR)), (alice.clone(), None));
        log_in(&login, json!({"exp": 1e12})).await;
        assert_eq!((login.principal(now + 2 * HOUR), login.lifetime()), (alice, Some(3 * HOUR)));
        assert!(matches!(log_in(&login, json!({"sub": "bob"})).await, Step::Refused(_)));
        assert!(login.is_refused());

        let login = connect(true);
        assert_eq!(log_in(&login, json!({"exp": 1})).await, Step::Continue(ERROR_CHALLENGE.to_vec()));
        assert_eq!(login.principal(now), None, "a client that ignores the challenge is not anonymous");
        assert!(login.wants_token() && !login.is_refused());
        assert_eq!(login.token("\x01".into(), now).await, Step::Refused("the token has expired"));
        assert!(login.is_refused());
    });
}

#[tokio::test(start_paused = true)]
async fn a_new_key_under_a_known_id_is_fetched_at_a_limited_rate() {
    let (issuer, other) = (Issuer::new(), Issuer::new());
    let [old, new] = [&issuer, &other].map(|it| it.message(&json!({}), &json!({})));
    let (validator, began) = (issuer.validator(), tokio::time::Instant::now());
    assert!(validator.authenticate(old.as_bytes()).await.is_ok());
    sleep(Duration::from_secs(1)).await;
    issuer.publish(&json!({"keys": [jwk("new", other.key.public_key_raw())]}));
    assert!(validator.authenticate(new.as_bytes()).await.is_ok());
    assert_eq!(began.elapsed().as_secs(), 5);
    assert_eq!(validator.authenticate(old.as_bytes()).await, Err("the token's signature is invalid"));
}

#[tokio::test(start_paused = true)]
async fn saved_keys_apply_only_while_their_own_issuer_is_down() {
    let mut issuer = Issuer::new();
    let (up, down) = (json!({"keys": [jwk("new", issuer.key.public_key_raw())]}), json!("down"));
    let restart = async |issuer: &Issuer, document: &Value| {
        issuer.publish(document);
        let validator = issuer.validator();
        let result = validator.authenticate(issuer.message(&json!({}), &json!({})).as_bytes()).await;
        sleep(WAIT_MAX).await;
        assert_eq!(validator.has_keys(), result.is_ok());
        result.err()
    };
    let withdrawn = json!({"keys": []});
    for (document, works) in
        [(&down, false), (&up, true), (&down, true), (&withdrawn, false), (&down, false), (&up, true)]
    {
        assert_eq!(restart(&issuer, document).await, (!works).then_some(UNAVAILABLE));
    }
    let url = issuer.config.jwks_url.replace(format!("file:{}/other", issuer.dir.path().display()));
    assert_eq!(restart(&issuer, &down).await, Some(UNAVAILABLE));
    issuer.config.jwks_url = url;
    assert_eq!(restart(&issuer, &down).await, None);

    // The file is corrupt, and cannot be replaced for a while.
    let file = issuer.dir.path().join("issuer-keys.json");
    std::fs::write(&file, "{").unwrap();
    std::fs::create_dir(file.with_extension("new")).unwrap();
    assert_eq!(restart(&issuer, &down).await, Some(UNAVAILABLE));
    assert_eq!(restart(&issuer, &up).await, None);
    let validator = issuer.validator();
    sleep(WAIT_MAX).await;
    std::fs::remove_dir(file.with_extension("new")).unwrap();
    sleep(HOUR).await;
    drop(validator);
    assert_eq!(restart(&issuer, &down).await, None);
}

#[tokio::test]
async fn saved_keys_have_the_golden_bytes_and_no_private_part() {
    let dir = tempfile::tempdir().unwrap();
    let (issuer, jwks_url) = (Some("issuer".into()), Some("file:///keys".into()));
    let config = OAuthConfig { issuer, jwks_url, ..OAuthConfig::default() };
    let saved = SavedKeys::new(Storage::Directory(dir.path().into()), &config);
    let keys =
        jwks::keys_of(&json!({"keys": [changed(jwk("a", &[1; 32]), &json!({"d": "private"}))]})).unwrap();
    saved.save(&keys).await.unwrap();
    let written = std::fs::read_to_string(dir.path().join("issuer-keys.json")).unwrap();
    assert_eq!(written, include_str!("../../../tests/golden/issuer-keys.json").trim_end());
    assert!(saved.load().await == Some(keys));
}
