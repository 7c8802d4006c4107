//! The shapes and the codec must be of one mind: what passes the walk is what the codec decodes.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestKind, ResponseKind};

use super::answers;
use super::apis::{APIS, Api};
use super::bounds::{self, ELEMENT_BYTES_MAX};
use super::shapes::{Field, Kind};

/// A tag that no schema uses.
const UNKNOWN_TAG: u32 = 77;

/// Writes bodies as the shapes describe them.
struct Draw {
    random: fastrand::Rng,
    version: i16,
    flexible: bool,
    /// A list that gets this many elements, the smallest there are. Lists before it get one, since it may
    /// stand within them, and those behind it none.
    long: Option<(&'static str, usize)>,
    out: BytesMut,
}

impl Draw {
    fn body(api: &Api, version: i16, seed: u64, long: Option<(&'static str, usize)>) -> Bytes {
        Draw::values(api.body, version, api.is_flexible(version), seed, long)
    }

    fn values(
        fields: &[Field],
        version: i16,
        flexible: bool,
        seed: u64,
        long: Option<(&'static str, usize)>,
    ) -> Bytes {
        let random = fastrand::Rng::with_seed(seed);
        let mut draw = Draw { random, version, flexible, long, out: BytesMut::new() };
        draw.fields(fields);
        draw.out.freeze()
    }

    fn fields(&mut self, fields: &[Field]) {
        let version = self.version;
        for field in fields.iter().filter(|field| field.is_in(version) && field.tag.is_none()) {
            self.value(field);
        }
        if self.flexible {
            self.tagged(fields);
        }
    }

    fn tagged(&mut self, fields: &[Field]) {
        if self.long.is_some() || self.random.bool() {
            return self.varint(0);
        }
        let version = self.version;
        let known: Vec<_> =
            fields.iter().filter(|field| field.tag.is_some() && field.is_in(version)).collect();
        self.varint(known.len() as u32 + 1);
        for field in known {
            let before = std::mem::take(&mut self.out);
            self.value(field);
            let value = std::mem::replace(&mut self.out, before);
            self.tag(field.tag.unwrap(), &value);
        }
        self.tag(UNKNOWN_TAG, b"new");
    }

    fn tag(&mut self, tag: u32, value: &[u8]) {
        self.varint(tag);
        self.varint(value.len() as u32);
        self.out.put_slice(value);
    }

    fn value(&mut self, field: &Field) {
        match field.kind {
            Kind::Fixed(1) => self.out.put_u8(self.random.u8(..2)), // true has one form only
            Kind::Fixed(bytes) => self.bytes(bytes),
            Kind::Text => self.text(),
            Kind::Blob => {
                let len = self.size(40);
                self.count(len);
                self.bytes(len);
            }
            Kind::Struct(fields) => self.fields(fields),
            Kind::List(fields) => (0..self.elements(field.name)).for_each(|_| self.fields(fields)),
            Kind::Texts => (0..self.elements(field.name)).for_each(|_| self.text()),
            Kind::Numbers(bytes) => {
                let count = self.elements(field.name);
                self.bytes(count * bytes);
            }
        }
    }

    fn elements(&mut self, name: &'static str) -> usize {
        let count = match self.long {
            None => self.random.usize(..4),
            Some((_, 0)) => 0,
            Some((long, count)) if long == name => count,
            Some(_) => 1,
        };
        if count > 3 {
            self.long = Some((name, 0));
        }
        self.count(count);
        count
    }

    fn text(&mut self) {
        let len = self.size(200);
        if self.flexible {
            self.count(len)
        } else {
            self.out.put_i16(len as i16)
        }
        (0..len).for_each(|_| self.out.put_u8(self.random.alphanumeric() as u8));
    }

    fn size(&mut self, max: usize) -> usize {
        if self.long.is_some() { 0 } else { self.random.usize(..max) }
    }

    fn bytes(&mut self, len: usize) {
        (0..len).for_each(|_| self.out.put_u8(self.random.u8(..)));
    }

    fn count(&mut self, count: usize) {
        if self.flexible { self.varint(count as u32 + 1) } else { self.out.put_i32(count as i32) }
    }

    fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.out.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.put_u8(value as u8);
    }
}

fn served() -> impl Iterator<Item = (&'static Api, i16)> {
    APIS.iter().flat_map(|api| api.served.clone().map(move |version| (api, version)))
}

#[test]
fn what_the_shapes_describe_is_what_the_codec_reads_and_writes() {
    for (api, version) in served() {
        for seed in 0..100 {
            let body = Draw::body(api, version, seed, None);
            let what = format!("{} version {version}, seed {seed}", api.name);
            assert_eq!(bounds::check(api, version, &body), Ok(None), "{what}");
            let mut rest = body.clone();
            let request = RequestKind::decode(api.key, &mut rest, version).expect(&what);
            assert!(rest.is_empty(), "{what}: {} B are left", rest.len());
            let mut again = BytesMut::new();
            request.encode(&mut again, version).expect(&what);
            assert_eq!(again, body, "{what}");
        }
    }
}

/// A request frame without its length.
fn framed(api: &Api, version: i16, client_id: &[u8], body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_i16(api.key as i16);
    frame.put_i16(version);
    frame.put_i32(1);
    frame.put_slice(client_id);
    frame.put_bytes(0, usize::from(api.is_flexible(version)));
    frame.put_slice(body);
    frame.freeze()
}

#[test]
fn trailing_bytes_are_ignored_in_every_api_and_version() {
    for (api, version) in served() {
        let body = Draw::body(api, version, 1, None);
        let decode = |trailing: &[u8]| {
            super::decode(framed(api, version, b"\0\0", &[&body, trailing].concat())).unwrap().body
        };
        for trailing in [&b"\0"[..], b"\0\0\0", &[0xff; 100]] {
            assert_eq!(decode(trailing), decode(b""), "{} version {version}", api.name);
        }
    }
}

#[test]
fn invalid_utf8_is_replaced_and_any_negative_length_is_null() {
    let metadata = Api::of(ApiKey::Metadata as i16).unwrap();
    let decode = |client_id: &[u8], body: &[u8]| {
        let request = super::decode(framed(metadata, 1, client_id, body)).unwrap();
        let RequestKind::Metadata(body) = request.body else { panic!("not a Metadata request") };
        let names = body.topics.map(|topics| topics[0].name.as_ref().unwrap().to_string());
        (request.client_id.map(|id| id.to_string()), names)
    };
    let latin1 = decode(b"\0\x04caf\xe9", b"\0\0\0\x01\0\x03a\xe9b");
    assert_eq!(latin1, (Some("caf\u{fffd}".into()), Some("a?b".into())));
    assert_eq!(decode(b"\xff\xfe", b"\x80\0\0\0"), (None, None));
}

#[test]
fn what_our_client_walks_over_is_what_the_codec_reads() {
    let keys = (0..200).filter_map(|key| ApiKey::try_from(key).ok());
    let known: Vec<_> = keys.filter_map(|key| Some((key, answers::fields(key)?))).collect();
    assert_eq!(known.len(), 39);
    for (key, fields) in known {
        for version in Api::of(key as i16).expect("the broker serves it").served.clone() {
            let flexible = key.request_header_version(version) == 2;
            for seed in 0..100 {
                let mut body = Draw::values(fields, version, flexible, seed, None);
                let what = format!("{key:?} version {version}, seed {seed}");
                assert_eq!(answers::check(key as i16, version, &body).map(drop), Ok(()), "{what}");
                ResponseKind::decode(key, &mut body, version).expect(&what);
                assert!(body.is_empty(), "{what}: {} B are left", body.len());
            }
        }
    }
}

/// Pitfall: each API became flexible at a different version.
#[test]
fn headers_are_flexible_where_the_codec_has_them_so() {
    for (api, version) in served() {
        let header = if api.is_flexible(version) { 2 } else { 1 };
        assert_eq!(api.key.request_header_version(version), header, "{} version {version}", api.name);
    }
}

/// Names of all lists, nested ones too.
fn lists(fields: &'static [Field], found: &mut Vec<&'static str>) {
    for field in fields {
        match field.kind {
            Kind::List(inner) => {
                found.push(field.name);
                lists(inner, found);
            }
            Kind::Texts => found.push(field.name),
            _ => {}
        }
    }
}

#[test]
fn no_element_takes_more_memory_than_stated() {
    const COUNT: usize = 2_000;
    // Between the first and the last version no list comes and goes, and no element is larger.
    let ends = |api: &'static Api| [*api.served.start(), *api.served.end()].map(|version| (api, version));
    for (api, version) in APIS.iter().flat_map(ends) {
        let mut names = Vec::new();
        lists(api.body, &mut names);
        for name in names {
            let body = Draw::body(api, version, 0, Some((name, COUNT)));
            let what = format!("{} version {version}, `{name}`", api.name);
            assert_eq!(bounds::check(api, version, &body), Ok(None), "{what}");
            let taken = allocation_counter::measure(|| {
                let mut rest = body.clone();
                RequestKind::decode(api.key, &mut rest, version).expect(&what);
            });
            let allowed = COUNT * ELEMENT_BYTES_MAX + ELEMENT_BYTES_MAX * 8;
            assert!(taken.bytes_max <= allowed as u64, "{what}: {taken:?}, allowed {allowed} B");
        }
    }
}
