//! Executes the steps of one case.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use fencelock::{
    Client, ClientOptions, Error, ErrorKind, Lease, LeaseEnd, Lock, LockInfo, LockOptions, Token,
};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::backends::{Namespace, with_query};
use crate::cases::{Object, array, object, text};
use crate::lock_info;
use crate::values::{duration_of, flag_of, optional_duration, optional_text, texts_of};

/// A timeout that only a hang exceeds, even on a busy machine.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// The failure of a step.
enum StepError {
    /// An error of fencelock, which the case may expect.
    Library(Error),
    /// A difference from the case.
    Mismatch(String),
}

impl From<Error> for StepError {
    fn from(error: Error) -> Self {
        StepError::Library(error)
    }
}

impl From<String> for StepError {
    fn from(difference: String) -> Self {
        StepError::Mismatch(difference)
    }
}

/// Executes all steps. Closes all clients, even after a failure.
pub(crate) async fn run(namespace: Namespace, steps: &[Object]) -> Result<(), String> {
    let mut runner = Runner { namespace, ..Runner::default() };
    let mut outcome = Ok(());
    for (number, step) in steps.iter().enumerate() {
        outcome = runner.run_step(step).await.map_err(|difference| {
            format!("step {}: {difference}\n  {}", number + 1, Value::Object(step.clone()))
        });
        if outcome.is_err() {
            break;
        }
    }
    for waiter in runner.waiters.values() {
        waiter.abort();
    }
    runner.leases.clear();
    for client in &runner.all_clients {
        client.force_close().await;
    }
    outcome
}

/// The objects that the steps have created so far, by name.
#[derive(Default)]
struct Runner {
    namespace: Namespace,
    clients: HashMap<String, Client>,
    /// All clients, even if a later one got the same name.
    all_clients: Vec<Client>,
    locks: HashMap<String, Lock>,
    leases: HashMap<String, Lease>,
    detached: HashMap<String, String>,
    /// The tokens of all leases, including those that have ended.
    tokens: HashMap<String, Token>,
    waiters: HashMap<String, JoinHandle<fencelock::Result<Lease>>>,
    stopwatches: HashMap<String, Instant>,
}

impl Runner {
    /// Executes a step and checks its outcome.
    async fn run_step(&mut self, step: &Object) -> Result<(), String> {
        let outcome = timeout(HANG_TIMEOUT, self.execute(step))
            .await
            .map_err(|_| format!("timed out after {HANG_TIMEOUT:?}"))?;
        match (outcome, step.get("error")) {
            (Ok(()), None) => Ok(()),
            (Ok(()), Some(code)) => Err(format!("succeeded, not {code}")),
            (Err(StepError::Mismatch(difference)), _) => Err(difference),
            (Err(StepError::Library(error)), None) => {
                Err(format!("{}: {}", error.kind(), message(&error)))
            }
            (Err(StepError::Library(error)), Some(code)) => check_error(step, code, &error),
        }
    }

