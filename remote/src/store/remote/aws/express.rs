//! The sessions of S3 Express, whose buckets take no other credentials.

use std::fmt;

use reqsign_aws_v4 as aws;
use reqsign_core::{Context, ProvideCredential, Result};

use super::super::cache::Cache;
use super::identity::static_provider;

/// Creates a session for each renewal.
pub(super) struct Sessions {
    pub(super) bucket: String,
    pub(super) region: String,
    /// A session lasts five minutes, so the keys that create it are cached too.
    pub(super) keys: Cache<aws::Credential>,
}

impl Sessions {
    async fn create(&self, keys: &aws::Credential, context: &Context) -> Result<Option<aws::Credential>> {
        let provider = aws::S3ExpressSessionProvider::new(&self.bucket, static_provider(keys));
        provider.with_region(&self.region).provide_credential(context).await
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").field("bucket", &self.bucket).finish_non_exhaustive()
    }
}

impl ProvideCredential for Sessions {
    type Credential = aws::Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<aws::Credential>> {
        let keys = self.keys.current().await?;
        match self.create(&keys, context).await {
            Err(error) => match self.keys.replace(&keys).await? {
                Some(keys) => self.create(&keys, context).await,
                None => Err(error),
            },
            created => created,
        }
    }
}
