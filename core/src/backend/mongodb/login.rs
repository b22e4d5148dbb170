//! Keeps the client logged in while its password, its certificates or its server change.
//!
//! A client of the driver can't change its credentials. So a new one replaces it, but only after
//! the new one has logged in.
//!
//! The driver closes its whole pool when the server rejects one login. So with a password file, a
//! second pool keeps one spare connection, which serves all requests until the new password works.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::rawdoc;
use mongodb::error::Result as DriverResult;
use mongodb::options::{ClientOptions, Tls};
use mongodb::{Client, Database};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::error::{Deployment, RequestError};
use super::primary::PrimaryWatch;
use super::tls::check_files;
use crate::config::reloaded::read_all;
use crate::error::Result;
use crate::mutex::Mutex;
use crate::runtime::clock::Instant;

/// The time between two checks of the files and of the spare connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a reply after which a new or spare connection counts as dead.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of the driver, with fixed credentials.
pub(super) struct Pool {
    pub(super) database: Database,
    pub(super) primary: PrimaryWatch,
    created_at: Instant,
    /// True if the credentials come from files, so that another pool can take over.
    is_replaceable: bool,
    /// Cancelled after a rejected login, because the driver then avoids the server for ten seconds.
    retired: CancellationToken,
    /// Lets one request at a time use a spare connection.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Pool {
    /// Waits for the reply to a request on this pool, unless the pool is retired first.
    async fn run<T>(
        &self,
        request: impl Future<Output = DriverResult<T>>,
    ) -> Result<T, RequestError> {
        let reply = self.retired.run_until_cancelled(request).await;
        let reply = reply.ok_or(RequestError::NoReply)?.map_err(RequestError::from);
        if self.is_replaceable && is_rejected(&reply) {
            self.retired.cancel();
        }
        reply
    }

    /// Like [`run`](Self::run), but outlasts its caller. A dropped request closes its connection.
    async fn run_to_end<T: Send + 'static>(
        self: Arc<Self>,
        runtime: &Handle,
        request: impl Future<Output = DriverResult<T>> + Send + 'static,
    ) -> Result<T, RequestError> {
        let turn = self.turn.clone().lock_owned().await;
        let task = runtime.spawn(async move {
            let _turn = turn;
            timeout(REPLY_TIMEOUT, self.run(request)).await?
        });
        task.await.unwrap_or(Err(RequestError::NoReply))
    }

    async fn ping(&self) -> Result<(), RequestError> {
        let request = self.database.run_raw_command(rawdoc! { "ping": 1 });
        timeout(REPLY_TIMEOUT, self.run(request.into_future())).await?.map(drop)
    }
}

#[derive(Clone)]
struct Pools {
    main: Arc<Pool>,
    spare: Option<Arc<Pool>>,
    /// The contents of the TLS files before the pools were created.
    certificates: Arc<[Option<Vec<u8>>]>,
}

impl Pools {
    fn iter(&self) -> impl Iterator<Item = &Arc<Pool>> {
        [&self.main].into_iter().chain(&self.spare)
    }
}

/// The connections of a client, and the means to replace them.
pub(super) struct Login {
    factory: PoolFactory,
    pools: Mutex<Pools>,
}

impl Login {
    pub(super) fn new(
        options: ClientOptions,
        database: String,
        deployment: Deployment,
    ) -> Result<Self> {
        let tls_files = match options.tls.clone() {
            Some(Tls::Enabled(tls)) => {
                tls.ca_file_path.into_iter().chain(tls.cert_key_file_path).collect()
            }
            _ => Vec::new(),
        };
        let runtime = Handle::current();
        let factory = PoolFactory { options, database, tls_files, deployment, runtime };
        Ok(Login { pools: Mutex::new(factory.create()?), factory })
    }

    pub(super) fn pool(&self) -> Arc<Pool> {
        self.pools.lock().main.clone()
    }

    /// Sends a request on the first pool that can log in: the main one, the spare one, or a new
    /// one. A rejected login sends no command, so the request still runs at most once.
    pub(super) async fn run<T, F>(&self, request: impl Fn(Database) -> F) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = DriverResult<T>> + Send + 'static,
    {
        let pools = self.pools.lock().clone();
        let reply = self.run_on(&pools, request).await;
        if reply.as_ref().is_err_and(RequestError::is_from_demoted_server) {
            self.follow_address(&pools.main);
        }
        reply
    }

    /// Replaces a direct connection's pools, because the address may lead to the new primary by now.
    /// The driver would keep its connections to the demoted server.
    fn follow_address(&self, demoted: &Arc<Pool>) {
        let mut pools = self.pools.lock();
        if self.factory.deployment.is_direct
            && Arc::ptr_eq(&pools.main, demoted)
            && demoted.created_at.until(Instant::now()) >= CHECK_INTERVAL
            && let Ok(new) = self.factory.create()
        {
            *pools = new;
        }
    }

