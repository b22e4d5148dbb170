//! Lets one call of a connection do the work after a rejection, for all calls that met the same one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::Shared;
use tokio::sync::oneshot;

use super::RedisInner;
use super::error::RequestError;
use super::runs::Primary;
use super::scripts::Script;
use super::transport::connection::Connection;
use super::transport::manager::ConnectionManager;
use crate::mutex::Mutex;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::task::spawn;

type Question = Shared<oneshot::Receiver<Result<Arc<Primary>, RequestError>>>;

#[derive(Default)]
pub(super) struct Repairs {
    /// The time at which a call last sent each script's source, by the script's hash.
    sources: Mutex<BTreeMap<String, Instant>>,
    /// The newest question for the run, with the id in the refusal that has caused it.
    question: Mutex<Option<(String, Question)>>,
}

impl Repairs {
    /// Returns true if a call that was `sent` then, and has met NOSCRIPT, must send the source.
    /// Otherwise, another call has done so since, and the retry follows it on this connection.
    pub(super) fn claim_source(&self, script: &Script, sent: Instant) -> bool {
        let mut sources = self.sources.lock();
        let is_first = sources.get(&script.sha1).is_none_or(|last| *last <= sent);
        sources.extend(is_first.then(|| (script.sha1.clone(), Instant::now())));
        is_first
    }
}

impl RedisInner {
    /// Asks for the run, because a server with this `id` has refused a call on `key`.
    ///
    /// The id belongs to the answer's run even if the answer has another one, because each shard
    /// behind a proxy has its own. The question has its own task, since on a slow server no call
    /// would live to see the answer.
    pub(super) async fn find_run_of(
        &self,
        id: &str,
        manager: &ConnectionManager,
        connection: &Arc<Connection>,
        key: &[u8],
        asking: bool,
    ) -> Result<Arc<Primary>, RequestError> {
        if let Some(primary) = connection.primary().filter(|it| it.has_id(id)) {
            return Ok(primary);
        }
        let redis = self.runs.backend.upgrade().ok_or(RequestError::Closed)?;
        let ask = || {
            let (manager, connection) = (manager.clone(), connection.clone());
            let (id, key, (result, answer)) = (id.to_owned(), key.to_vec(), oneshot::channel());
            spawn(async move {
                let limit = redis.request_timeout * 2;
                let found =
                    with_timeout(limit, redis.find_run(&manager, &connection, &key, asking));
                let found = found.await.unwrap_or(Err(RequestError::TimedOut(limit)));
                let _ = result.send(found.inspect(|primary| primary.add_shard(&id)));
            });
            answer.shared()
        };
        let answer = {
            let mut newest = connection.repairs.question.lock();
            newest.take_if(|(cause, it)| cause != id || it.clone().now_or_never().is_some());
            newest.get_or_insert_with(|| (id.to_owned(), ask())).1.clone()
        };
        answer.await.map_err(|_| RequestError::RuntimeShutDown)?
    }
}
