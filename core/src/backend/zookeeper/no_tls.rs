//! Rejects TLS in a build without the feature `aws-lc-rs`, because the driver's TLS always compiles
//! that provider.

use crate::config::settings::TlsFiles;
use crate::error::{Error, ErrorKind, Result};

/// The certificates in the TLS files, which this build never has.
pub(super) enum Certificates {}

impl Certificates {
    /// Returns `None` without TLS files, and `Unsupported` otherwise.
    pub(super) fn load_if_given(files: &TlsFiles) -> Result<Option<Self>> {
        let message =
            "TLS to ZooKeeper needs the cargo feature \"aws-lc-rs\" of the crate fencelock";
        if files.is_empty() { Ok(None) } else { Err(Error::new(ErrorKind::Unsupported, message)) }
    }
}
