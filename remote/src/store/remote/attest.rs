//! The services' checksums, which make it unnecessary to read an upload back.
//!
//! Google computes the CRC-32C of each object. Azure verifies the MD5 digest of an upload, and keeps the
//! CRC-32C that came with it. Some S3-compatible servers store the checksum without verifying it. Such a
//! server is therefore trusted only after it has rejected an upload with a wrong checksum.
//!
//! Sources: Amazon S3 API, `x-amz-checksum-crc32c` of `PutObject` and `x-amz-checksum-mode` of `HeadObject`;
//! Google Cloud Storage, `crc32c` of an object and `x-goog-hash`; Azure Blob Storage REST API, "Put Blob".

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_LENGTH, HeaderMap};
use opendal::{Error, ErrorKind, Operator, Result};
use tokio::sync::OnceCell;

use super::parts::{AZURE_VERSION, Dialect};
use super::requests::{delete, google_name, s3_url, send, unexpected};

/// The key of an object's CRC-32C in its custom metadata, and the headers that carry it on S3 and Azure.
pub(super) const CHECKSUM_KEY: &str = "thalwegcrc32c";
const S3_CHECKSUM: &str = "x-amz-meta-thalwegcrc32c";
pub(super) const AZURE_CHECKSUM: &str = "x-ms-meta-thalwegcrc32c";
/// The checksum that S3 verifies.
const CHECKSUM: &str = "x-amz-checksum-crc32c";
/// What a service is tried with. One name for all tries: a crash leaves one byte at most.
const TRIAL: &str = "trial/checksum";
/// The codes for a wrong checksum: Amazon's, and MinIO's.
const MISMATCHES: [&str; 2] = ["BadDigest", "XAmzContentChecksumMismatch"];

/// What is known of a service's checksums.
#[derive(Default)]
pub(super) struct Checksums {
    are_checked: OnceCell<bool>,
}

impl Checksums {
    /// See [`ObjectStore::attest`](crate::store::ObjectStore::attest).
    pub(super) async fn of(
        &self,
        operator: &Operator,
        dialect: &Dialect,
        name: &str,
    ) -> Result<Option<(u64, u32)>> {
        match dialect {
            Dialect::S3 { has_checksums: false, .. } => Ok(None),
            Dialect::S3 { .. } => self.of_s3(operator, name).await,
            Dialect::Azure(blocks) => {
                let request = Request::head(blocks.url(operator, name)).header("x-ms-version", AZURE_VERSION);
                let response = send(operator, request, Bytes::new()).await?;
                Ok(length(response.headers()).zip(stated_checksum(response.headers())))
            }
            Dialect::Google { bucket_url, .. } => {
                let request = Request::get(format!("{bucket_url}/o/{}", google_name(operator, name)));
                let response = send(operator, request, Bytes::new()).await?;
                let object: serde_json::Value =
                    serde_json::from_slice(response.body()).map_err(unexpected)?;
                let bytes = object["size"].as_str().and_then(|size| size.parse().ok());
                Ok(bytes.zip(object["crc32c"].as_str().and_then(decode_crc)))
            }
        }
    }

    async fn of_s3(&self, operator: &Operator, name: &str) -> Result<Option<(u64, u32)>> {
        if self.are_checked.get() == Some(&false) {
            return Ok(None);
        }
        let request = Request::head(s3_url(operator, name).await?);
        let found = match send(operator, request.header("x-amz-checksum-mode", "ENABLED"), Bytes::new()).await
        {
            Ok(answer) => stated(answer.headers()),
            Err(error) if is_for_good(&error) => None,
            Err(error) => return Err(error),
        };
        let Some(found) = found else { return Ok(None) };
        let are_checked = self.are_checked.get_or_try_init(|| refuses_a_wrong_one(operator)).await?;
        Ok(are_checked.then_some(found))
    }
}

/// Whether it is no use to ask again: the service can't do it, or we may not.
fn is_for_good(error: &Error) -> bool {
    !error.is_temporary() && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::RateLimited)
}

/// Length and checksum, if both are there. That of an object in parts is one of checksums: `…==-3`.
fn stated(headers: &HeaderMap) -> Option<(u64, u32)> {
    length(headers).zip(decode_crc(headers.get(CHECKSUM)?.to_str().ok()?))
}

fn length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// The CRC-32C that a response states for the whole object. Google's downloads lack the custom metadata.
pub(super) fn stated_checksum(headers: &HeaderMap) -> Option<u32> {
    if let Some(hex) = headers.get(S3_CHECKSUM).or_else(|| headers.get(AZURE_CHECKSUM)) {
        return u32::from_str_radix(hex.to_str().ok()?, 16).ok();
    }
    let hashes = headers.get_all("x-goog-hash").iter().filter_map(|list| list.to_str().ok());
    hashes.flat_map(|list| list.split(',')).find_map(|hash| decode_crc(hash.trim().strip_prefix("crc32c=")?))
}

/// A CRC as S3 and Google write it.
pub(super) fn encode_crc(crc: u32) -> String {
    BASE64_STANDARD.encode(crc.to_be_bytes())
}

fn decode_crc(text: &str) -> Option<u32> {
    Some(u32::from_be_bytes(BASE64_STANDARD.decode(text).ok()?.try_into().ok()?))
}

async fn refuses_a_wrong_one(operator: &Operator) -> Result<bool> {
    let body = Bytes::from_static(b"?");
    let wrong = encode_crc(!crc32c::crc32c(&body));
    let request = Request::put(s3_url(operator, TRIAL).await?).header(CHECKSUM, wrong);
    let refuses = match send(operator, request, body).await {
        Err(error) if MISMATCHES.iter().any(|code| error.message().contains(code)) => true,
        Err(error) if !is_for_good(&error) => return Err(error),
        _ => false,
    };
    if !refuses {
        tracing::info!("the object store does not appear to verify checksums, so each upload is read back");
    }
    // Some keep even what they refuse.
    match delete(operator, TRIAL).await {
        Err(error) if !is_for_good(&error) => Err(error),
        _ => Ok(refuses),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_checksum_of_all_bytes_counts() {
        let of = |crc: &str| {
            let headers = [(CONTENT_LENGTH.as_str(), "9"), (CHECKSUM, crc)];
            stated(
                &headers
                    .iter()
                    .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                    .collect(),
            )
        };
        assert_eq!(of("4waSgw=="), Some((9, crc32c::crc32c(b"123456789"))));
        assert_eq!([of("4waSgw==-3"), of("4waSgwAA"), of("")], [None; 3]);
    }
}
