//! From the tree of settings to their types. Text becomes whatever type the setting has, by the parsers of
//! `values`; the setting's name gives its unit.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde_json::{Error, Value};
use thalweg::internal::auto;

use crate::values::address::{HostPort, KAFKA_PORT};
use crate::values::{boolean, duration, number, path, size};

/// Last words of the names of settings that are paths.
const PATH_WORDS: [&str; 6] = ["dir", "file", "path", "certificate", "key", "ca"];

/// Builds the settings. An error has the key of the value that is wrong.
pub(super) fn deserialize<T: DeserializeOwned>(tree: &Value) -> Result<T, (String, Error)> {
    serde_path_to_error::deserialize(Typed { key: String::new(), value: tree.clone() })
        .map_err(|error| (error.path().to_string(), error.into_inner()))
}

/// Parses a whole number in the unit that the key names, as `_bytes_max` and `_ms` do.
fn integer(key: &str, text: &str) -> Result<i128, String> {
    let name = key.rsplit('.').next().unwrap_or(key);
    let has = |word: &str| name.split('_').any(|each| each == word);
    let unsigned = match () {
        () if has("bytes") && has("per") => size::bytes_per_second(text),
        () if has("bytes") => size::bytes(text),
        () if has("ms") => duration::count_of(duration::MILLISECOND, text),
        () if has("us") => duration::count_of(duration::MICROSECOND, text),
        () if has("percent") => number::count(text.trim().trim_end_matches('%')),
        () => return number::integer(text),
    };
    // Some settings take -1 for "no limit"; their type decides.
    unsigned.map(i128::from).or_else(|error| text.trim().parse().map_err(|_| error))
}

/// Resolves addresses and expands paths; other text stays as it is.
fn string(key: &str, text: String) -> Result<String, String> {
    match key.rsplit(['.', '_']).next().unwrap_or(key) {
        "address" => {
            let admin_port = thalweg_broker::config::AdminConfig::default().address.port();
            let port = if key == "admin.address" { admin_port } else { KAFKA_PORT };
            Ok(HostPort::parse(&text, port)?.resolve()?.to_string())
        }
        // Without a port the broker refuses it: the port that clients reach may not be the listener's.
        "advertised" if text.contains("://") => Ok(HostPort::parse(&text, 0)?.to_string()),
        "url" => path::expand_url(&text),
        word if PATH_WORDS.contains(&word) => path::expand_text(&text),
        _ => Ok(text),
    }
}

/// Splits a list that was given as text, at semicolons and commas.
fn list(key: &str, text: &str) -> Vec<Value> {
    let text = text.trim();
    // A shell removes the quotes from `["a", "b"]`.
    let text = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let mut items: Vec<String> = Vec::new();
    for part in text.split(';') {
        for (index, piece) in part.split(',').enumerate() {
            // The commas of `User:CN=billing,O=Example` belong to the name.
            let continues = key.ends_with("users") && index > 0 && !piece.trim().starts_with("User:");
            match items.last_mut().filter(|_| continues && piece.contains('=')) {
                Some(item) => *item = format!("{item},{piece}"),
                None => items.push(piece.to_owned()),
            }
        }
    }
    items.iter().map(|item| item.trim()).filter(|item| !item.is_empty()).map(Value::from).collect()
}

/// A value with its key.
struct Typed {
    key: String,
    value: Value,
}

impl Typed {
    /// The value as text, unless it is a list or a table.
    fn text(&self, expected: &str) -> Result<String, Error> {
        match &self.value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(self.value.to_string()),
            _ => Err(Error::custom(format!("expected {expected}, not a list or a table"))),
        }
    }
}

macro_rules! integers {
    ($($deserialize:ident $visit:ident)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let found = integer(&self.key, &self.text("a number")?).and_then(number::fit);
            visitor.$visit(found.map_err(Error::custom)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Typed {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Typed { key, value } = self;
        let below =
            |name: &str, value| Typed { key: format!("{key}.{name}").trim_start_matches('.').into(), value };
        match value {
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| (name.clone(), below(&name, value)));
                MapDeserializer::new(fields).deserialize_any(visitor)
            }
            Value::Array(items) => {
                let items = items.into_iter().enumerate().map(|(at, value)| below(&at.to_string(), value));
                SeqDeserializer::new(items).deserialize_any(visitor)
            }
            other => other.deserialize_any(visitor),
        }
    }

    integers! {
        deserialize_u8 visit_u8 deserialize_u16 visit_u16 deserialize_u32 visit_u32 deserialize_u64 visit_u64
        deserialize_i8 visit_i8 deserialize_i16 visit_i16 deserialize_i32 visit_i32 deserialize_i64 visit_i64
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(number::real(&self.text("a number")?).map_err(Error::custom)?)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(boolean::parse(&self.text("true or false")?).map_err(Error::custom)?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(string(&self.key, self.text("text")?).map_err(Error::custom)?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    /// An empty value unsets an optional setting, as `THALWEG_STORE__URL=` does.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() || self.value == "" { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        if let Value::String(text) = &self.value {
            self.value = list(&self.key, text).into();
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if !self.value.is_object() {
            return Err(Error::custom(format!("expected a table of settings ({})", fields.join(", "))));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Error> {
        let is_auto = self.value.as_str().is_some_and(|text| text.trim().eq_ignore_ascii_case(auto::WORD));
        match name {
            auto::NUMBER | auto::BOOLEAN if is_auto => visitor.visit_str(auto::WORD),
            auto::NUMBER => self.deserialize_u64(visitor),
            auto::BOOLEAN => self.deserialize_bool(visitor),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (text, expected) = (self.text("text")?, variants.join(", "));
        let plain = |word: &str| word.trim().to_lowercase().replace('-', "_");
        let found = variants.iter().find(|variant| plain(variant) == plain(&text));
        let found =
            found.ok_or_else(|| Error::custom(format!("expected one of {expected}, not {text:?}")))?;
        visitor.visit_enum(IntoDeserializer::<Error>::into_deserializer(*found))
    }

    serde::forward_to_deserialize_any! {
        f32 char bytes byte_buf unit unit_struct tuple tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Typed {
    type Deserializer = Typed;

    fn into_deserializer(self) -> Typed {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gives_the_unit() {
        for (key, text, want) in [
            ("engine.cache.bytes", "1KiB", 1024),
            ("store.requests.backoff_max_ms", "2s", 2000),
            ("engine.group.linger_us", "2ms", 2000),
            ("tier.read_bytes_per_core_s", "1MB/s", 1_000_000),
            ("engine.segment.live_percent_min", "50 %", 50),
            ("limits.connections_max", "10k", 10_000),
        ] {
            assert_eq!(integer(key, text), Ok(want), "{key}");
        }
        assert!(
            integer("limits.idle_ms", "1KiB").is_err() && integer("limits.connections_max", "1s").is_err()
        );
    }

    #[test]
    fn a_list_is_split_between_its_items() {
        for text in ["User:a,User:CN=b, O=c", "User:a; User:CN=b, O=c;", "[User:a, User:CN=b, O=c]"] {
            assert_eq!(list("security.super_users", text), ["User:a", "User:CN=b, O=c"], "{text}");
        }
        assert_eq!(list("store.etcd", "http://a:1,http://[::1]:2"), ["http://a:1", "http://[::1]:2"]);
        assert!(list("store.etcd", "").is_empty());
    }
}
