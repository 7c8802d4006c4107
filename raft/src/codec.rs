//! How a program's own openraft types become bytes.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A serde format for entries, votes and leader ids. A log must be read with the codec that wrote it.
pub trait Codec: 'static {
    /// Encodes a value.
    ///
    /// # Errors
    /// If the format can't represent it.
    fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>>;

    /// Decodes what [`encode`](Self::encode) returned.
    ///
    /// # Errors
    /// If the bytes are not a `T`.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T>;
}

/// MessagePack with field names. Like JSON, it supports tagged and untagged enums, flattening and new fields
/// with defaults, and it reads `Some(None)` and `Some(())` back as `None`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MessagePack;

// Within a tagged enum or a flattened field, serde always expects the human-readable form of a value such as
// an IP address.
impl Codec for MessagePack {
    fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
        let mut serializer = rmp_serde::Serializer::new(Vec::new()).with_struct_map().with_human_readable();
        value.serialize(&mut serializer).map_err(io::Error::other)?;
        Ok(serializer.into_inner())
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
        T::deserialize(&mut deserializer).map_err(io::Error::other)
    }
}