    async fn execute(&mut self, step: &Object) -> Result<(), StepError> {
        match text(step, "do")? {
            "connect" => self.connect(step).await?,
            "close" => self.client(step)?.close().await,
            "force_close" => self.client(step)?.force_close().await,
            "lock" => {
                let options = lock_options(step)?;
                let lock = self.client(step)?.lock_with(text(step, "name")?, options)?;
                self.locks.insert(text(step, "as")?.to_owned(), lock);
            }
            "lock_all" => {
                let options = lock_options(step)?;
                let lock = self.client(step)?.lock_all_with(texts_of(step, "names")?, options)?;
                self.locks.insert(text(step, "as")?.to_owned(), lock);
            }
            "acquire" => {
                let limit = optional_duration(step, "timeout_ms")?;
                let lease = acquire(self.lock(step)?, limit).await?;
                self.store_lease(text(step, "as")?, lease);
            }
            "try_acquire" => {
                let lease = match self.lock(step)?.try_acquire().await {
                    Err(error) if error.kind() == ErrorKind::Timeout => None,
                    lease => Some(lease?),
                };
                if !step.contains_key("error") {
                    expect(step, lease.is_some())?;
                }
                if let Some(lease) = lease {
                    self.store_lease(text(step, "as")?, lease);
                }
            }
            "start_acquire" => {
                let lock = self.lock(step)?.clone();
                let limit = optional_duration(step, "timeout_ms")?;
                let task = tokio::spawn(async move { acquire(&lock, limit).await });
                self.waiters.insert(text(step, "as")?.to_owned(), task);
            }
            "await_acquire" => {
                let lease = self.take_waiter(step)?.await.map_err(|e| e.to_string())??;
                self.store_lease(text(step, "lease")?, lease);
            }
            "cancel_acquire" => {
                let waiter = self.take_waiter(step)?;
                waiter.abort();
                let _ = waiter.await;
            }
            "release" => self.lease(step)?.release().await?,
            "drop" => {
                drop(self.leases.remove(text(step, "lease")?).ok_or("no such lease".to_owned())?)
            }
            "renew" => self.lease(step)?.renew().await?,
            "detach" => {
                let detached = self.lease(step)?.detach().await?;
                self.detached.insert(text(step, "as")?.to_owned(), detached);
            }
            "resume" => {
                let detached = match optional_text(step, "text")? {
                    Some(literal) => literal,
                    None => find(&self.detached, text(step, "detached")?)?.clone(),
                };
                let lease = self.client(step)?.resume(&detached).await?;
                self.store_lease(text(step, "as")?, lease);
            }
            "check" => self.lease(step)?.check()?,
            "held" => expect(step, self.lease(step)?.is_held())?,
            "is_lost" => expect(step, self.lease(step)?.is_lost())?,
            "wait_lost" => {
                let limit = optional_duration(step, "within_ms")?.unwrap_or(HANG_TIMEOUT);
                let ended = timeout(limit, self.lease(step)?.ended()).await;
                expect(step, ended == Ok(LeaseEnd::Lost))?;
            }
            "remaining" => check_bounds(step, "remaining", self.lease(step)?.remaining())?,
            "token" => self.token(step)?,
            "tokens" => {
                let found: Vec<_> =
                    self.lease(step)?.tokens().map(|(name, _)| name.to_owned()).collect();
                let expected = texts_of(step, "names")?;
                if found != expected {
                    return Err(format!("{found:?} have a token, not {expected:?}").into());
                }
            }
            "inspect" => {
                let info = self.inspect(step).await?;
                if let Some(shows) = step.get("shows") {
                    lock_info::check(object(shows)?, &info, &self.tokens)?;
                }
            }
            "wait_until" => self.wait_until(step).await?,
            "list" => {
                let infos = self.client(step)?.list().await?;
                let mut found: Vec<_> = infos.into_iter().map(|info| info.name).collect();
                found.sort();
                let expected = texts_of(step, "names")?;
                if found != expected {
                    return Err(format!("the list is {found:?}, not {expected:?}").into());
                }
            }
            "force_release" => {
                let (client, name) = (self.client(step)?, text(step, "name")?);
                let token = match step.get("token") {
                    Some(Value::String(lease)) => Some(find(&self.tokens, lease)?.get()),
                    number => number.and_then(Value::as_u64),
                };
                let ended = match token {
                    Some(token) => client.force_release_lease(name, token).await?,
                    None => client.force_release(name).await?,
                };
                if !step.contains_key("error") {
                    expect(step, ended)?;
                }
            }
            "sleep" => sleep(duration_of(step, "ms")?).await,
            "stopwatch" => {
                self.stopwatches.insert(text(step, "as")?.to_owned(), Instant::now());
            }
            "elapsed" => {
                let since = find(&self.stopwatches, text(step, "since")?)?;
                check_bounds(step, "elapsed", since.elapsed())?;
            }
            "redis" => self.redis(step).await?,
            word => return Err(format!("unknown step {word}").into()),
        }
        Ok(())
    }

