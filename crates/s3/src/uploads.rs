//! Lists open multipart uploads: those that were neither completed nor aborted. The store keeps and bills
//! them, but does not list them among the objects. The client has no function for them, so this file sends
//! the request itself.

use std::sync::Arc;

use object_store::aws::AmazonS3;
use reqwest::Method;

use crate::signed::{RequestError, SignedRequests, escape};
use crate::{RequestLimits, S3Environment, S3Error, S3Options};

/// Most uploads of one prefix. More means a wrong prefix.
const UPLOADS_MAX: usize = 100_000;

/// An open upload.
#[derive(Clone, PartialEq, Eq, Debug, serde::Deserialize)]
pub struct OpenUpload {
    /// Key of its object.
    #[serde(rename = "Key")]
    pub key: String,
    /// Its id in the store.
    #[serde(rename = "UploadId")]
    pub id: String,
}

/// Lists the open uploads of a bucket.
#[derive(Clone, Debug)]
pub struct OpenUploadLister {
    requests: SignedRequests,
}

/// Why the uploads cannot be listed.
#[derive(Debug, thiserror::Error)]
#[error("cannot list open uploads: {reason}")]
pub struct ListUploadsError {
    reason: String,
    #[source]
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl ListUploadsError {
    fn new(reason: impl Into<String>) -> Self {
        ListUploadsError { reason: reason.into(), source: None }
    }

    fn because(reason: &str, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        ListUploadsError { reason: reason.to_owned(), source: Some(source.into()) }
    }
}

impl OpenUploadLister {
    /// Lists the uploads of the bucket that `store` connects to. The options must be the same.
    ///
    /// **Errors**: an option that cannot be used.
    pub fn new(
        store: Arc<AmazonS3>,
        bucket: &str,
        access: (&S3Options, &S3Environment),
        limits: &RequestLimits,
    ) -> Result<OpenUploadLister, S3Error> {
        Ok(OpenUploadLister { requests: SignedRequests::new(store, bucket, access, limits)? })
    }

    /// The open uploads whose keys begin with `prefix`; on MinIO only those with this very key. Does not
    /// retry.
    ///
    /// **Errors**: no answer, or one that is not a list.
    pub async fn list(&self, prefix: &str) -> Result<Vec<OpenUpload>, ListUploadsError> {
        let mut found = Vec::new();
        let mut marker = None;
        loop {
            let page = UploadPage::read(&self.ask(prefix, marker.as_ref()).await?)?;
            found.extend(page.uploads);
            if found.len() > UPLOADS_MAX {
                return Err(ListUploadsError::new(format!(
                    "there are more than {UPLOADS_MAX} below '{prefix}'"
                )));
            }
            if page.next.is_none() || page.next == marker {
                return Ok(found);
            }
            marker = page.next;
        }
    }

    async fn ask(&self, prefix: &str, marker: Option<&OpenUpload>) -> Result<String, ListUploadsError> {
        let mut query = format!("?uploads=&prefix={}", escape(prefix));
        if let Some(OpenUpload { key, id }) = marker {
            query.push_str(&format!("&key-marker={}&upload-id-marker={}", escape(key), escape(id)));
        }
        self.requests.send(Method::GET, &query).await.map_err(|error| match error {
            RequestError::Unanswered(reason, source) => ListUploadsError::because(reason, source),
            refusal => ListUploadsError::new(refusal.to_string()),
        })
    }
}

/// One page of the list.
#[derive(PartialEq, Eq, Debug)]
struct UploadPage {
    uploads: Vec<OpenUpload>,
    /// The last upload of the page, if more follow.
    next: Option<OpenUpload>,
}

/// The fields of the store's answer that are needed here.
#[derive(serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListMultipartUploadsResult {
    #[serde(default)]
    is_truncated: bool,
    next_key_marker: Option<String>,
    next_upload_id_marker: Option<String>,
    #[serde(default, rename = "Upload")]
    uploads: Vec<OpenUpload>,
}

impl UploadPage {
    /// Parses the XML of an answer. A truncated answer is an error.
    fn read(text: &str) -> Result<UploadPage, ListUploadsError> {
        let list: ListMultipartUploadsResult = quick_xml::de::from_str(text)
            .map_err(|error| ListUploadsError::because("the answer is not a whole list", error))?;
        let next = list.next_key_marker.zip(list.next_upload_id_marker).filter(|_| list.is_truncated);
        if list.is_truncated && next.is_none() {
            return Err(ListUploadsError::new("the list goes on and does not say where"));
        }
        Ok(UploadPage { uploads: list.uploads, next: next.map(|(key, id)| OpenUpload { key, id }) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_and_truncated_ones_refused() {
        let text = "<?xml version=\"1.0\"?><ListMultipartUploadsResult xmlns=\"x\">\
            <Bucket>b</Bucket><KeyMarker></KeyMarker><NextKeyMarker>p/b</NextKeyMarker>\
            <NextUploadIdMarker>2</NextUploadIdMarker><IsTruncated>true</IsTruncated>\
            <Upload><Key>p/a&amp;lt;</Key><UploadId>1</UploadId></Upload>\
            <Upload><Key>p/b</Key><UploadId>2</UploadId></Upload></ListMultipartUploadsResult>\n";
        let upload = |key: &str, id: &str| OpenUpload { key: key.to_owned(), id: id.to_owned() };
        let expected = UploadPage {
            uploads: vec![upload("p/a&lt;", "1"), upload("p/b", "2")],
            next: Some(upload("p/b", "2")),
        };
        assert_eq!(UploadPage::read(text).expect("it is whole"), expected);
        for cut in [0, 50, text.len() / 2, text.len() - 5] {
            assert!(UploadPage::read(&text[..cut]).is_err(), "{cut}");
        }
        let last = text.replace(">true<", ">false<");
        assert_eq!(UploadPage::read(&last).expect("it is whole").next, None);
    }

    #[test]
    fn queries_are_escaped() {
        assert_eq!(escape("a/b c&~").to_string(), "a%2Fb%20c%26~");
    }
}
