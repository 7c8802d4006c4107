//! A walk over a request's body before anything is decoded from it.
//!
//! The codec reserves memory for as many elements as a client claims: five bytes can ask for 150 GB. So
//! nothing reaches it before every length and count was found to be true, and the elements to be few enough.
//!
//! The walk is as tolerant as Kafka, and the codec is not. Kafka ignores bytes after the last field, reads
//! any negative length as null, and replaces invalid UTF-8. The walk normalises the last two in a copy.

use super::apis::Api;
use super::shapes::{Field, Kind};

/// Most elements of lists in one request, nested ones counted too: enough to ask for every partition of a
/// large cluster at once. With `ELEMENT_BYTES_MAX` it bounds the memory of a decoded request to 20 MiB.
pub const ELEMENTS_MAX: usize = 131_072;

/// Most memory that one element takes once decoded, without the bytes it shares with the frame.
pub(crate) const ELEMENT_BYTES_MAX: usize = 160;

/// Most tagged fields in one request. No client sends any to a broker today; each takes half a kilobyte.
pub(crate) const TAGS_MAX: usize = 1_024;

/// Most memory that a request takes once decoded, for a frame of this many bytes: little for a small one, and
/// never more than 21 MiB. Texts and bytes are slices of the frame and take nothing.
#[must_use]
pub const fn decoded_bytes_max(frame: usize) -> usize {
    // The request itself, or the message that says what is wrong with it.
    const ALWAYS: usize = 16 * 1024;
    const TAG_BYTES: usize = 512; // a tree of one node
    let elements = if frame < ELEMENTS_MAX { frame } else { ELEMENTS_MAX };
    let tags = if frame / 3 < TAGS_MAX { frame / 3 } else { TAGS_MAX };
    ALWAYS + frame + elements * ELEMENT_BYTES_MAX + tags * TAG_BYTES
}

/// What is wrong with a request's body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// A length or count says more than there is.
    #[error("`{field}` declares {claimed} bytes or elements, but only {left} B remain")]
    Short {
        /// Where, as Kafka's schema names it.
        field: &'static str,
        /// What it claims.
        claimed: usize,
        /// Bytes left in the frame.
        left: usize,
    },
    /// A compact length that does not fit 32 bits.
    #[error("`{field}` has an invalid length")]
    Length {
        /// Where.
        field: &'static str,
    },
    /// A tagged field is longer than its value.
    #[error("a tagged field has {left} B of trailing data")]
    Rest {
        /// How many.
        left: usize,
    },
    /// More elements or tagged fields than there may be at once.
    #[error("`{field}` exceeds the limit of {limit} elements per message: split the request")]
    TooMany {
        /// Where the limit was passed.
        field: &'static str,
        /// For a request `ELEMENTS_MAX`, or `TAGS_MAX`.
        limit: usize,
    },
}

/// Proves that a body starts with the fields of this version. What is decoded from it then takes at most
/// `decoded_bytes_max`. Returns a normalised copy if the codec would reject what Kafka accepts.
pub(super) fn check(api: &Api, version: i16, body: &[u8]) -> Result<Option<Vec<u8>>, BodyError> {
    let mut walk = Walk::new(body, version, api.is_flexible(version), ELEMENTS_MAX);
    walk.fields(api.body)?;
    Ok(walk.normalised)
}

/// What the lists of a request contain.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    /// The structs in its outermost lists, such as topics.
    pub outer: usize,
    /// The structs inside those, such as partitions.
    pub inner: usize,
    /// Texts and numbers.
    pub plain: usize,
}

/// Counts as far as the body is valid.
pub(super) fn count(api: &Api, version: i16, body: &[u8]) -> Counts {
    let mut walk = Walk::new(body, version, api.is_flexible(version), ELEMENTS_MAX);
    _ = walk.fields(api.body);
    walk.counts
}

/// Walks over a response with these fields. Returns its `throttle_time_ms`, or 0 if it has none.
pub(super) fn walk(
    fields: &[Field],
    version: i16,
    flexible: bool,
    elements_max: usize,
    body: &[u8],
) -> Result<i32, BodyError> {
    const THROTTLE: &str = "throttle_time_ms";
    let (mut walk, mut throttle_ms) = (Walk::new(body, version, flexible, elements_max), 0);
    for field in fields.iter().filter(|field| field.tag.is_none() && field.is_in(version)) {
        match field.name {
            THROTTLE => throttle_ms = i32::from_be_bytes(walk.take(THROTTLE)?),
            _ => walk.value(field)?,
        }
    }
    if flexible {
        walk.tagged(fields)?;
    }
    Ok(throttle_ms)
}

/// The length of a request header's tagged fields.
pub(super) fn tagged_len(bytes: &[u8]) -> Result<usize, BodyError> {
    let mut walk = Walk::new(bytes, 0, true, 0);
    walk.tagged(&[])?;
    Ok(bytes.len() - walk.left.len())
}

struct Walk<'a> {
    body: &'a [u8],
    /// A copy of `body`, made when the first field needs to be normalised.
    normalised: Option<Vec<u8>>,
    left: &'a [u8],
    version: i16,
    flexible: bool,
    elements_max: usize,
    elements: usize,
    tags: usize,
    counts: Counts,
    is_in_list: bool,
}