    async fn connect(&mut self, step: &Object) -> Result<(), StepError> {
        let mut url = match step.get("url") {
            None => Some(self.namespace.url.clone()),
            Some(Value::Null) => None,
            Some(_) => optional_text(step, "url")?,
        };
        if let (Some(url), Some(query)) = (&mut url, optional_text(step, "query")?) {
            *url = with_query(url, &query);
        }
        if let (Some(url), Some(credentials)) = (&mut url, optional_text(step, "credentials")?) {
            *url = url.replacen("://", &format!("://{credentials}@"), 1);
        }
        let options = client_options(step)?;
        let client = match url {
            Some(url) => Client::connect_with(&url, options).await?,
            None => Client::from_env_with(options).await?,
        };
        self.all_clients.push(client.clone());
        self.clients.insert(text(step, "as")?.to_owned(), client);
        Ok(())
    }

    fn token(&self, step: &Object) -> Result<(), StepError> {
        let token = *find(&self.tokens, text(step, "lease")?)?;
        for other in array(step, "greater_than")? {
            let earlier = *find(&self.tokens, other.as_str().unwrap_or_default())?;
            if token <= earlier {
                return Err(
                    format!("token {token} is not greater than {earlier} of {other}").into()
                );
            }
        }
        Ok(())
    }

    async fn inspect(&self, step: &Object) -> Result<LockInfo, StepError> {
        let name = text(step, "name")?;
        let info = self.client(step)?.inspect(name).await?;
        if info.name != name {
            return Err(format!("the name is {:?}, not {name:?}", info.name).into());
        }
        Ok(info)
    }

