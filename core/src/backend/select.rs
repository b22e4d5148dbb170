//! Picks the backend that a URL names.

use std::sync::Arc;

#[cfg(feature = "file")]
use super::file;
#[cfg(feature = "memory")]
use super::memory;
#[cfg(feature = "mongodb")]
use super::mongodb;
#[cfg(feature = "redis")]
use super::redis;
#[cfg(feature = "zookeeper")]
use super::zookeeper;
use super::{Backend, EventSink, lazy};
use crate::config::settings::{BackendKind, Settings};
use crate::config::url::BackendUrl;
use crate::error::{Error, Result};

/// Returns a backend that connects at its first request.
pub(crate) fn lazy(
    target: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Arc<dyn Backend> {
    Arc::new(lazy::Lazy::new(target.clone(), settings.clone(), events))
}

/// Checks the URL and the settings without I/O.
#[allow(unused_variables, reason = "used with the features of the servers")]
pub(crate) fn check(
    target: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Result<()> {
    match settings.backend_kind {
        #[cfg(feature = "redis")]
        BackendKind::Redis => redis::Redis::new(target, settings, events).map(drop),
        #[cfg(feature = "redis")]
        BackendKind::Quorum => redis::Quorum::new(target, settings, events).map(drop),
        #[cfg(feature = "mongodb")]
        BackendKind::MongoDb => mongodb::check(target, settings),
        #[cfg(feature = "zookeeper")]
        BackendKind::ZooKeeper => zookeeper::ZooKeeper::new(target, settings, events).map(drop),
        _ => Ok(()),
    }
}

/// Connects to the backend of the URL. The caller limits the time.
///
/// The futures of the drivers are large, and callers may have small stacks. So these futures are on
/// the heap.
pub(crate) async fn connect(
    target: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Result<Arc<dyn Backend>> {
    match target.backend_kind()? {
        #[cfg(feature = "memory")]
        BackendKind::Memory => Ok(Arc::new(memory::Memory::open(target, &events)?)),
        #[cfg(feature = "file")]
        BackendKind::File => Ok(Arc::new(file::FileLocks::open(target, events).await?)),
        #[cfg(feature = "redis")]
        BackendKind::Redis => {
            Ok(Arc::new(Box::pin(redis::Redis::connect(target, settings, events)).await?))
        }
        #[cfg(feature = "redis")]
        BackendKind::Quorum => {
            Ok(Arc::new(Box::pin(redis::Quorum::connect(target, settings, events)).await?))
        }
        #[cfg(feature = "mongodb")]
        BackendKind::MongoDb => {
            Ok(Arc::new(Box::pin(mongodb::MongoDb::connect(target, settings, events)).await?))
        }
        #[cfg(feature = "zookeeper")]
        BackendKind::ZooKeeper => {
            Ok(Arc::new(Box::pin(zookeeper::ZooKeeper::connect(target, settings, events)).await?))
        }
        #[allow(unreachable_patterns, reason = "reachable in a build without all features")]
        backend_kind => {
            let feature = format!("{backend_kind:?}").to_lowercase();
            let message = format!(
                "this build has no backend for {}: URLs; turn on the cargo feature {feature:?} of the crate fencelock",
                target.scheme
            );
            Err(Error::new(crate::ErrorKind::Unsupported, message))
        }
    }
}