impl<'a> Walk<'a> {
    fn new(body: &'a [u8], version: i16, flexible: bool, elements_max: usize) -> Walk<'a> {
        let (normalised, elements, tags, counts, is_in_list) = Default::default();
        Walk {
            body,
            normalised,
            left: body,
            version,
            flexible,
            elements_max,
            elements,
            tags,
            counts,
            is_in_list,
        }
    }

    fn fields(&mut self, fields: &[Field]) -> Result<(), BodyError> {
        let version = self.version;
        for field in fields.iter().filter(|field| field.tag.is_none() && field.is_in(version)) {
            self.value(field)?;
        }
        if self.flexible { self.tagged(fields) } else { Ok(()) }
    }

    fn value(&mut self, field: &Field) -> Result<(), BodyError> {
        let name = field.name;
        match field.kind {
            Kind::Fixed(bytes) => self.skip(name, bytes),
            Kind::Text => self.text(name),
            Kind::Blob => {
                let len = self.length(name)?;
                self.skip(name, len)
            }
            Kind::Struct(fields) => self.fields(fields),
            Kind::List(fields) => {
                let (count, is_inner) = (self.count(name)?, std::mem::replace(&mut self.is_in_list, true));
                (0..count).try_for_each(|_| self.fields(fields))?;
                *(if is_inner { &mut self.counts.inner } else { &mut self.counts.outer }) += count;
                self.is_in_list = is_inner;
                Ok(())
            }
            Kind::Texts => {
                let count = self.count(name)?;
                (0..count).try_for_each(|_| self.text(name)).map(|()| self.counts.plain += count)
            }
            Kind::Numbers(bytes) => {
                let count = self.length(name)?;
                self.skip(name, count.saturating_mul(bytes)).map(|()| self.counts.plain += count)
            }
        }
    }

    fn text(&mut self, name: &'static str) -> Result<(), BodyError> {
        let len = match self.flexible {
            true => self.length(name)?,
            false => self.nullable_length::<2>(name)?,
        };
        let before = self.left;
        self.skip(name, len)?;
        for chunk in before[..len].utf8_chunks() {
            self.overwrite(chunk.invalid(), b'?');
        }
        Ok(())
    }

    /// A signed big-endian length of `N` bytes; 0 for null.
    fn nullable_length<const N: usize>(&mut self, name: &'static str) -> Result<usize, BodyError> {
        let before = self.left;
        let bytes: [u8; N] = self.take(name)?;
        if bytes[0] < 0x80 {
            return Ok(bytes.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)));
        }
        if bytes != [0xff; N] {
            self.overwrite(&before[..N], 0xff);
        }
        Ok(0)
    }

    /// Fills `part`, a slice of the body, with `byte` in the normalised copy.
    fn overwrite(&mut self, part: &[u8], byte: u8) {
        if !part.is_empty() {
            let at = part.as_ptr().addr() - self.body.as_ptr().addr();
            self.normalised.get_or_insert_with(|| self.body.to_vec())[at..at + part.len()].fill(byte);
        }
    }

    /// The count of a list whose elements take memory of their own.
    fn count(&mut self, name: &'static str) -> Result<usize, BodyError> {
        let count = self.length(name)?;
        if count > self.left.len() {
            return Err(BodyError::Short { field: name, claimed: count, left: self.left.len() });
        }
        self.elements += count;
        if self.elements > self.elements_max {
            return Err(BodyError::TooMany { field: name, limit: self.elements_max });
        }
        Ok(count)
    }

    /// A length or count; 0 for null.
    fn length(&mut self, name: &'static str) -> Result<usize, BodyError> {
        if self.flexible {
            Ok(self.varint(name)?.saturating_sub(1) as usize)
        } else {
            self.nullable_length::<4>(name)
        }
    }

    /// The tagged fields behind a struct: those in `known` hold what they should, the others anything.
    fn tagged(&mut self, known: &[Field]) -> Result<(), BodyError> {
        const NAME: &str = "tagged fields";
        let count = self.varint(NAME)? as usize;
        self.tags = self.tags.saturating_add(count);
        if self.tags > TAGS_MAX {
            return Err(BodyError::TooMany { field: NAME, limit: TAGS_MAX });
        }
        for _ in 0..count {
            let tag = self.varint(NAME)?;
            let len = self.varint(NAME)? as usize;
            let before = self.left;
            self.skip(NAME, len)?;
            if let Some(field) =
                known.iter().find(|field| field.tag == Some(tag) && field.is_in(self.version))
            {
                let behind = std::mem::replace(&mut self.left, &before[..len]);
                self.value(field)?;
                self.end()?;
                self.left = behind;
            }
        }
        Ok(())
    }

    fn varint(&mut self, name: &'static str) -> Result<u32, BodyError> {
        let mut value = 0_u64;
        for shift in (0..35).step_by(7) {
            let [byte] = self.take(name)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map_err(|_| BodyError::Length { field: name });
            }
        }
        Err(BodyError::Length { field: name })
    }

    fn take<const N: usize>(&mut self, name: &'static str) -> Result<[u8; N], BodyError> {
        let short = BodyError::Short { field: name, claimed: N, left: self.left.len() };
        let (bytes, left) = self.left.split_first_chunk().ok_or(short)?;
        self.left = left;
        Ok(*bytes)
    }

    fn skip(&mut self, name: &'static str, len: usize) -> Result<(), BodyError> {
        let short = BodyError::Short { field: name, claimed: len, left: self.left.len() };
        self.left = self.left.get(len..).ok_or(short)?;
        Ok(())
    }

    fn end(&self) -> Result<(), BodyError> {
        if self.left.is_empty() { Ok(()) } else { Err(BodyError::Rest { left: self.left.len() }) }
    }
}
