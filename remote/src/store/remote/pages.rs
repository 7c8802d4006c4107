//! One page of a listing, in the dialect of each service.
//!
//! opendal hides continuation tokens, so a page that fails could not be requested again, and all pages would
//! share one timeout. S3 and Google start a listing after a name. Azure takes only the prefix, and S3 Express
//! only its folder.
//!
//! Sources: Amazon S3 API, `ListObjectsV2`; Azure Blob Storage REST API, "List Blobs"; Google Cloud Storage
//! JSON API, "Objects: list".

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use http::{Request, Response};
use opendal::raw::percent_encode_path;
use opendal::{Error, ErrorKind, Operator, Result};
use reqsign_core::time::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::parts::{AZURE_VERSION, Dialect};
use super::requests::{encode, parse, s3_bucket_url, send, unexpected};
use crate::store::listing::PAGE_OBJECTS_MAX;
use crate::store::{ObjectInfo, Page};

/// Requests the page that `token` continues with, or the first. It may hold names that were not requested.
///
/// # Errors
/// The service's.
pub(super) async fn page(
    operator: &Operator,
    dialect: &Dialect,
    (prefix, after): (&str, &str),
    token: Option<&str>,
) -> Result<Page> {
    let root = operator.info().root().trim_start_matches('/').to_owned();
    let query = |prefix: &str, size: &str, continuation: &str| {
        let token = token.map(|token| format!("&{continuation}={}", encode(token))).unwrap_or_default();
        let prefix = percent_encode_path(&format!("{root}{prefix}"));
        let prefix = if prefix.is_empty() { prefix } else { format!("&prefix={prefix}") };
        format!("{size}={PAGE_OBJECTS_MAX}{prefix}{token}")
    };
    // Some stores refuse a start outside the prefix.
    let start = (after > prefix && after.starts_with(prefix)).then(|| encode(&format!("{root}{after}")));
    let get = |request| send(operator, request, Bytes::new());
    let page = match dialect {
        Dialect::S3 { lists_folders, .. } => {
            let url = s3_bucket_url(operator).await?;
            let url =
                |prefix| format!("{url}?list-type=2&{}", query(prefix, "max-keys", "continuation-token"));
            let whole = url(&prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)]);
            let start = start.filter(|_| token.is_none()).map(|start| format!("&start-after={start}"));
            let narrow = url(prefix) + &start.unwrap_or_default();
            let first = if lists_folders.load(Relaxed) { &whole } else { &narrow };
            of_s3(&match get(Request::get(first)).await {
                // A bucket of S3 Express under another name, or a store like it.
                Err(error) if *first != whole && token.is_none() && is_bad_request(&error) => {
                    get(Request::get(&whole)).await.inspect(|_| lists_folders.store(true, Relaxed))?
                }
                response => response?,
            })?
        }
        Dialect::Azure(blocks) => {
            let query = query(prefix, "maxresults", "marker");
            let url = format!("{}?restype=container&comp=list&{query}", blocks.container_url);
            of_azure(&get(Request::get(url).header("x-ms-version", AZURE_VERSION)).await?)?
        }
        Dialect::Google { bucket_url, .. } => {
            let start = start.map(|start| format!("&startOffset={start}")).unwrap_or_default();
            let url = format!("{bucket_url}/o?{}{start}", query(prefix, "maxResults", "pageToken"));
            of_google(&get(Request::get(url)).await?)?
        }
    };
    let objects = page.objects.into_iter().filter_map(|object| {
        // Consoles and some services show a folder as an object whose name ends with a slash.
        let name = object.name.strip_prefix(&root).filter(|name| !name.is_empty() && !name.ends_with('/'))?;
        Some(ObjectInfo { name: name.to_owned(), ..object })
    });
    Ok(Page::new(objects.collect(), page.next.filter(|token| !token.is_empty())))
}

fn is_bad_request(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unexpected | ErrorKind::Unsupported) && !error.is_temporary()
}

