//! A subject as Java's `X500Principal.getName` writes it, which is the text that Kafka's rules expect.

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Any, Encode, Tag, Tagged};
use x509_cert::name::Name;

/// The attributes that RFC 2253 names. Others, such as an email address, appear as an OID and hex digits.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub(super) fn rfc_2253(subject: &Name) -> String {
    write(subject, |value| utf8(value).or_else(|| other_encoding(value)))
}

/// As release 0.1.1 wrote it for mapping rules, with hex digits for text that is not UTF-8.
pub(super) fn former_rfc_2253(subject: &Name) -> String {
    write(subject, utf8)
}

type Decode = fn(&Any) -> Option<String>;

fn utf8(value: &Any) -> Option<String> {
    let is_text =
        matches!(value.tag(), Tag::PrintableString | Tag::Utf8String | Tag::Ia5String | Tag::TeletexString);
    str::from_utf8(value.value()).ok().filter(|_| is_text).map(str::to_owned)
}

/// As in Java 25. Java 17 reads these as UTF-8 too, and so gives different subjects the same name.
fn other_encoding(value: &Any) -> Option<String> {
    match (value.tag(), value.value().as_chunks()) {
        (Tag::TeletexString | Tag::GeneralString, _) => {
            Some(value.value().iter().copied().map(char::from).collect())
        }
        (Tag::BmpString, (pairs, [])) => {
            char::decode_utf16(pairs.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => None,
    }
}

fn write(subject: &Name, decode: Decode) -> String {
    let parts = subject
        .iter_rdn()
        .map(|part| part.iter().map(|it| attribute(it, decode)).collect::<Vec<_>>().join("+"));
    let mut parts: Vec<_> = parts.collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue, decode: Decode) -> String {
    let (oid, value) = (attribute.oid.to_string(), &attribute.value);
    let keyword = KEYWORDS.iter().find(|row| row.0 == oid).map(|row| row.1);
    match (keyword, decode(value)) {
        (Some(keyword), Some(text)) => format!("{keyword}={}", escape(&text)),
        _ => {
            let hex: Vec<_> = value.to_der().iter().flatten().map(|byte| format!("{byte:02x}")).collect();
            format!("{}=#{}", keyword.unwrap_or(&oid), hex.concat())
        }
    }
}

fn escape(text: &str) -> String {
    let inner =
        text.len() - text.trim_start_matches([' ', '\r']).len()..text.trim_end_matches([' ', '\r']).len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        if !inner.contains(&at) || "\"#+,;<=>\\".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped.replace('\0', "\\00")
}
