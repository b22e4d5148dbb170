//! `memory:` – locks inside one process.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use super::{Backend, ReplyFuture};
use crate::backend::EventSink;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, Result};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, FollowerGrants, LockRequest, Predecessor, Release, ReleaseReply,
    RenewReply, Renewal,
};
use crate::protocol::owner::ClientId;
use crate::protocol::table::{LockRecord, LockRecordContext, Owner};
use crate::runtime::clock::{Instant, unix_micros};
use crate::runtime::fork::PerProcess;
use crate::token::Token;

/// The `memory:` backend: one client of a [`Namespace`].
pub(super) struct MemoryBackend {
    namespace: Arc<Mutex<Namespace>>,
    client: ClientId,
}

impl MemoryBackend {
    /// Opens the namespace of the URL. `memory:` is private to the client, and `memory:NAME` is
    /// shared by the clients of this process that have the same prefix.
    pub(super) fn open(
        url: &BackendUrl,
        prefix: &str,
        events: &Arc<dyn EventSink>,
    ) -> Result<Self> {
        let name = url.server() + &url.backend_query();
        let namespace = if name.is_empty() {
            Arc::default()
        } else if name.contains(['/', '?']) {
            return Err(Error::invalid(
                "invalid memory URL; expected memory: or memory:NAME, without slashes or backend \
                 options",
            ));
        } else {
            // A name has no slash, so no two pairs give the same key.
            shared_namespace(format!("{name}/{prefix}"))
        };
        let memory = MemoryBackend { namespace, client: ClientId::random() };
        memory.namespace.lock().env.clients.insert(memory.client, Arc::downgrade(events));
        Ok(memory)
    }
}

impl Drop for MemoryBackend {
    fn drop(&mut self) {
        self.namespace.lock().env.clients.remove(&self.client);
    }
}

fn shared_namespace(key: String) -> Arc<Mutex<Namespace>> {
    static NAMESPACES: PerProcess<Mutex<HashMap<String, Arc<Mutex<Namespace>>>>> =
        PerProcess::new();
    NAMESPACES.get().lock().entry(key).or_default().clone()
}

fn ready_reply<T: Send + 'static>(value: T) -> ReplyFuture<T> {
    Box::pin(std::future::ready(Ok(value)))
}

impl Backend for MemoryBackend {
    fn acquire(
        &self,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
        _: &[Arc<LockRequest>],
    ) -> ReplyFuture<(AcquireReply, FollowerGrants)> {
        let owner = Owner::new(waiter, self.client);
        let reply = self
            .namespace
            .lock()
            .update_record(&waiter.name, |record, env| record.acquire(owner, mode, env));
        ready_reply((reply, Vec::new()))
    }

    /// No tombstone is needed, because requests can't arrive late.
    fn release(
        &self,
        Release { waiter, token, cooldown, .. }: Release,
    ) -> ReplyFuture<ReleaseReply> {
        ready_reply(self.namespace.lock().update_record(&waiter.name, |record, env| {
            record.release(waiter.owner, token, cooldown, env)
        }))
    }

    fn transfer(&self, from: Predecessor, to: &Arc<LockRequest>) -> ReplyFuture<AcquireReply> {
        let owner = Owner::new(to, self.client);
        ready_reply(
            self.namespace
                .lock()
                .update_record(&to.name, |record, env| record.transfer(from, owner, env)),
        )
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let mut namespace = self.namespace.lock();
        let renewed = leases.iter().map(|Renewal { waiter, ttl, .. }| {
            Ok(namespace
                .update_record(&waiter.name, |record, env| record.renew(waiter.owner, *ttl, env)))
        });
        ready_reply(renewed.collect())
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        ready_reply(self.namespace.lock().update_record(name, |record, env| record.info(name, env)))
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let mut namespace = self.namespace.lock();
        let names: Vec<_> = namespace.locks.keys().cloned().collect();
        let mut infos: Vec<_> = names
            .iter()
            .map(|name| namespace.update_record(name, |record, env| record.info(name, env)))
            .filter(LockInfo::is_in_use)
            .collect();
        infos.sort_by(|a, b| a.name.cmp(&b.name));
        ready_reply(infos)
    }

    fn force_release(&self, name: &Name, token: Option<Token>) -> ReplyFuture<bool> {
        ready_reply(self.namespace.lock().update_record(name, |record, env| match token {
            Some(token) => record.force_release_lease(token, env),
            None => record.force_release(env),
        }))
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let text = "These locks exclude only the threads and tasks of this process.";
        ready_reply(vec![Guarantee::new("reach", Safety::Safe, text)])
    }

    fn close(&self) -> ReplyFuture<()> {
        ready_reply(())
    }
}

/// All locks of one `memory:` URL.
#[derive(Default)]
struct Namespace {
    locks: HashMap<Name, LockRecord>,
    env: MemoryContext,
}

/// The state that all locks in a namespace share: the connected clients and the token counter.
///
/// All names share one token counter, so an unused name takes no memory.
#[derive(Default)]
struct MemoryContext {
    clients: HashMap<ClientId, Weak<dyn EventSink>>,
    last_token: u64,
}

impl Namespace {
    /// Runs one operation on the record of a name.
    fn update_record<T>(
        &mut self,
        name: &Name,
        operation: impl FnOnce(&mut LockRecord, &mut MemoryContext) -> T,
    ) -> T {
        let mut record = self.locks.remove(name).unwrap_or_default();
        let result = operation(&mut record, &mut self.env);
        if !record.is_empty() {
            self.locks.insert(name.clone(), record);
        }
        result
    }
}

impl MemoryContext {
    fn notify(&self, client: ClientId, send: impl FnOnce(&dyn EventSink)) {
        if let Some(events) = self.clients.get(&client).and_then(Weak::upgrade) {
            send(&*events);
        }
    }
}

impl LockRecordContext for MemoryContext {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn next_token(&mut self) -> Token {
        self.last_token = unix_micros().max(self.last_token + 1);
        Token::new_clamped(self.last_token)
    }

    /// Always returns true, so that a dropped client's leases last until they expire, as they would
    /// on a server.
    fn is_alive(&mut self, _client: ClientId) -> bool {
        true
    }

    fn on_lock_changed(&mut self, to: &Owner) {
        self.notify(to.client, |events| events.on_lock_changed(to.id));
    }

    fn on_revoked(&mut self, from: &Owner) {
        self.notify(from.client, |events| events.on_revoked(from.id));
    }
}