    async fn run_on<T, F>(
        &self,
        pools: &Pools,
        request: impl Fn(Database) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = DriverResult<T>> + Send + 'static,
    {
        let Pools { main, spare, .. } = pools;
        if !main.retired.is_cancelled() {
            let reply = main.run(request(main.database.clone())).await;
            if !main.is_replaceable || !is_rejected(&reply) {
                return reply;
            }
        }
        if let Some(spare) = spare.clone().filter(|spare| !spare.retired.is_cancelled()) {
            let request = request(spare.database.clone());
            let reply = spare.run_to_end(&self.factory.runtime, request).await;
            if !is_rejected(&reply) {
                return reply;
            }
        }
        let Ok(pools) = self.factory.create() else {
            return Ok(request(main.database.clone()).await?);
        };
        let reply = pools.main.run(request(pools.main.database.clone())).await?;
        *self.pools.lock() = pools;
        Ok(reply)
    }

    /// Logs the spare connection in, unless it is still open.
    pub(super) async fn open_spare(&self) {
        let spare = self.pools.lock().spare.clone();
        if let Some(spare) = spare {
            let _ = spare.ping().await;
        }
    }

    /// Replaces the pools after a rejected login, and after a change of the certificates.
    pub(super) async fn keep_current(&self) {
        let mut has_warned = false;
        while self.pool().is_replaceable {
            sleep(CHECK_INTERVAL).await;
            let old = self.pools.lock().clone();
            let certificates = read_all(&self.factory.tls_files);
            let have_changed = *certificates != *old.certificates && !certificates.contains(&None);
            if !have_changed && !old.iter().any(|pool| pool.retired.is_cancelled()) {
                self.open_spare().await;
                continue;
            }
            let replaced = self.replace(old).await;
            if let Err(error) = &replaced
                && !has_warned
            {
                tracing::warn!(%error, "the previous credentials stay in use");
            }
            has_warned = replaced.is_err();
        }
    }

    async fn replace(&self, old: Pools) -> Result<()> {
        let new = self.factory.create()?;
        for pool in new.iter() {
            pool.ping().await.map_err(|error| self.factory.deployment.translate_error(&error))?;
        }
        *self.pools.lock() = new;
        // Requests that haven't finished by then may wait for a server that they can't reach.
        sleep(CHECK_INTERVAL).await;
        old.iter().for_each(|pool| pool.retired.cancel());
        Ok(())
    }

    pub(super) async fn shut_down(&self) {
        let pools = self.pools.lock().clone();
        for pool in pools.iter() {
            pool.database.client().clone().shutdown().immediate(true).await;
        }
    }
}

struct PoolFactory {
    options: ClientOptions,
    database: String,
    tls_files: Vec<PathBuf>,
    deployment: Deployment,
    runtime: Handle,
}

impl PoolFactory {
    /// Creates pools with the credentials that the files have now.
    fn create(&self) -> Result<Pools> {
        let certificates = read_all(&self.tls_files).into();
        if let Some(Tls::Enabled(tls)) = &self.options.tls {
            check_files(tls)?;
        }
        let (mut options, mut spare) = (self.options.clone(), None);
        if let Some(password) = self.deployment.passwords.read_file() {
            options.credential.get_or_insert_default().password = Some(password);
            // The driver doesn't report a login that fails in the background.
            options.min_pool_size = None;
            let mut options = options.clone();
            options.max_pool_size = Some(1);
            options.max_idle_time = None;
            spare = Some(self.create_pool(options, true)?);
        }
        let main = self.create_pool(options, spare.is_some() || !self.tls_files.is_empty())?;
        Ok(Pools { main, spare, certificates })
    }

    fn create_pool(&self, mut options: ClientOptions, is_replaceable: bool) -> Result<Arc<Pool>> {
        let _entered = self.runtime.enter();
        let (primary, created_at) = (PrimaryWatch::new(&mut options), Instant::now());
        let client = Client::with_options(options);
        let client = client.map_err(|error| self.deployment.translate_url_error(&error))?;
        let (database, retired) = (client.database(&self.database), CancellationToken::new());
        Ok(Arc::new(Pool {
            database,
            primary,
            created_at,
            is_replaceable,
            retired,
            turn: Arc::default(),
        }))
    }
}

fn is_rejected<T>(reply: &Result<T, RequestError>) -> bool {
    reply.as_ref().is_err_and(RequestError::is_login_rejected)
}
