use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::*;
use crate::security::authority::tests::saved_forms;
use crate::security::mapping::MappingRules;
use crate::session::Principal;

type Root = CertifiedIssuer<'static, KeyPair>;

fn root() -> Root {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes `NAME.pem` and `NAME.key`, a certificate for localhost whose subject is this.
fn issue(dir: &Path, name: &str, root: &Root, subject: &[(DnType, &str)]) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    subject.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
    let certificate = params.signed_by(&key, root).unwrap();
    fs::write(dir.join(format!("{name}.pem")), certificate.pem()).unwrap();
    fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
}

/// A listener's settings, with a root that signed its certificate.
fn listener(dir: &Path) -> (Root, TlsConfig) {
    let root = root();
    issue(dir, "server", &root, &[(DnType::CommonName, "server")]);
    let (certificate, key) = (dir.join("server.pem"), dir.join("server.key"));
    (root, TlsConfig { certificate, key, client_ca: None })
}

/// Connects a client that trusts `root`; returns the principal that the server sees.
async fn connect(
    tls: &Tls,
    root: &Root,
    certificate: Option<(&Path, &str)>,
) -> Result<Option<Principal>, String> {
    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider());
    let client = client.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let client = match certificate {
        None => client.with_no_client_auth(),
        Some((dir, name)) => {
            let chain = certificates("", &dir.join(format!("{name}.pem"))).unwrap();
            let key = pem::private_key(&dir.join(format!("{name}.key"))).unwrap();
            client.with_client_auth_cert(chain, key).unwrap()
        }
    };
    let (near, far) = tokio::io::duplex(1 << 16);
    let connector = TlsConnector::from(Arc::new(client));
    let name = ServerName::try_from("localhost").unwrap();
    let (server, client) = tokio::join!(tls.acceptor().accept(near), connector.connect(name, far));
    let server = server.map_err(|error| error.to_string())?;
    client.map_err(|error| error.to_string())?;
    let certificate = server.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    Ok(certificate.and_then(|it| MappingRules::default().identify(it).ok()).map(|it| it.principal))
}

#[tokio::test]
async fn a_trusted_certificate_names_its_client() {
    let dir = tempfile::tempdir().unwrap();
    let (root, mut config) = listener(dir.path());
    fs::write(dir.path().join("roots.pem"), root.pem()).unwrap();
    let subject = [
        (DnType::CountryName, "NZ"),
        (DnType::OrganizationName, "Rivers, Ltd"),
        (DnType::OrganizationalUnitName, "billing"),
        (DnType::CommonName, "alice"),
    ];
    issue(dir.path(), "alice", &root, &subject);
    let tls = Tls::open(&config).unwrap();
    assert_eq!(connect(&tls, &root, None).await, Ok(None));

    config.client_ca = Some(dir.path().join("roots.pem"));
    let tls = Tls::open(&config).unwrap();
    let alice = Principal::user(r"CN=alice,OU=billing,O=Rivers\, Ltd,C=NZ");
    assert_eq!(connect(&tls, &root, Some((dir.path(), "alice"))).await, Ok(Some(alice)));
    assert!(connect(&tls, &root, None).await.is_err(), "a certificate is required");
    issue(dir.path(), "mallory", &self::root(), &subject);
    assert!(connect(&tls, &root, Some((dir.path(), "mallory"))).await.is_err(), "its CA is not trusted");
}

#[tokio::test]
async fn a_renewed_certificate_is_taken_when_it_is_whole() {
    let dir = tempfile::tempdir().unwrap();
    let (old_root, config) = listener(dir.path());
    let tls = Tls::open(&config).unwrap();
    let refresh = || tls.loaded.lock().unwrap().refresh(|| acceptor(&config));

    let new_root = root();
    let old_key = fs::read(&config.key).unwrap();
    issue(dir.path(), "server", &new_root, &[(DnType::CommonName, "renewed server")]);
    let new_key = fs::read(&config.key).unwrap();
    fs::write(&config.key, old_key).unwrap();
    refresh();
    assert_eq!(
        connect(&tls, &old_root, None).await,
        Ok(None),
        "the old pair serves until the new one is whole"
    );

    fs::write(&config.key, new_key).unwrap();
    refresh();
    assert_eq!(connect(&tls, &new_root, None).await, Ok(None));
}

#[test]
fn an_error_names_the_file_and_what_is_wrong_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let (_, good) = listener(dir.path());
    let error = |config: &TlsConfig| Tls::open(config).err().unwrap().to_string();
    let missing = error(&TlsConfig { key: dir.path().join("none.key"), ..good.clone() });
    assert!(missing.contains("tls.key=") && missing.contains("none.key") && missing.contains("No such file"));
    let swapped = error(&TlsConfig { certificate: good.key.clone(), ..good.clone() });
    assert!(swapped.contains("server.key") && swapped.contains("contains no certificate"), "{swapped}");
    issue(dir.path(), "other", &root(), &[(DnType::CommonName, "other")]);
    let unpaired = error(&TlsConfig { key: dir.path().join("other.key"), ..good.clone() });
    assert!(unpaired.contains("server.pem") && unpaired.contains("other.key"), "{unpaired}");
    fs::write(dir.path().join("empty.pem"), "").unwrap();
    let rootless = error(&TlsConfig { client_ca: Some(dir.path().join("empty.pem")), ..good });
    assert!(rootless.contains("tls.client_ca=") && rootless.contains("empty.pem"), "{rootless}");
}

#[test]
fn pem_files_are_read_as_people_save_them() {
    let (file, key) = (tempfile::NamedTempFile::new().unwrap(), KeyPair::generate().unwrap());
    let chain = [root(), root()];
    let text = chain[0].pem() + &chain[1].pem() + &key.serialize_pem();
    let edited = [("\n", " \n"), ("\n", "\n\n")].map(|(old, new)| text.replace(old, new).into_bytes());
    for bytes in saved_forms(&text).into_iter().chain(edited) {
        fs::write(&file, bytes).unwrap();
        assert_eq!(pem::certificates(file.path()).unwrap(), chain.each_ref().map(|it| it.der().clone()));
        assert_eq!(pem::private_key(file.path()).unwrap().secret_der(), key.serialize_der());
    }
    // No certificate of a chain is skipped.
    for (joint, cause) in [("-\n -", "indented"), ("--", "line breaks"), ("-\n\u{feff}-", "byte order mark")]
    {
        fs::write(&file, text.replace("-\n-", joint)).unwrap();
        assert!(pem::certificates(file.path()).unwrap_err().contains(cause), "{cause}");
    }
    fs::write(&file, chain[0].der()).unwrap();
    assert!(pem::certificates(file.path()).unwrap_err().contains("convert it to PEM"));
}
