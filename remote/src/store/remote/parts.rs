//! Multipart uploads in the dialect of each service.
//!
//! Sources: Amazon S3 API reference, `CreateMultipartUpload` and what it refers to; Azure Blob Storage REST
//! API, "Put Block" and "Put Block List"; Google Cloud Storage, "Composite objects".

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::request::Builder;
use http::{Request, Response};
use opendal::ErrorKind::{ConditionNotMatch, NotFound, RateLimited, Unsupported};
use opendal::raw::{format_content_md5_iter, percent_encode_path};
use opendal::{Operator, Result};
use quick_xml::escape::escape;
use reqsign_core::hash::hex_sha256;
use serde::Deserialize;
use thalweg_io::priority::stretches;

use super::requests::{delete, encode, parse, s3_bucket_url, s3_url, send, unexpected, unless};
use crate::store::multipart::{Multipart, new_id, new_part};

/// The version of Azure's API that opendal speaks too.
pub(super) const AZURE_VERSION: &str = "2022-11-02";
/// Most objects that Google makes one of.
const COMPOSED_MAX: usize = 32;

/// Which service it is, with what is needed for requests that opendal has no call for.
pub(super) enum Dialect {
    S3 {
        has_checksums: bool,
        /// Whether it lists only whole folders, as S3 Express does.
        lists_folders: AtomicBool,
    },
    Azure(AzureBlocks),
    /// Takes parts as objects: see [`compose`].
    Google {
        bucket_url: String,
        upload_url: String,
    },
}

/// Adds the MD5 digest of the body, which S3 and Azure verify.
pub(super) fn with_md5(request: Builder, body: &[u8]) -> Builder {
    request.header("content-md5", format_content_md5_iter(stretches(body)))
}

/// S3's multipart uploads.
pub(super) struct S3Uploads;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Upload {
    #[serde(default)]
    key: String,
    upload_id: String,
}

/// One page of the uploads that are not complete.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Uploads {
    #[serde(rename = "Upload")]
    all: Vec<Upload>,
    is_truncated: bool,
    next_key_marker: String,
    next_upload_id_marker: String,
}

impl S3Uploads {
    pub(super) async fn step(
        operator: &Operator,
        is_express: bool,
        name: &str,
        step: Multipart<'_>,
    ) -> Result<String> {
        let url = &s3_url(operator, name).await?;
        let upload = |id: &str| format!("{url}?uploadId={}", encode(id));
        let ask = |request, body: Bytes| send(operator, request, body);
        match step {
            Multipart::Begin => {
                let answer = ask(Request::post(format!("{url}?uploads")), Bytes::new()).await?;
                return Ok(parse::<Upload>(&answer)?.upload_id);
            }
            Multipart::Part { id, number, bytes } => {
                let request = Request::put(format!("{}&partNumber={number}", upload(id)));
                // The service verifies either digest. Object Lock requires MD5, and S3 Express refuses it.
                let request = if is_express {
                    request.header("x-amz-content-sha256", hex_sha256(&bytes))
                } else {
                    with_md5(request, &bytes)
                };
                let answer = ask(request, bytes).await?;
                let tag = answer.headers().get(ETAG).and_then(|tag| tag.to_str().ok());
                return tag.map(str::to_owned).ok_or_else(|| unexpected("a part has no ETag"));
            }
            Multipart::Complete { id, receipts } => {
                let part = |(number, tag): (u32, &String)| {
                    format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", escape(tag))
                };
                let parts: String = (1..).zip(receipts).map(part).collect();
                let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
                let request = Request::post(upload(id)).header(CONTENT_TYPE, "application/xml");
                unless(&[ConditionNotMatch], ask(request.header(IF_NONE_MATCH, "*"), body.into()).await)?;
            }
            Multipart::Close { id } => {
                let mut ids = S3Uploads::begun(operator, name).await?;
                ids.extend(id.map(str::to_owned).filter(|id| !ids.contains(id)));
                for id in ids {
                    unless(&[NotFound], ask(Request::delete(upload(&id)), Bytes::new()).await)?;
                }
            }
        }
        Ok(String::new())
    }

    /// The ids of all uploads for an object, if the service tells: some may never have reached us.
    async fn begun(operator: &Operator, name: &str) -> Result<Vec<String>> {
        let key = format!("{}{name}", operator.info().root().trim_start_matches('/'));
        // MinIO only takes the whole key as a prefix, and S3 Express only one that ends with a slash.
        let folder = &key[..key.rfind('/').map_or(0, |slash| slash + 1)];
        let uploads = match S3Uploads::below(operator, &key).await? {
            Some(uploads) => uploads,
            None => S3Uploads::below(operator, folder).await?.unwrap_or_default(),
        };
        Ok(uploads.into_iter().filter(|upload| upload.key == key).map(|upload| upload.upload_id).collect())
    }

