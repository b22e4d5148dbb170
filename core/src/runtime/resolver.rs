//! Looks up host names, so that a slow name server doesn't keep a client from its server.
//!
//! While the first of two name servers is dead, each lookup takes 5 s, which is longer than any
//! attempt to connect. So a lookup outlives its attempt, and the client uses the previous addresses
//! meanwhile. Without previous addresses, the client has to wait, and its timeout grows. A
//! lookup for which the system can't start a thread is just another slow lookup.

#![cfg_attr(
    any(
        target_family = "wasm",
        not(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))
    ),
    allow(dead_code, reason = "each backend uses a part")
)]

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use tokio::sync::oneshot;

use super::clock::{Instant, sleep, timeout, with_timeout};
use super::engine::{Engine, NO_THREAD};
use crate::error::Error;
use crate::mutex::Mutex;

/// The age of a lookup at which new connections stop waiting, and use the previous addresses.
const MAX_WAIT: Duration = Duration::from_millis(250);
/// The age at which a lookup counts as slow.
const SLOW: Duration = Duration::from_millis(500);
/// The age at which another lookup may start, because this one may never end.
const STUCK: Duration = Duration::from_secs(30);
/// The time for which changed addresses need no further lookup. Otherwise, a name whose addresses
/// rotate would end each new connection.
const CHANGE_TTL: Duration = Duration::from_secs(1);
/// The factor by which a slow lookup raises a timeout. Sentinel, Cluster and MongoDB's driver need
/// two lookups in a row.
const SLOW_TIMEOUT_FACTOR: u32 = 3;

/// The lookups of one client. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver(Arc<Mutex<HashMap<String, Host>>>);

#[derive(Debug, Default)]
struct Host {
    /// The result of the last lookup that succeeded, without ports. A probe leaves it empty.
    addresses: Vec<SocketAddr>,
    /// The time until which `addresses` need no lookup.
    fresh_until: Instant,
    /// The running lookup, and its start.
    running: Option<(Lookup, Instant)>,
    /// The end of the last slow lookup for which no previous addresses could stand in.
    slow_until: Option<Instant>,
    has_last_lookup_failed: bool,
    /// True until the thread of the latest lookup has started.
    lacks_thread: bool,
}

type Lookup = Shared<oneshot::Receiver<Result<Vec<SocketAddr>, Arc<io::Error>>>>;

/// The addresses of a server. There is at least one.
pub(crate) struct Addresses {
    pub(crate) list: Vec<SocketAddr>,
    /// The lookup that is still running, if `list` comes from an earlier one.
    pending: Option<Lookup>,
}

impl Addresses {
    /// Waits for the pending lookup, and returns true if its result lacks one of these addresses.
    pub(crate) async fn are_outdated(&self) -> bool {
        let Some(lookup) = self.pending.clone() else { return false };
        matches!(lookup.await, Ok(Ok(new)) if !includes(&new, &self.list))
    }
}