fn object(name: String, bytes: u64, modified: Option<Timestamp>) -> ObjectInfo {
    let ms = |time: Timestamp| time.as_second() * 1000 + i64::from(time.subsec_nanosecond() / 1_000_000);
    ObjectInfo { name, bytes, modified_ms: modified.map_or(0, ms) }
}

/// Parses a document with this root element. Any other, such as a proxy's login page, would read as empty.
fn parse_document<T: DeserializeOwned>(response: &Response<Bytes>, root: &str) -> Result<T> {
    if !response.body().windows(root.len()).any(|bytes| bytes == root.as_bytes()) {
        return Err(unexpected(format!("the response is not a listing: it has no {root}")));
    }
    parse(response)
}

fn of_s3(response: &Response<Bytes>) -> Result<Page> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Listing {
        #[serde(default)]
        contents: Vec<Entry>,
        is_truncated: Option<bool>,
        next_continuation_token: Option<String>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Entry {
        key: String,
        size: u64,
        last_modified: String,
    }
    let listing: Listing = parse_document(response, "ListBucketResult")?;
    let next = listing.next_continuation_token.filter(|token| !token.is_empty());
    if listing.is_truncated == Some(true) && next.is_none() {
        return Err(unexpected("the listing is truncated and has no continuation token"));
    }
    let objects = listing.contents.into_iter();
    let objects = objects.map(|entry| object(entry.key, entry.size, entry.last_modified.parse().ok()));
    Ok(Page::new(objects.collect(), next.filter(|_| listing.is_truncated != Some(false))))
}

fn of_azure(response: &Response<Bytes>) -> Result<Page> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Listing {
        #[serde(default)]
        blobs: Blobs,
        next_marker: Option<String>,
    }
    #[derive(Default, Deserialize)]
    struct Blobs {
        #[serde(default, rename = "Blob")]
        all: Vec<Blob>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Blob {
        name: String,
        properties: Properties,
    }
    #[derive(Deserialize)]
    struct Properties {
        #[serde(rename = "Content-Length")]
        bytes: u64,
        #[serde(rename = "Last-Modified")]
        modified: String,
    }
    let listing: Listing = parse_document(response, "EnumerationResults")?;
    let objects = listing.blobs.all.into_iter().map(|Blob { name, properties }| {
        object(name, properties.bytes, Timestamp::parse_rfc2822(&properties.modified).ok())
    });
    Ok(Page::new(objects.collect(), listing.next_marker))
}

fn of_google(response: &Response<Bytes>) -> Result<Page> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Listing {
        #[serde(default)]
        items: Vec<Item>,
        next_page_token: Option<String>,
    }
    #[derive(Deserialize)]
    struct Item {
        name: String,
        size: String,
        updated: String,
    }
    let listing: Listing = serde_json::from_slice(response.body()).map_err(unexpected)?;
    let objects = listing
        .items
        .into_iter()
        .map(|item| Ok(object(item.name, item.size.parse().map_err(unexpected)?, item.updated.parse().ok())));
    Ok(Page::new(objects.collect::<Result<_>>()?, listing.next_page_token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_that_is_no_whole_listing_is_an_error() {
        let response = |body: &'static str| Response::new(Bytes::from(body));
        for parse in [of_s3, of_azure, of_google] {
            parse(&response("<html><body>Please log in</body></html>")).unwrap_err();
            parse(&response("")).unwrap_err();
        }
        of_s3(&response("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>")).unwrap_err();
    }

    #[test]
    fn an_empty_page_may_have_a_successor() {
        let azure = "<EnumerationResults><Blobs/><NextMarker>t</NextMarker></EnumerationResults>";
        let want = Page::new(Vec::new(), Some("t".to_owned()));
        assert_eq!(of_azure(&Response::new(azure.into())).unwrap(), want);
        assert_eq!(of_google(&Response::new(r#"{"nextPageToken":"t"}"#.into())).unwrap(), want);
    }
}
