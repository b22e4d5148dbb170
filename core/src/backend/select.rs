//! Creates the backend that matches a URL's scheme.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

#[cfg(all(feature = "file", not(target_family = "wasm")))]
use super::file;
#[cfg(feature = "memory")]
use super::memory;
#[cfg(feature = "mongodb")]
use super::mongodb;
#[cfg(feature = "redis")]
use super::redis;
#[cfg(feature = "zookeeper")]
use super::zookeeper;
use super::{Backend, EventSink, ReplyFuture, lazy};
use crate::config::settings::{BackendKind, Settings};
use crate::config::url::BackendUrl;
use crate::diagnostics::ADVICE;
use crate::diagnostics::guarantees::Guarantee;
use crate::error::{Error, ErrorKind, Result};
use crate::protocol::instant::{Instant, stall_grace};
use crate::runtime::clock::{sleep, with_timeout};
#[cfg(feature = "redis")]
use crate::runtime::task::spawn;

/// The delay between two attempts to connect during a failover.
const FAILOVER_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Returns a backend that connects at its first request.
pub(crate) fn lazy_backend(
    url: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Arc<dyn Backend> {
    Arc::new(lazy::LazyBackend::new(url.clone(), settings.clone(), events))
}

/// Checks the URL and the settings without I/O.
#[allow(unused_variables, reason = "used with the features of the servers")]
pub(crate) fn validate_config(
    url: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Result<()> {
    match settings.backend_kind {
        #[cfg(feature = "redis")]
        BackendKind::Redis => redis::Redis::new(url, settings, events).map(drop),
        #[cfg(feature = "redis")]
        BackendKind::Quorum => redis::Quorum::new(url, settings, events).map(drop),
        #[cfg(feature = "mongodb")]
        BackendKind::MongoDb => mongodb::check(url, settings),
        #[cfg(feature = "zookeeper")]
        BackendKind::ZooKeeper => zookeeper::ZooKeeper::new(url, settings, events).map(drop),
        _ => Ok(()),
    }
}

/// Works like [`connect`], but waits for the end of a failover within the connect timeout. A lazy
/// client doesn't need this, because its calls retry.
pub(crate) async fn connect_despite_failover(
    url: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Result<Arc<dyn Backend>> {
    let due = Instant::now().plus(settings.connect_timeout);
    let error = match connect(url, settings, events.clone()).await {
        Err(error) if error.may_be_failover() => error,
        result => return result,
    };
    let retries = async {
        loop {
            sleep(FAILOVER_RETRY_DELAY).await;
            match connect_once(url, settings, events.clone()).await {
                Err(error) if error.is_transient() => {}
                result => return result,
            }
        }
    };
    with_timeout(Instant::now().until(due), retries).await.unwrap_or(Err(error))
}

/// Connects to the backend of the URL, within the connect timeout. A slow lookup of a host name
/// raises that timeout.
pub(crate) async fn connect(
    url: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Result<Arc<dyn Backend>> {
    let (timeout, resolver, started) =
        (settings.connect_timeout, &settings.resolver, Instant::now());
    let due = started.plus(timeout);
    let attempt = |timeout| {
        let connect = || connect_once(url, settings, events.clone());
        let connecting = resolver.with_timeout(timeout, resolver.retry_while_slow(connect));
        connecting.map(move |result| result.unwrap_or_else(|| Err(no_reply(settings, timeout))))
    };
    let error = match attempt(timeout).await {
        Err(error) if error.is_transient() => error,
        result => return result,
    };
    if resolver.slow_host(started).is_some() {
        return Err(resolver.explain(error, started));
    }
    // The drivers have timeouts of their own, which blame the server for a stall of this process.
    let Some(grace) = stall_grace(timeout, due, Instant::now()) else { return Err(error) };
    attempt(grace).await.map_err(|again| if again.is_transient() { error } else { again })
}

/// Warns about a setting that makes the server evict held locks.
///
/// Logs nothing if the server's settings can't be read.
pub(crate) async fn warn_if_eviction_enabled(eviction: ReplyFuture<Option<Guarantee>>) {
    if let Ok(Some(Guarantee { text, remedy, .. })) = eviction.await {
        tracing::warn!(target: ADVICE, detail = text, remedy, "the server can evict held locks");
    }
}

fn no_reply(settings: &Settings, timeout: Duration) -> Error {
    Error::unavailable(format!(
        "{} did not reply within the connect timeout of {} ms",
        settings.server,
        timeout.as_millis()
    ))
}

/// Makes one attempt to connect.
///
/// Each server backend's connect future is boxed, because it is large and callers may have small
/// stacks.
async fn connect_once(
    url: &BackendUrl,
    settings: &Settings,
    events: Arc<dyn EventSink>,
) -> Result<Arc<dyn Backend>> {
    #[cfg(feature = "redis")]
    let advise = |risk| _ = settings.gives_advice.then(|| spawn(warn_if_eviction_enabled(risk)));
    match url.backend_kind()? {
        #[cfg(feature = "memory")]
        BackendKind::Memory => {
            Ok(Arc::new(memory::MemoryBackend::open(url, &settings.prefix, &events)?))
        }
        #[cfg(all(feature = "file", not(target_family = "wasm")))]
        BackendKind::File => Ok(Arc::new(file::FileBackend::open(url, events)?)),
        #[cfg(feature = "redis")]
        BackendKind::Redis => {
            let redis = Box::pin(redis::Redis::connect(url, settings, events)).await?;
            advise(redis.eviction_risk());
            Ok(Arc::new(redis))
        }
        #[cfg(feature = "redis")]
        BackendKind::Quorum => {
            let quorum = Box::pin(redis::Quorum::connect(url, settings, events)).await?;
            advise(quorum.eviction_risk());
            Ok(Arc::new(quorum))
        }
        #[cfg(feature = "mongodb")]
        BackendKind::MongoDb => {
            Ok(Arc::new(Box::pin(mongodb::MongoDb::connect(url, settings, events)).await?))
        }
        #[cfg(feature = "zookeeper")]
        BackendKind::ZooKeeper => {
            Ok(Arc::new(Box::pin(zookeeper::ZooKeeper::connect(url, settings, events)).await?))
        }
        #[allow(unreachable_patterns, reason = "reachable in a build without all features")]
        backend_kind => {
            let feature = format!("{backend_kind:?}").to_lowercase();
            let message = format!(
                "this build has no backend for {}: URLs; turn on the cargo feature {feature:?} of the crate fencelock",
                url.scheme
            );
            Err(Error::new(ErrorKind::Unsupported, message))
        }
    }
}