    async fn wait_until(&self, step: &Object) -> Result<(), StepError> {
        let shows = object(&step["shows"])?;
        let start = Instant::now();
        loop {
            let info = self.inspect(step).await?;
            match lock_info::check(shows, &info, &self.tokens) {
                Err(difference) if start.elapsed() > HANG_TIMEOUT * 2 / 3 => {
                    return Err(format!("timed out: {difference}").into());
                }
                Err(_) => sleep(Duration::from_millis(5)).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    async fn redis(&self, step: &Object) -> Result<(), StepError> {
        let (url, prefix) =
            self.namespace.server.as_ref().ok_or("no server with keys".to_owned())?;
        let mut command = redis::cmd(text(step, "command")?);
        command.arg(format!("{prefix}{}", text(step, "name")?));
        command.arg(texts_of(step, "arguments")?);
        let sent = async {
            let client = redis::Client::open(url.as_str())?;
            let no_timeouts = redis::AsyncConnectionConfig::new()
                .set_connection_timeout(None)
                .set_response_timeout(None);
            let mut connection =
                client.get_multiplexed_async_connection_with_config(&no_timeouts).await?;
            command.query_async::<redis::Value>(&mut connection).await
        };
        sent.await.map(drop).map_err(|e| StepError::Mismatch(e.to_string()))
    }

    fn store_lease(&mut self, name: &str, lease: Lease) {
        self.tokens.insert(name.to_owned(), lease.token());
        self.leases.insert(name.to_owned(), lease);
    }

    fn client(&self, step: &Object) -> Result<&Client, String> {
        find(&self.clients, text(step, "client")?)
    }

    fn lock(&self, step: &Object) -> Result<&Lock, String> {
        find(&self.locks, text(step, "lock")?)
    }

    fn lease(&self, step: &Object) -> Result<&Lease, String> {
        find(&self.leases, text(step, "lease")?)
    }

    fn take_waiter(
        &mut self,
        step: &Object,
    ) -> Result<JoinHandle<fencelock::Result<Lease>>, String> {
        let name = text(step, "lease")?;
        self.waiters.remove(name).ok_or_else(|| format!("no start_acquire of {name}"))
    }
}

async fn acquire(lock: &Lock, timeout: Option<Duration>) -> fencelock::Result<Lease> {
    match timeout {
        Some(timeout) => lock.acquire_timeout(timeout).await,
        None => lock.acquire().await,
    }
}

fn find<'a, T>(objects: &'a HashMap<String, T>, name: &str) -> Result<&'a T, String> {
    objects.get(name).ok_or_else(|| format!("nothing has the name {name:?}"))
}

fn client_options(step: &Object) -> Result<ClientOptions, StepError> {
    let mut options = ClientOptions::new();
    if let Some(limit) = optional_duration(step, "connect_timeout_ms")? {
        options = options.connect_timeout(limit);
    }
    if let Some(limit) = optional_duration(step, "request_timeout_ms")? {
        options = options.request_timeout(limit);
    }
    if let Some(prefix) = optional_text(step, "prefix")? {
        options = options.prefix(prefix);
    }
    if let Some(collection) = optional_text(step, "collection")? {
        options = options.collection(collection);
    }
    if let Some(root) = optional_text(step, "root")? {
        options = options.root(root);
    }
    if let Some(layout) = optional_text(step, "node_layout")? {
        options = options.node_layout(layout.parse::<fencelock::NodeLayout>()?);
    }
    Ok(options)
}

fn lock_options(step: &Object) -> Result<LockOptions, String> {
    let mut options = LockOptions::new();
    let listed = step.get("options").and_then(|it| it.as_array()).into_iter().flatten();
    for key in listed.filter_map(|key| key.as_str()) {
        let text = || optional_text(step, key)?.ok_or_else(|| format!("no {key}"));
        let count = step[key].as_u64().and_then(|count| u32::try_from(count).ok());
        options = match key {
            "timeout_ms" => options.timeout(optional_duration(step, key)?),
            "ttl_ms" => options.ttl(optional_duration(step, key)?.ok_or("no ttl")?),
            "renew" => options.renew(flag_of(step, key)?),
            "max_hold_ms" => options.max_hold(optional_duration(step, key)?),
            "min_hold_ms" => options.min_hold(optional_duration(step, key)?),
            "limit" => options.limit(count.ok_or("no limit")?),
            "shared" if flag_of(step, key)? => options.shared(),
            "shared" => options,
            "fair" => options.fair(flag_of(step, key)?),
            "metadata" => options.metadata(text()?),
            "group" => options.group(text()?),
            _ => panic!("unknown option {key}"),
        };
    }
    Ok(options)
}

fn expect(step: &Object, found: bool) -> Result<(), String> {
    let expected = flag_of(step, "expect")?;
    if found == expected { Ok(()) } else { Err(format!("is {found}, not {expected}")) }
}

fn check_bounds(step: &Object, what: &str, found: Duration) -> Result<(), String> {
    let (least, most) = (duration_of(step, "at_least_ms")?, duration_of(step, "at_most_ms")?);
    if found < least || found > most {
        return Err(format!("{what} is {found:?}, not {least:?} to {most:?}"));
    }
    Ok(())
}

fn check_error(step: &Object, code: &Value, error: &Error) -> Result<(), String> {
    let message = message(error);
    if code != error.kind().code() {
        return Err(format!("the error is {} ({message}), not {code}", error.kind()));
    }
    for part in texts_of(step, "says")? {
        if !error.to_string().contains(&part) {
            return Err(format!("the message does not say {part:?}: {message}"));
        }
    }
    for part in texts_of(step, "hides")? {
        if message.contains(&part) || format!("{error:?}").contains(&part) {
            return Err(format!("the message shows {part:?}: {message}"));
        }
    }
    Ok(())
}

/// Returns the message of the error and those of all its causes.
fn message(error: &Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text.push_str(&format!(": {error}"));
        cause = error.source();
    }
    text
}
