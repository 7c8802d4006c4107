//! Uploads in parts, as each of the three services has them.
//!
//! Sources: Amazon S3 API reference, `CreateMultipartUpload` and what it refers to; Azure Blob Storage REST
//! API, "Put Block" and "Put Block List"; Google Cloud Storage, "Composite objects".

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use hyper::{Request, Response};
use opendal::ErrorKind::{ConditionNotMatch, NotFound, RateLimited, Unsupported};
use opendal::raw::format_content_md5_iter;
use opendal::{Operator, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::escape::escape;
use reqsign_azure_storage as azure;
use reqsign_core::{Context, Signer};
use serde::Deserialize;
use thalweg_io::priority::stretches;

use super::signed::{S3Signer, parse, send, unexpected, unless};
use crate::store::Keys;
use crate::store::multipart::{Multipart, new_id, new_part};

/// All but what RFC 3986 calls unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The version of Azure's API that opendal speaks too.
const AZURE_VERSION: &str = "2022-11-02";
/// Most objects that Google makes one of.
const COMPOSED_MAX: usize = 32;

/// How a service takes parts.
pub(super) enum Dialect {
    S3(S3Uploads),
    Azure(AzureBlocks),
    /// As objects: see [`compose`].
    Google,
}

/// S3's multipart uploads.
pub(super) struct S3Uploads(pub S3Signer);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Upload {
    #[serde(default)]
    key: String,
    upload_id: String,
}

#[derive(Deserialize)]
struct Uploads {
    #[serde(default, rename = "Upload")]
    all: Vec<Upload>,
}

impl S3Uploads {
    pub(super) async fn step(&self, operator: &Operator, name: &str, step: Multipart<'_>) -> Result<String> {
        let url = &S3Signer::url(operator, name).await?;
        let upload = |id: &str| format!("{url}?uploadId={}", utf8_percent_encode(id, RESERVED));
        let ask = |request, body| self.0.send(operator, request, body);
        match step {
            Multipart::Begin => {
                let answer = ask(Request::post(format!("{url}?uploads")), Bytes::new()).await?;
                return Ok(parse::<Upload>(&answer)?.upload_id);
            }
            Multipart::Part { id, number, bytes } => {
                let request = Request::put(format!("{}&partNumber={number}", upload(id)));
                // The service checks it, and a bucket with Object Lock takes no part without.
                let answer =
                    ask(request.header("content-md5", format_content_md5_iter(stretches(&bytes))), bytes)
                        .await?;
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
                let mut ids = self.begun(operator, name, url).await?;
                ids.extend(id.map(str::to_owned).filter(|id| !ids.contains(id)));
                for id in ids {
                    unless(&[NotFound], ask(Request::delete(upload(&id)), Bytes::new()).await)?;
                }
            }
        }
        Ok(String::new())
    }

    /// The ids of all uploads for the object at `url`, if the service tells: some may never have reached us.
    async fn begun(&self, operator: &Operator, name: &str, url: &str) -> Result<Vec<String>> {
        let key = format!("{}{name}", operator.info().root().trim_start_matches('/'));
        let bucket = url.rsplitn(key.split('/').count() + 1, '/').last().unwrap_or_default();
        let request =
            Request::get(format!("{bucket}/?uploads&prefix={}", utf8_percent_encode(&key, RESERVED)));
        uploads_of(&key, self.0.send(operator, request, Bytes::new()).await)
    }
}

/// The ids of uploads for `key` in a list of them. Services that have none say so in many ways.
fn uploads_of(key: &str, answer: Result<Response<Bytes>>) -> Result<Vec<String>> {
    let answer = match unless(&[Unsupported], answer) {
        Err(error) if error.is_temporary() || error.kind() == RateLimited => return Err(error),
        answer => answer.ok().flatten(),
    };
    let all = answer.and_then(|answer| parse::<Uploads>(&answer).ok()).into_iter().flat_map(|list| list.all);
    Ok(all.filter(|upload| upload.key == key).map(|upload| upload.upload_id).collect())
}

/// Azure's blocks, which belong to a name until something is written there.
pub(super) struct AzureBlocks {
    signer: Signer<azure::Credential>,
    container_url: String,
}

impl AzureBlocks {
    /// With these keys, or with those that this host has.
    pub(super) fn new(container_url: String, keys: Option<&Keys>) -> AzureBlocks {
        let (context, signer) = (Context::new(), azure::RequestSigner::new());
        let signer = match keys {
            Some(Keys { id, secret }) => {
                Signer::new(context, azure::StaticCredentialProvider::new_shared_key(id, secret), signer)
            }
            None => Signer::new(context, azure::DefaultCredentialProvider::new(), signer),
        };
        AzureBlocks { signer, container_url }
    }

    pub(super) async fn step(&self, operator: &Operator, name: &str, step: Multipart<'_>) -> Result<String> {
        let url = format!("{}{}{name}", self.container_url, operator.info().root());
        let put = |query: &str| Request::put(format!("{url}?{query}")).header("x-ms-version", AZURE_VERSION);
        let latest = |block: &String| format!("<Latest>{}</Latest>", escape(block));
        let commit = |blocks: String| async move {
            let (request, body) = (
                put("comp=blocklist").header(IF_NONE_MATCH, "*"),
                format!("<BlockList>{blocks}</BlockList>"),
            );
            unless(&[ConditionNotMatch], send(operator, &self.signer, request, body.into()).await)
        };
        match step {
            Multipart::Begin => return Ok(new_id()),
            Multipart::Part { id, number, bytes } => {
                // Base64, as any 40 digits are.
                let block = format!("{id}{number:08x}");
                send(operator, &self.signer, put(&format!("comp=block&blockid={block}")), bytes).await?;
                return Ok(block);
            }
            Multipart::Complete { receipts, .. } => {
                drop(commit(receipts.iter().map(latest).collect()).await?)
            }
            Multipart::Close { .. } => {
                // Blocks go that a list does not name.
                if commit(String::new()).await?.is_some() {
                    operator.delete(name).await?;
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
            assert!(uploads_of("a", Err(never)).unwrap().is_empty());
        }
        assert!(uploads_of("a", Ok(Response::new("<no list".into()))).unwrap().is_empty());
        for later in [error(RateLimited), error(ErrorKind::Unexpected).set_temporary()] {
            uploads_of("a", Err(later)).unwrap_err();
        }
    }
}
