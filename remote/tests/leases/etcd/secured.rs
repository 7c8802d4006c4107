//! TLS, login, a full database, and the statistics of requests.

use std::path::Path;

use etcd_client::{Client, Permission};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use thalweg_remote::internal::leases::{Etcd, EtcdOptions, Metadata, Put, VALUE_BYTES_MAX};
use thalweg_remote::leases::MetadataError;
use thalweg_remote::store::Failure;

use super::Servers;
use crate::leases::LONG;
use crate::leases::contract::told;

#[track_caller]
fn refusal<T>(result: Result<T, MetadataError>) -> String {
    match result {
        Err(MetadataError::Refused { reason, .. }) => reason,
        other => panic!("not refused: {:?}", other.err()),
    }
}

/// Writes `ca.pem`, and `cert.pem` and `key.pem` for both the server and the client.
fn make_certificates(folder: &Path) {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "test CA");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let cert = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
    for (name, pem) in [("ca.pem", ca.pem()), ("cert.pem", cert.pem()), ("key.pem", key.serialize_pem())] {
        std::fs::write(folder.join(name), pem).unwrap();
    }
}

#[tokio::test]
async fn tls_verifies_the_server_and_presents_a_client_certificate() {
    let folder = tempfile::tempdir().unwrap();
    make_certificates(folder.path());
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| folder.path().join(name));
    let flags = [("trusted-ca", &ca), ("cert", &cert), ("key", &key)];
    let mut flags = flags.map(|(flag, path)| format!("--{flag}-file={}", path.display())).to_vec();
    flags.push("--client-cert-auth".to_owned());
    let Some(servers) = Servers::launch(1, "https", &flags) else { return };
    let (endpoints, mut options) = (servers.endpoints(), EtcdOptions::default());
    (options.ca_file, options.cert_file, options.key_file) = (Some(ca), Some(cert), Some(key.clone()));
    let etcd = Etcd::connect_with(&endpoints, &options).await.unwrap();
    etcd.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    assert_eq!(etcd.get("/t/a").await.unwrap().unwrap().value, "1");

    options.ca_file = None;
    let reason = refusal(Etcd::connect_with(&endpoints, &options).await.unwrap().get("/t/a").await);
    assert!(reason.contains("UnknownIssuer") && reason.contains("ETCDCTL_CACERT"), "{reason}");
    options.key_file = None;
    assert!(refusal(Etcd::connect_with(&endpoints, &options).await).contains("ETCDCTL_KEY"));
    options.ca_file = Some(key);
    assert!(refusal(Etcd::connect_with(&endpoints, &options).await).contains("contains no certificate"));
}

#[tokio::test]
async fn a_self_signed_certificate_that_is_marked_as_a_ca_is_accepted() {
    let (folder, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
    let mut certificate = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    certificate.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let files = [("cert", certificate.self_signed(&key).unwrap().pem()), ("key", key.serialize_pem())];
    let flags = files.map(|(name, pem)| {
        std::fs::write(folder.path().join(name), pem).unwrap();
        format!("--{name}-file={}", folder.path().join(name).display())
    });
    let Some(servers) = Servers::launch(1, "https", &flags) else { return };
    let mut options = EtcdOptions::default();
    options.ca_file = Some(folder.path().join("cert"));
    let etcd = Etcd::connect_with(&servers.endpoints(), &options).await.unwrap();
    assert_eq!(etcd.get("/t/a").await.unwrap(), None);
}

async fn log_in(servers: &Servers, password: &str) -> Etcd {
    let mut options = EtcdOptions::default();
    (options.user, options.password) = (Some("broker".to_owned()), Some(password.to_owned()));
    Etcd::connect_with(&servers.endpoints(), &options).await.unwrap()
}

#[tokio::test]
async fn a_login_waits_for_the_server_and_is_renewed() {
    let Some(mut servers) = Servers::start(1).await else { return };
    let early = log_in(&servers, "right").await;
    assert_eq!(early.get("/t/a").await.unwrap(), None, "authentication is not enabled yet");
    let mut admin = Client::connect(servers.endpoints(), None).await.unwrap();
    for (name, password) in [("root", "root"), ("broker", "right")] {
        admin.user_add(name, password, None).await.unwrap();
        admin.role_add(name).await.unwrap();
        admin.user_grant_role(name, name).await.unwrap();
    }
    admin.role_grant_permission("broker", Permission::read_write("/t").with_prefix()).await.unwrap();
    admin.auth_enable().await.unwrap();
    let revision = early.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();

    assert!(refusal(servers.client().await.get("/t/a").await).contains("ETCDCTL_USER"));
    assert!(refusal(log_in(&servers, "wrong").await.get("/t/a").await).contains("authentication failed"));
    assert!(refusal(early.watch("/other", Some(revision)).next().await).contains("permission denied"));

    // A restart invalidates the tokens.
    let mut watch = early.watch("/t/", Some(revision));
    servers.kill(0);
    let late = log_in(&servers, "right").await;
    servers.restart(0);
    let lease = late.grant(LONG).await.unwrap().id;
    late.put_if(Put::new("/t/a", "2").with_lease(lease), &[]).await.unwrap();
    assert_eq!(told(&mut *watch, 1).await, ["/t/a=2"]);
    early.keep_alive(lease).await.unwrap();
    early.revoke(lease).await.unwrap();
}

#[tokio::test]
async fn a_password_in_an_endpoint_is_refused_and_not_repeated() {
    let error =
        Etcd::connect(&["http://user:SECRET@127.0.0.1:1".to_owned()]).await.err().unwrap().to_string();
    assert!(error.contains("ETCDCTL_USER") && !error.contains("SECRET"), "{error}");
}

#[tokio::test]
async fn a_full_database_is_reported_as_that_and_counted() {
    let Some(servers) = Servers::launch(1, "http", &["--quota-backend-bytes=1048576".to_owned()]) else {
        return;
    };
    let etcd = servers.client().await;
    let mut written = 0;
    let (operation, reason) = loop {
        match etcd.put_if(Put::new("/t/a", vec![0; VALUE_BYTES_MAX.min(100_000)]), &[]).await {
            Ok(_) => written += 1,
            failed => break ("txn", refusal(failed)),
        }
        // Some releases of etcd do not count the puts of a nested transaction against the quota.
        if let failed @ Err(_) = etcd.grant(LONG).await {
            break ("lease_grant", refusal(failed));
        }
        assert!(written < 1000, "the quota has no effect");
    };
    assert!(reason.contains("database space exceeded") && reason.contains("auto-compaction"), "{reason}");
    assert!(etcd.get("/t/a").await.unwrap().is_some(), "reads go on");
    let stats = etcd.stats();
    assert_eq!((stats["txn"].latency_us.len(), stats[operation].failures[&Failure::Refused]), (written, 1));
    assert_eq!(stats["get"].latency_us.len(), 1);
}