    /// The uploads of all pages; none if the service refuses to list this prefix.
    async fn below(operator: &Operator, prefix: &str) -> Result<Option<Vec<Upload>>> {
        let url = format!("{}/?uploads&prefix={}", s3_bucket_url(operator).await?, encode(prefix));
        let (mut all, mut markers) = (Vec::new(), String::new());
        loop {
            let answer = send(operator, Request::get(format!("{url}{markers}")), Bytes::new()).await;
            let Some(page) = uploads_in(answer)? else { return Ok(None) };
            all.extend(page.all);
            let next =
                [("key-marker", page.next_key_marker), ("upload-id-marker", page.next_upload_id_marker)];
            let next = next.iter().filter(|(_, marker)| !marker.is_empty());
            let next: String = next.map(|(name, marker)| format!("&{name}={}", encode(marker))).collect();
            if !page.is_truncated || next.is_empty() || next == markers {
                return Ok(Some(all));
            }
            markers = next;
        }
    }
}

/// A page of uploads. Services that have no such listing say so in many ways.
fn uploads_in(answer: Result<Response<Bytes>>) -> Result<Option<Uploads>> {
    match unless(&[Unsupported], answer) {
        Err(error) if error.is_temporary() || error.kind() == RateLimited => Err(error),
        answer => Ok(answer.ok().flatten().and_then(|answer| parse(&answer).ok())),
    }
}

/// Azure's blocks, which belong to a name until something is written there.
pub(super) struct AzureBlocks {
    pub(super) container_url: String,
}

impl AzureBlocks {
    pub(super) fn url(&self, operator: &Operator, name: &str) -> String {
        format!("{}{}", self.container_url, percent_encode_path(&format!("{}{name}", operator.info().root())))
    }

    pub(super) async fn step(&self, operator: &Operator, name: &str, step: Multipart<'_>) -> Result<String> {
        let url = self.url(operator, name);
        let put = |query: &str| Request::put(format!("{url}?{query}")).header("x-ms-version", AZURE_VERSION);
        let latest = |block: &String| format!("<Latest>{}</Latest>", escape(block));
        let commit = |blocks: String| async move {
            let (request, body) = (
                put("comp=blocklist").header(IF_NONE_MATCH, "*"),
                format!("<BlockList>{blocks}</BlockList>"),
            );
            unless(&[ConditionNotMatch], send(operator, request, body).await)
        };
        match step {
            Multipart::Begin => return Ok(new_id()),
            Multipart::Part { id, number, bytes } => {
                // Base64, as any 40 digits are.
                let block = format!("{id}{number:08x}");
                send(operator, with_md5(put(&format!("comp=block&blockid={block}")), &bytes), bytes).await?;
                return Ok(block);
            }
            Multipart::Complete { receipts, .. } => {
                drop(commit(receipts.iter().map(latest).collect()).await?)
            }
            Multipart::Close { .. } => {
                // Blocks go that a list does not name.
                if commit(String::new()).await?.is_some() {
                    delete(operator, name).await?;
                }
            }
        }
        Ok(String::new())
    }
}

/// Has Google make one object of many. Those in between are parts too, and go with the others: opendal's own
/// would stay for good after a crash.
pub(super) async fn compose(operator: &Operator, name: &str, mut parts: Vec<String>) -> Result<()> {
    while parts.len() > COMPOSED_MAX {
        for some in std::mem::take(&mut parts).chunks(COMPOSED_MAX) {
            let larger = new_part(name);
            operator.compose(some.to_vec(), &larger).await?;
            parts.push(larger);
        }
    }
    unless(&[ConditionNotMatch], operator.compose_with(parts, name).if_not_exists(true).await).map(drop)
}

#[cfg(test)]
mod tests {
    use opendal::{Error, ErrorKind};

    use super::*;

    #[test]
    fn a_service_that_lists_no_uploads_has_none_unless_it_may_do_so_later() {
        let error = |kind| Error::new(kind, "");
        for never in [error(NotFound), error(ErrorKind::Unexpected), error(Unsupported).set_temporary()] {
            assert!(uploads_in(Err(never)).unwrap().is_none());
        }
        assert!(uploads_in(Ok(Response::new("<no list".into()))).unwrap().is_none());
        for later in [error(RateLimited), error(ErrorKind::Unexpected).set_temporary()] {
            uploads_in(Err(later)).unwrap_err();
        }
    }
}
