//! A conditional create in one request, with a checksum that the service verifies before it keeps the object.
//!
//! opendal sends Google and Azure no checksum, and takes two round trips or more on Google.
//!
//! Sources: Google Cloud Storage JSON API, "Objects: insert"; Azure Blob Storage REST API, "Put Blob".
//!
//! An object is sent to S3 and Google with its CRC-32C, and to Azure with its MD5 and with the CRC-32C as
//! metadata. A part of a multipart upload has its MD5, or its SHA-256 on S3 Express and its CRC-32C on
//! Google. Thalweg then compares a segment's length and CRC-32C with the object's metadata, and does not
//! download it again. A read of a whole object is compared with the stored CRC-32C.

use std::collections::HashMap;

use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, IF_NONE_MATCH};
use opendal::options::WriteOptions;
use opendal::{Operator, Result};

use super::attest::{AZURE_CHECKSUM, CHECKSUM_KEY, encode_crc};
use super::parts::{AZURE_VERSION, Dialect, with_md5};
use super::requests::{google_name, send};
use crate::stretches::checksum;

/// # Errors
/// The service's; `ConditionNotMatch` if the object exists.
pub(super) async fn create(operator: &Operator, dialect: &Dialect, name: &str, bytes: Bytes) -> Result<()> {
    let crc = checksum(&bytes);
    match dialect {
        Dialect::S3 { .. } => {
            let user_metadata = Some(HashMap::from([(CHECKSUM_KEY.to_owned(), format!("{crc:08x}"))]));
            let options = WriteOptions { if_not_exists: true, user_metadata, ..WriteOptions::default() };
            operator.write_options(name, bytes, options).await.map(drop)
        }
        Dialect::Azure(blocks) => {
            let request = Request::put(blocks.url(operator, name))
                .header("x-ms-version", AZURE_VERSION)
                .header("x-ms-blob-type", "BlockBlob")
                .header(AZURE_CHECKSUM, format!("{crc:08x}"))
                .header(IF_NONE_MATCH, "*");
            send(operator, with_md5(request, &bytes), bytes).await.map(drop)
        }
        Dialect::Google { upload_url, .. } => {
            let (name, crc) = (google_name(operator, name), encode_crc(crc));
            // It is random, so that the object does not contain it.
            let boundary = uuid::Uuid::new_v4().simple().to_string();
            let request =
                Request::post(format!("{upload_url}/o?uploadType=multipart&ifGenerationMatch=0&name={name}"))
                    .header(CONTENT_TYPE, format!("multipart/related; boundary={boundary}"));
            let part = |kind: &str| format!("--{boundary}\r\nContent-Type: {kind}\r\n\r\n");
            let (resource, media) =
                (part("application/json; charset=UTF-8"), part("application/octet-stream"));
            let head = format!("{resource}{{\"crc32c\":\"{crc}\"}}\r\n{media}");
            let mut body = vec![head.into(), bytes, format!("\r\n--{boundary}--\r\n").into()];
            body.retain(|piece| !piece.is_empty());
            send(operator, request, body).await.map(drop)
        }
    }
}
