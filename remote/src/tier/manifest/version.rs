//! One version of the root, in any format. Format 2 has the header of [format 1](super::edit), with
//! `first_epoch` in place of `count`. A version has format 3 if one of its runs has a spread, as every
//! compressed run has: its objects then have bytes of format version 4, which earlier releases must not read.
//! So has one that records dropped tombstones, cursors or the setting `compress`.

use thalweg::internal::wire::{Fields, Malformed, check_crc};

use super::catalog::Catalog;
use super::codec::{Decoder, Encoder};
use super::edit::{EDIT_HEADER_BYTES, Edit};
use super::op::Op;
use super::snapshot;

/// The last byte is the format.
const MAGIC: [u8; 8] = *b"TLWHIS\x00\x02";
const SPREADS_FORMAT: u8 = 3;

/// The fields are those of [`Edit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub number: u64,
    pub snapshot: u64,
    pub previous: u32,
    pub epoch: u32,
    pub owner: u128,
    pub attempt: u128,
    /// The epoch in which the manifest entered format 2. None in format 1.
    pub first_epoch: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    Changes(Vec<Op>),
    /// The root, without what the header says.
    Snapshot(Box<Catalog>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub header: Header,
    pub body: Body,
}

impl Header {
    /// Checks a version's bytes, and returns its header and its checksum.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Header, u32), Malformed> {
        let mut fields = Fields::new(bytes);
        let magic = fields.take(8, "remote manifest magic")?;
        if magic[..7] != MAGIC[..7] {
            return Err(Malformed::Impossible { field: "remote manifest magic", value: magic[0].into() });
        } else if !(1..=SPREADS_FORMAT).contains(&magic[7]) {
            return Err(Malformed::Version {
                what: "remote manifest",
                found: magic[7].into(),
                known: SPREADS_FORMAT.into(),
            });
        }
        let crc = fields.u32("remote manifest crc32c")?;
        check_crc("remote manifest version", crc, crc32c::crc32c(&bytes[12..]))?;
        let wide =
            |it: &mut Fields<'_>, field| Ok(u128::from(it.u64(field)?) | u128::from(it.u64(field)?) << 64);
        let header = Header {
            previous: fields.u32("remote manifest previous")?,
            number: fields.u64("remote manifest number")?,
            snapshot: fields.u64("remote manifest snapshot")?,
            epoch: fields.u32("remote manifest epoch")?,
            first_epoch: (magic[7] >= MAGIC[7]).then_some(fields.u32("remote manifest first_epoch")?),
            owner: wide(&mut fields, "remote manifest owner")?,
            attempt: wide(&mut fields, "remote manifest attempt")?,
        };
        Ok((header, crc))
    }
}

impl Version {
    /// A version of format 1.
    pub(super) fn of(edit: Edit) -> Result<Version, super::catalog::Conflict> {
        let Edit { number, snapshot, previous, epoch, owner, attempt, changes } = edit;
        let body = match snapshot == number {
            true => Body::Snapshot(Box::new(Catalog::restate(changes)?)),
            false => Body::Changes(changes.into_iter().map(Op::Change).collect()),
        };
        Ok(Version {
            header: Header { number, snapshot, previous, epoch, owner, attempt, first_epoch: None },
            body,
        })
    }

    /// Its bytes and their checksum.
    pub(crate) fn encode(&self) -> (Vec<u8>, u32) {
        let Header { number, snapshot, previous, epoch, owner, attempt, first_epoch } = self.header;
        let first_epoch = first_epoch.expect("versions of format 1 are only read");
        let mut encoder = Encoder::default();
        encoder.out = [
            &MAGIC[..],
            &[0; 4],
            &previous.to_le_bytes(),
            &number.to_le_bytes(),
            &snapshot.to_le_bytes(),
            &epoch.to_le_bytes(),
            &first_epoch.to_le_bytes(),
            &owner.to_le_bytes(),
            &attempt.to_le_bytes(),
        ]
        .concat();
        match &self.body {
            Body::Snapshot(catalog) => snapshot::encode(&mut encoder, catalog),
            Body::Changes(ops) => encoder.list(ops.iter(), Encoder::op),
        }
        let mut out = encoder.out;
        if encoder.needs_format_3 {
            out[7] = SPREADS_FORMAT;
        }
        let crc = crc32c::crc32c(&out[12..]);
        out[8..12].copy_from_slice(&crc.to_le_bytes());
        (out, crc)
    }

    /// Returns it with its checksum, or what is wrong.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Version, u32), Box<dyn std::error::Error>> {
        let (header, crc) = Header::decode(bytes)?;
        if header.first_epoch.is_none() {
            return Ok((Version::of(Edit::decode(bytes)?.0)?, crc));
        }
        let body = Decoder::all(&bytes[EDIT_HEADER_BYTES..], |it| {
            let body = match header.snapshot == header.number {
                true => Body::Snapshot(Box::new(snapshot::decode(it)?)),
                false => Body::Changes(it.list(Decoder::op)?),
            };
            // The checksum does not cover the format.
            match it.needs_format_3 == (bytes[7] == SPREADS_FORMAT) {
                true => Ok(body),
                false => {
                    Err(Malformed::Impossible { field: "remote manifest format", value: bytes[7].into() })
                }
            }
        })?;
        Ok((Version { header, body }, crc))
    }
}

#[cfg(test)]
mod tests;
