//! How S3 stores an upload: its encryption, its storage class and its checksum.
//!
//! Source: Amazon S3 API reference, `PutObject` and `CreateMultipartUpload`.

use http::header::{HeaderName, HeaderValue};
use http::request::Parts as Head;
use http::{HeaderMap, Method};

use super::super::address::Parts;

const ENCRYPTIONS: [&str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];
/// Their objects have to be restored before they can be read.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];
const ENCRYPTION: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");
const KEY_ID: HeaderName = HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id");
const STORAGE_CLASS: HeaderName = HeaderName::from_static("x-amz-storage-class");

/// The headers of the requests that create an object.
#[derive(Debug, Default)]
pub(in super::super) struct UploadHeaders {
    encryption: HeaderMap,
    /// For segments only. Other objects are small and short-lived, and cheaper classes bill a minimum
    /// size and duration.
    storage_class: Option<HeaderValue>,
}

impl UploadHeaders {
    pub(super) fn of(parts: &Parts) -> Result<UploadHeaders, String> {
        let value = |name: &str, text: &str| {
            HeaderValue::from_str(text).map_err(|_| format!("{name} must be printable ASCII"))
        };
        let (key_id, mut encryption) = (parts.get("sse_kms_key_id"), HeaderMap::new());
        if let Some(kind) = parts.get("sse").or(key_id.and(Some("aws:kms"))) {
            let kind = ENCRYPTIONS.into_iter().find(|known| known.eq_ignore_ascii_case(kind));
            let kind = kind.ok_or_else(|| format!("sse must be one of {}", ENCRYPTIONS.join(", ")))?;
            if key_id.is_some() && kind == "AES256" {
                return Err("sse_kms_key_id needs sse=aws:kms or sse=aws:kms:dsse".to_owned());
            }
            encryption.insert(ENCRYPTION, HeaderValue::from_static(kind));
        }
        if let Some(key_id) = key_id {
            encryption.insert(KEY_ID, value("sse_kms_key_id", key_id)?);
        }
        let class = parts.get("storage_class").map(str::to_ascii_uppercase);
        if let Some(class) = class.as_deref().filter(|class| ARCHIVE_CLASSES.contains(class)) {
            return Err(format!("objects of storage_class {class} cannot be read directly; use GLACIER_IR"));
        }
        let storage_class = class.map(|class| value("storage_class", &class)).transpose()?;
        Ok(UploadHeaders { encryption, storage_class })
    }

    /// S3 refuses these headers on any other request, including the upload of a part.
    pub(in super::super) fn add_to(&self, head: &mut Head) {
        if matches!((&head.method, head.uri.query()), (&Method::PUT, None) | (&Method::POST, Some("uploads")))
        {
            head.headers.extend(self.encryption.clone());
            let is_segment = head.uri.path().rsplit('/').nth(1) == Some("segment");
            head.headers
                .extend(self.storage_class.clone().filter(|_| is_segment).map(|it| (STORAGE_CLASS, it)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::address::take_apart;
    use super::*;

    fn added(parameters: &str, method: Method, path: &str) -> Result<Vec<String>, String> {
        let headers = UploadHeaders::of(&take_apart("s3", &format!("bucket?{parameters}")).unwrap())?;
        let (mut head, ()) = http::Request::builder().method(method).uri(path).body(()).unwrap().into_parts();
        headers.add_to(&mut head);
        Ok(head.headers.values().map(|value| value.to_str().unwrap().to_owned()).collect())
    }

    #[test]
    fn only_requests_that_create_an_object_get_the_headers() {
        let all = "sse_kms_key_id=alias/log&storage_class=standard_ia";
        for (method, path, count) in [
            (Method::PUT, "/bucket/segment/1.log", 3),
            (Method::POST, "/bucket/segment/1.log?uploads", 3),
            (Method::PUT, "/bucket/segment/catalog/1", 2),
            (Method::PUT, "/bucket/segment/1.log?uploadId=1&partNumber=1", 0),
            (Method::POST, "/bucket/segment/1.log?uploadId=1", 0),
            (Method::GET, "/bucket/segment/1.log", 0),
        ] {
            assert_eq!(added(all, method, path).unwrap(), ["aws:kms", "alias/log", "STANDARD_IA"][..count]);
        }
    }

    #[test]
    fn impossible_settings_are_named() {
        for (parameters, rule) in [
            ("sse=rot13", "one of AES256"),
            ("sse=aes256&sse_kms_key_id=key", "needs sse=aws:kms"),
            ("sse_kms_key_id=a%0Ab", "printable"),
            ("storage_class=glacier", "GLACIER_IR"),
        ] {
            assert!(added(parameters, Method::PUT, "/").unwrap_err().contains(rule), "{parameters}");
        }
    }
}
