//! Reads the PEM files of TLS. The parser's own errors quote the file, so none of them leaves this module.

use std::io::ErrorKind;
use std::path::Path;

use rustls_pki_types::pem::{Error, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::text_file;

const CONVERT: &str = "if it is DER, PKCS #12 or a Java keystore, convert it to PEM";

/// The certificates in a file, which are at least one.
///
/// # Errors
/// What is wrong with the file, without its name or any of its contents.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(read(file)?.as_bytes()).collect();
    let found = found.and_then(|all| if all.is_empty() { Err(Error::NoItemsFound) } else { Ok(all) });
    found.map_err(|error| describe(&error, "certificate"))
}

/// The first private key in a file.
///
/// # Errors
/// As [`certificates`].
pub fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = read(file)?;
    let is_encrypted = text.contains("ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED");
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match is_encrypted {
        true => "the key is encrypted; remove its password with `openssl pkey -in OLD -out NEW`".to_owned(),
        false => describe(&error, "private key"),
    })
}

/// The text of a file that `parse` accepts, for a library that has its own parser.
///
/// # Errors
/// Those of `parse`.
pub fn checked<T>(file: &Path, parse: fn(&Path) -> Result<T, String>) -> Result<String, String> {
    parse(file).and_then(|_| read(file))
}

fn read(file: &Path) -> Result<String, String> {
    let text = text_file::read(file).map(|file| file.text).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => format!("{error}; {CONVERT}"),
        _ => error.to_string(),
    })?;
    // The parser would silently skip such a section, and with it a part of a chain.
    let hides_begin =
        |line: &str| line.trim_start().starts_with("-----") && line.rfind("-----BEGIN") > Some(0);
    if text.lines().any(hides_begin) {
        return Err("invalid PEM: a BEGIN is indented, or follows an END without line breaks".to_owned());
    }
    Ok(text)
}

fn describe(error: &Error, what: &str) -> String {
    match error {
        Error::NoItemsFound => format!("contains no {what} in PEM format (-----BEGIN ...); {CONVERT}"),
        Error::MissingSectionEnd { .. } | Error::IllegalSectionStart { .. } => {
            "invalid PEM: a section lacks its BEGIN or END line; the file may be truncated, or have lost its \
             line breaks"
                .to_owned()
        }
        Error::Base64Decode(_) => "invalid PEM: a section is not valid base64".to_owned(),
        _ => "invalid PEM".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_key(text: &str) -> Result<PrivateKeyDer<'static>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        private_key(file.path())
    }

    #[test]
    fn an_error_names_the_cause_and_is_the_same_for_every_key() {
        let keys = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap().serialize_pem());
        for (old, new, cause) in [
            ("\n", " ", "line breaks"),
            ("\n", "", "line breaks"),
            ("\n", "\\n", "line breaks"),
            ("-----END PRIVATE KEY-----", "", "truncated"),
            ("\nM", "\n*", "base64"),
            ("PRIVATE", "ENCRYPTED PRIVATE", "is encrypted"),
            ("PRIVATE", "PUBLIC", "no private key"),
        ] {
            let [one, other] = keys.each_ref().map(|key| read_key(&key.replace(old, new)).unwrap_err());
            assert!(one == other && one.contains(cause), "{one}");
        }
    }
}
