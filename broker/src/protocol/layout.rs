//! The pieces that responses are made of, for those that are written without the codec.

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::ApiKey;

use super::response::{self, EncodeError};

/// A response frame under construction.
pub(super) struct Layout {
    key: ApiKey,
    pub(super) version: i16,
    /// Whether lengths are compact, and tagged fields end each structure.
    flexible: bool,
    pub(super) out: BytesMut,
}

impl Layout {
    /// With room for its length, and the header of this version's responses.
    pub(super) fn new(key: ApiKey, version: i16, correlation_id: i32, capacity: usize) -> Layout {
        let mut out = BytesMut::with_capacity(capacity);
        out.put_i32(0);
        response::put_header(&mut out, correlation_id, key, version);
        Layout { key, version, flexible: key.response_header_version(version) >= 1, out }
    }

    pub(super) fn text(&mut self, text: &str) -> Result<(), EncodeError> {
        if self.flexible {
            self.count(text.len());
        } else {
            let len = i16::try_from(text.len());
            self.out
                .put_i16(len.map_err(|_| self.error(format!("a string of {} B is too long", text.len())))?);
        }
        self.out.put_slice(text.as_bytes());
        Ok(())
    }

    pub(super) fn text_or_null(&mut self, text: Option<&str>) -> Result<(), EncodeError> {
        match text {
            Some(text) => self.text(text)?,
            None if self.flexible => self.out.put_u8(0),
            None => self.out.put_i16(-1),
        }
        Ok(())
    }

    /// The number of elements, or bytes, that follow. One too large makes the frame too long.
    pub(super) fn count(&mut self, count: usize) {
        if !self.flexible {
            return self.out.put_u32(count as u32);
        }
        self.varint((count as u32).wrapping_add(1)); // 0 stands for null
    }

    fn varint(&mut self, mut left: u32) {
        while left >= 0x80 {
            self.out.put_u8(left as u8 | 0x80);
            left >>= 7;
        }
        self.out.put_u8(left as u8);
    }

    /// The end of a structure.
    pub(super) fn no_tags(&mut self) {
        if self.flexible {
            self.out.put_u8(0);
        }
    }

    /// The end of a structure with one tagged field.
    pub(super) fn one_tag(
        &mut self,
        tag: u8,
        write: impl FnOnce(&mut Layout) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        assert!(self.flexible, "only flexible versions have tagged fields");
        let mut field = Layout { out: BytesMut::new(), ..*self };
        write(&mut field)?;
        self.varint(1);
        self.varint(tag.into());
        self.varint(field.out.len() as u32);
        self.out.put(field.out);
        Ok(())
    }

    pub(super) fn error(&self, reason: String) -> EncodeError {
        EncodeError::Layout { key: self.key, version: self.version, reason }
    }

    /// The finished frame, of which `more` bytes are somewhere else.
    pub(super) fn finish(mut self, more: usize) -> Result<BytesMut, EncodeError> {
        response::put_length(&mut self.out, more, self.key, self.version)?;
        Ok(self.out)
    }
}
