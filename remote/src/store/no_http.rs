//! Takes the place of `remote/download.rs` in a build without an HTTP client.

/// Cannot be created in this build.
pub enum Download {}

impl Download {
    /// # Errors
    /// Always.
    pub fn new(_url: &str, _ca_file: Option<(&str, &str)>) -> Result<Download, String> {
        Err("this build has no HTTP client: enable the feature `remote` of thalweg-remote".to_owned())
    }

    /// # Errors
    /// Never, because it cannot be called.
    pub async fn get(&self, _bytes_max: usize) -> Result<Vec<u8>, String> {
        match *self {}
    }

    /// Cannot be called.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        match *self {}
    }

    /// # Errors
    /// Never, because it cannot be called.
    pub async fn get_with_token(&self, _token: Option<&str>, _bytes_max: usize) -> Result<Vec<u8>, String> {
        match *self {}
    }
}
