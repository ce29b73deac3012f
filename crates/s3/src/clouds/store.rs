//! The library's client for any cloud, without the differences between them that its users would meet.

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetRange, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::azure::Deletions;
use super::{BucketStore, failed};

/// `Debug` prints the bucket. That of the library prints its credentials.
pub(super) struct CloudStore {
    pub(super) client: Arc<dyn BucketStore>,
    /// Only in Azure.
    pub(super) deletions: Option<Arc<Deletions>>,
}

impl CloudStore {
    fn is_azure(&self) -> bool {
        self.deletions.is_some()
    }
}

/// A listing gets a 404 only if the bucket is missing. Callers and Delta's kernel would take `NotFound` for
/// a missing file, and drop the store's answer.
fn listing_error(error: Error) -> Error {
    match error {
        Error::NotFound { source, .. } => failed(source),
        error => error,
    }
}

impl fmt::Display for CloudStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.client, f)
    }
}

impl fmt::Debug for CloudStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[async_trait]
impl ObjectStore for CloudStore {
    async fn put_opts(&self, key: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.client.put_opts(key, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        key: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.client.put_multipart_opts(key, options).await
    }

    async fn get_opts(&self, key: &Path, mut options: GetOptions) -> Result<GetResult> {
        // Azure has no range that counts from the end.
        if let Some(GetRange::Suffix(bytes)) = options.range
            && self.is_azure()
        {
            let size = self.client.as_ref().head(key).await?.size;
            options.range = (bytes < size).then(|| GetRange::Offset(size - bytes));
        }
        self.client.get_opts(key, options).await
    }

    fn delete_stream(&self, keys: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let Some(deletions) = self.deletions.clone() else { return self.client.delete_stream(keys) };
        let delete = move |key: Path| {
            let deletions = Arc::clone(&deletions);
            async move {
                deletions.delete(&key).await?;
                Ok(key)
            }
        };
        keys.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.client.list(prefix).map_err(listing_error).boxed()
    }

    /// The emulators of Google and Azure ignore the offset.
    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let (listed, offset) = (self.client.list_with_offset(prefix, offset), offset.clone());
        listed.try_filter(move |object| ready(object.location > offset)).map_err(listing_error).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.client.list_with_delimiter(prefix).await.map_err(listing_error)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.client.copy_opts(from, to, options).await
    }
}

#[async_trait]
impl PaginatedListStore for CloudStore {
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> Result<PaginatedListResult> {
        let Some(beginning) = prefix.filter(|prefix| self.is_azure() && !prefix.ends_with('/')) else {
            return self.client.list_paginated(prefix, options).await.map_err(listing_error);
        };
        // The library leaves out a blob whose whole name is the prefix.
        let shorter = beginning.strip_suffix(|_: char| true);
        let mut page = self.client.list_paginated(shorter, options).await.map_err(listing_error)?;
        page.result.objects.retain(|object| object.location.as_ref().starts_with(beginning));
        page.result.common_prefixes.retain(|directory| directory.as_ref().starts_with(beginning));
        Ok(page)
    }
}

#[async_trait]
impl MultipartStore for CloudStore {
    async fn create_multipart(&self, key: &Path) -> Result<MultipartId> {
        self.client.create_multipart(key).await
    }

    async fn put_part(
        &self,
        key: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        self.client.put_part(key, id, index, bytes).await
    }

    async fn complete_multipart(
        &self,
        key: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.client.complete_multipart(key, id, parts).await
    }

    async fn abort_multipart(&self, key: &Path, id: &MultipartId) -> Result<()> {
        self.client.abort_multipart(key, id).await
    }
}
