//! `memory:` – locks inside one process.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use super::{Backend, ReplyFuture};
use crate::backend::EventSink;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::ClientId;
use crate::protocol::table::{LockRecord, Owner, TableEnv};
use crate::runtime::clock::{Instant, unix_micros};
use crate::runtime::fork::PerProcess;
use crate::token::Token;

/// A client of one space.
pub(super) struct Memory {
    space: Arc<Mutex<Space>>,
    client: ClientId,
}

impl Memory {
    /// Opens the space of the URL. `memory:` is private to the client, and `memory:NAME` is shared
    /// within the process.
    pub(super) fn open(target: &BackendUrl, events: &Arc<dyn EventSink>) -> Result<Self> {
        let name = target.after_scheme();
        let space = if name.is_empty() {
            Arc::default()
        } else if name.contains(['/', '?']) {
            return Err(Error::invalid(
                "a memory URL is memory: or memory:NAME, without slashes or options of its own",
            ));
        } else {
            shared_space(name)
        };
        let memory = Memory { space, client: ClientId::random() };
        memory.space().surroundings.clients.insert(memory.client, Arc::downgrade(events));
        Ok(memory)
    }

    /// Each step is complete when it returns, so a release needn't leave a mark for late requests.
    fn end(
        &self,
        waiter: &LockRequest,
        token: Option<Token>,
        rest: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let owner = waiter.owner;
        done(
            self.space()
                .at(&waiter.name, |entry, around| entry.release(owner, token, rest, around)),
        )
    }

    fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.space().surroundings.clients.remove(&self.client);
    }
}

fn shared_space(name: &str) -> Arc<Mutex<Space>> {
    static SPACES: PerProcess<Mutex<HashMap<String, Arc<Mutex<Space>>>>> = PerProcess::new();
    SPACES
        .get()
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .entry(name.to_owned())
        .or_default()
        .clone()
}

fn done<T: Send + 'static>(value: T) -> ReplyFuture<T> {
    Box::pin(std::future::ready(Ok(value)))
}

impl Backend for Memory {
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let me = Owner::new(waiter, self.client);
        done(self.space().at(&waiter.name, |entry, around| entry.acquire(me, mode, around)))
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        _tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        self.end(waiter, token, Duration::ZERO)
    }

    fn release_after(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        _tombstone: bool,
        left: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        self.end(waiter, Some(token), left)
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let mut space = self.space();
        let renewed = leases.iter().map(|Renewal { waiter, ttl, .. }| {
            Ok(space.at(&waiter.name, |entry, around| entry.renew(waiter.owner, *ttl, around)))
        });
        done(renewed.collect())
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        done(self.space().at(name, |entry, around| entry.info(name, around)))
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let mut space = self.space();
        let names: Vec<_> = space.locks.keys().cloned().collect();
        let mut infos: Vec<_> = names
            .iter()
            .map(|name| space.at(name, |entry, around| entry.info(name, around)))
            .filter(LockInfo::is_in_use)
            .collect();
        infos.sort_by(|a, b| a.name.cmp(&b.name));
        done(infos)
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        done(self.space().at(name, |entry, around| entry.force_release(around)))
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let text = "These locks exclude only the threads and tasks of this process.";
        done(vec![Guarantee::new("reach", Safety::Safe, text)])
    }

    fn close(&self) -> ReplyFuture<()> {
        done(())
    }
}

/// All locks of one space.
#[derive(Default)]
struct Space {
    locks: HashMap<Name, LockRecord>,
    surroundings: Around,
}

/// The world around the entries of a space.
///
/// The last token is kept for all names together, so a name that isn't in use takes no memory.
#[derive(Default)]
struct Around {
    clients: HashMap<ClientId, Weak<dyn EventSink>>,
    last_token: u64,
}

impl Space {
    fn at<T>(&mut self, name: &Name, step: impl FnOnce(&mut LockRecord, &mut Around) -> T) -> T {
        let mut entry = self.locks.remove(name).unwrap_or_default();
        let result = step(&mut entry, &mut self.surroundings);
        if !entry.is_empty() {
            self.locks.insert(name.clone(), entry);
        }
        result
    }
}

impl Around {
    fn tell(&self, client: ClientId, what: impl FnOnce(&dyn EventSink)) {
        if let Some(events) = self.clients.get(&client).and_then(Weak::upgrade) {
            what(&*events);
        }
    }
}

impl TableEnv for Around {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn next_token(&mut self) -> Token {
        self.last_token = self.min_token();
        Token::at_least(self.last_token)
    }

    fn min_token(&self) -> u64 {
        unix_micros().max(self.last_token + 1)
    }

    /// Always true: the leases of a client that left last until their ttl, as on a server.
    fn is_alive(&mut self, _client: ClientId) -> bool {
        true
    }

    fn granted(&mut self, to: &Owner, token: Token) {
        self.tell(to.client, |events| events.granted(to.id, token.get()));
    }

    fn revoked(&mut self, from: &Owner) {
        self.tell(from.client, |events| events.revoked(from.id));
    }
}