impl Resolver {
    /// Looks up a host. Returns its previous addresses if the lookup takes over [`MAX_WAIT`].
    pub(crate) async fn resolve(&self, name: &str, port: u16) -> io::Result<Addresses> {
        let running = self.start(name, true);
        let (mut list, mut pending) = (self.previous(name), None);
        if let Some((lookup, started)) = running {
            let wait = Instant::now().until(started.plus(MAX_WAIT));
            if !list.is_empty() && timeout(wait, lookup.clone()).await.is_err() {
                pending = Some(lookup);
            } else {
                let result = lookup.await.map_err(io::Error::other)?;
                list = result.map_err(|error| io::Error::new(error.kind(), error))?;
            }
        }
        if list.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no address"));
        }
        list.iter_mut().for_each(|address| address.set_port(port));
        Ok(Addresses { list, pending })
    }

    /// Starts the first lookup of a host that the client may need later.
    pub(crate) fn prefetch(&self, name: &str) {
        if self.previous(name).is_empty() {
            self.start(name, true);
        }
    }

    /// Times a lookup for a driver that makes its own, so that [`slow_host`](Self::slow_host) knows
    /// about it. The future returns true if the lookup takes over [`MAX_WAIT`].
    pub(crate) fn probe(&self, name: &str) -> impl Future<Output = bool> + use<> {
        let running = self.start(name, false);
        async move {
            let Some((lookup, _)) = running else { return false };
            timeout(MAX_WAIT, lookup).await.is_err()
        }
    }

    /// Returns a host for whose slow lookup the client has had to wait at some time after `since`.
    pub(crate) fn slow_host(&self, since: Instant) -> Option<String> {
        self.0.lock().iter().find(|(_, host)| host.was_slow(since)).map(|(name, _)| name.clone())
    }

    /// Adds the [`slow_host`](Self::slow_host), if there is one, to the error's message.
    pub(crate) fn explain(&self, error: Error, since: Instant) -> Error {
        let Some(name) = self.slow_host(since) else { return error };
        if self.0.lock().get(&name).is_some_and(|host| host.lacks_thread) {
            return error.and(format_args!("; {NO_THREAD}"));
        }
        error.and(format_args!(
            "; the lookup of the host name {name:?} is slow, so check your name servers"
        ))
    }

    /// Works like [`with_timeout`], but a slow lookup raises `limit` by [`SLOW_TIMEOUT_FACTOR`].
    pub(crate) async fn with_timeout<F: Future>(
        &self,
        limit: Duration,
        work: F,
    ) -> Option<F::Output> {
        let (started, mut work) = (Instant::now(), pin!(work));
        if let Some(output) = with_timeout(limit, work.as_mut()).await {
            return Some(output);
        }
        self.slow_host(started)?;
        with_timeout(limit * (SLOW_TIMEOUT_FACTOR - 1), work).await
    }

    /// Repeats `attempt` while it fails with a transient error that a slow lookup may have caused.
    /// A name that doesn't exist gets no retry, however slowly the name server says so.
    pub(crate) async fn retry_while_slow<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            let started = Instant::now();
            let may_help = |host: &Host| host.was_slow(started) && !host.has_last_lookup_failed;
            match attempt().await {
                Err(error) if error.is_transient() && self.0.lock().values().any(may_help) => {}
                result => return result,
            }
            sleep(MAX_WAIT).await;
        }
    }

    fn previous(&self, name: &str) -> Vec<SocketAddr> {
        match name.parse::<IpAddr>() {
            Ok(address) => vec![(address, 0).into()],
            Err(_) => {
                self.0.lock().get(name).map(|host| host.addresses.clone()).unwrap_or_default()
            }
        }
    }

    /// Starts a lookup unless one is running, and returns it. Returns `None` if none is needed.
    fn start(&self, name: &str, keeps_result: bool) -> Option<(Lookup, Instant)> {
        if name.parse::<IpAddr>().is_ok() {
            return None;
        }
        let mut hosts = self.0.lock();
        let host = hosts.entry(name.to_owned()).or_default();
        if host.lookup_age().is_none_or(|age| age > STUCK) && host.fresh_until <= Instant::now() {
            let (sender, receiver) = oneshot::channel();
            let (resolver, name) = (self.clone(), name.to_owned());
            // The engine outlives the caller's runtime, and a binding blocks signals on its threads.
            Engine::current().ok()?.spawn_thread("fencelock-dns", move || {
                resolver.0.lock().entry(name.clone()).or_default().lacks_thread = false;
                let result = (name.as_str(), 0).to_socket_addrs().map(Vec::from_iter);
                if let Some(host) = resolver.0.lock().get_mut(&name) {
                    host.finish(result.as_deref().ok(), keeps_result);
                }
                let _ = sender.send(result.map_err(Arc::new));
            });
            (host.running, host.lacks_thread) = (Some((receiver.shared(), Instant::now())), true);
        }
        host.running.clone()
    }
}

impl Host {
    fn lookup_age(&self) -> Option<Duration> {
        self.running.as_ref().map(|(_, started)| started.until(Instant::now()))
    }

    fn is_slow(&self) -> bool {
        self.addresses.is_empty() && self.lookup_age().is_some_and(|age| age >= SLOW)
    }

    fn was_slow(&self, since: Instant) -> bool {
        self.is_slow() || self.slow_until.is_some_and(|end| end >= since)
    }

    fn finish(&mut self, found: Option<&[SocketAddr]>, keeps_result: bool) {
        if self.is_slow() {
            self.slow_until = Some(Instant::now());
        }
        (self.running, self.has_last_lookup_failed) = (None, found.is_none());
        if let Some(found) = found.filter(|_| keeps_result) {
            if !includes(found, &self.addresses) {
                self.fresh_until = Instant::now().plus(CHANGE_TTL);
            }
            self.addresses = found.to_vec();
        }
    }
}

fn includes(all: &[SocketAddr], some: &[SocketAddr]) -> bool {
    some.iter().all(|one| all.iter().any(|other| other.ip() == one.ip()))
}
