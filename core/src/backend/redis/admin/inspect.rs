//! Inspects and lists locks. The results are for diagnostics only, and locking never depends on
//! them.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use redis::{Value, cmd, from_redis_value};

use crate::backend::redis::node::{MAX_BATCH_SIZE, Node};
use crate::backend::redis::owner_value::LockValue;
use crate::backend::redis::router::Router;
use crate::backend::redis::script::replies::{
    bytes, newer_layout_error, parse_pttl, parse_unsigned,
};
use crate::backend::redis::script::{self, Call};
use crate::backend::reply_within;
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::reported_limit;
use crate::protocol::timing::PollSchedule;
use crate::token::Token;

/// The length at which an inspection truncates a lock's value. Only values that other software
/// wrote can be this long.
const MAX_VALUE_BYTES: usize = 1024;
/// The maximum number of waiters, and of leases, that an inspection reads.
const MAX_INSPECTED_ENTRIES: usize = 1000;
/// A heartbeat's score is this number plus its expiry; see `script/lua/common.lua`.
const ID_SCORE_BASE: u64 = 10_u64.pow(16);
/// The number of keys that the server examines in one SCAN call, during which it serves no other client.
const SCAN_COUNT: usize = 2000;

impl Router {
    pub(crate) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        let reply = self.run(&self.inspect_call(name)).await?;
        let parsed = InspectReply::parse(&reply)
            .ok_or_else(|| self.context.server.unexpected_reply_error("an inspection"))?;
        if parsed.has_newer_layout() {
            return Err(newer_layout_error());
        }
        Ok(parsed.to_lock_info(name))
    }

    /// Returns the untruncated owner value of each holder of the lock.
    pub(crate) async fn holder_values(&self, name: &Name) -> Result<Vec<Vec<u8>>> {
        let keys = self.context.prefix.keys(name);
        let value = match self.run(&script::GET.call([keys.lock.clone()])).await? {
            Value::BulkString(value) => value,
            Value::Nil => return Ok(Vec::new()),
            _ => return Err(self.context.server.unexpected_reply_error("GET")),
        };
        match LockValue::parse(&value) {
            LockValue::Newer => Err(newer_layout_error()),
            LockValue::Group => {
                let members =
                    self.run(&script::ZRANGE.call([keys.leases()]).arg(0).arg(-1)).await?;
                let members: Vec<Vec<u8>> = from_redis_value(members)
                    .map_err(|_| self.context.server.unexpected_reply_error("ZRANGE"))?;
                Ok(members.into_iter().filter(|member| member.starts_with(b"fl1:")).collect())
            }
            _ => Ok(vec![value]),
        }
    }

    /// Returns the locks that are held or have waiters. With an empty prefix, other clients' locks
    /// can't be told apart from ordinary string keys, so they are listed only if they have waiters.
    pub(crate) async fn list(&self) -> Result<Vec<LockInfo>> {
        let names: Vec<Name> = self.scan_all_names().await?.into_iter().collect();
        let mut infos = Vec::new();
        for batch in names.chunks(MAX_BATCH_SIZE) {
            let calls = Vec::from_iter(batch.iter().map(|name| self.inspect_call(name)));
            let page = self.run_all(&calls).map(Ok);
            let replies =
                reply_within(self.context.request_timeout, &self.context.server, page).await?;
            for (name, reply) in batch.iter().zip(replies) {
                let reply = match reply {
                    Ok(reply) => reply.value,
                    // The key isn't a string, so it isn't a lock.
                    Err(error) if error.is_wrong_type() => continue,
                    Err(error) => return Err(self.context.server.translate_error(&error)),
                };
                let parsed = InspectReply::parse(&reply)
                    .ok_or_else(|| self.context.server.unexpected_reply_error("an inspection"))?;
                let info = parsed.to_lock_info(name);
                let may_be_other_data =
                    info.state == LockState::Foreign && self.context.prefix.is_empty();
                let is_listed =
                    if may_be_other_data { !info.queue.is_empty() } else { info.is_in_use() };
                if is_listed {
                    infos.push(info);
                }
            }
        }
        Ok(infos)
    }

    /// Scans every primary, and returns the names that have a lock key or a queue key.
    async fn scan_all_names(&self) -> Result<BTreeSet<Name>> {
        let mut names = BTreeSet::new();
        let nodes = self.current_primaries();
        for (node, _) in
            reply_within(self.context.request_timeout, &self.context.server, nodes).await?
        {
            self.scan_names(&node, &mut names).await?;
        }
        Ok(names)
    }

    /// Adds the lock names of one server to `names`. SCAN may return a key twice, and may miss a
    /// new key.
    async fn scan_names(&self, node: &Node, names: &mut BTreeSet<Name>) -> Result<()> {
        let mut cursor = "0".to_owned();
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(&cursor)
                .arg("MATCH")
                .arg(self.context.prefix.scan_pattern())
                .arg("COUNT")
                .arg(SCAN_COUNT);
            let page =
                node.command(scan).map_err(|error| self.context.server.translate_error(&error));
            let reply =
                reply_within(self.context.request_timeout, &self.context.server, page).await?;
            let (next, keys): (String, Vec<Vec<u8>>) = from_redis_value(reply)
                .map_err(|_| self.context.server.unexpected_reply_error("SCAN"))?;
            names.extend(keys.iter().filter_map(|key| self.context.prefix.parse_lock_name(key)));
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    fn inspect_call(&self, name: &Name) -> Call {
        let keys = self.context.prefix.keys(name);
        let deadlines = self
            .context
            .runs
            .may_need_deadlines()
            .then(|| self.context.prefix.deadlines_key(keys.slot));
        let call = script::INSPECT.call(keys.common().into_iter().chain(deadlines));
        call.arg(MAX_VALUE_BYTES).arg(MAX_INSPECTED_ENTRIES)
    }
}

/// The reply of `script/lua/inspect.lua`.
struct InspectReply<'a> {
    value: Option<&'a [u8]>,
    remaining: Option<Duration>,
    token: Option<Token>,
    /// The queue entries: owner values, each followed by its enqueue time in microseconds.
    queue: &'a [Value],
    /// Server time in microseconds.
    now: u64,
    /// The leases that share the lock: owner values, each followed by its expiry in ms. After them
    /// come owner ids, each followed by its token.
    leases: &'a [Value],
}

impl<'a> InspectReply<'a> {
    fn parse(reply: &'a Value) -> Option<Self> {
        let Value::Array(fields) = reply else {
            return None;
        };
        let [value, remaining, record, Value::Array(queue), now, Value::Array(leases)] =
            fields.as_slice()
        else {
            return None;
        };
        Some(InspectReply {
            value: bytes(value),
            remaining: parse_pttl(remaining)?,
            token: bytes(record).and_then(parse_token_from_record),
            queue,
            now: parse_unsigned(now)?,
            leases,
        })
    }

    fn has_newer_layout(&self) -> bool {
        self.value.is_some_and(|value| LockValue::parse(value) == LockValue::Newer)
    }

    fn to_lock_info(&self, name: &Name) -> LockInfo {
        LockInfo::new(name.as_str(), self.holders(), self.waiters())
    }

    fn holders(&self) -> Vec<HolderInfo> {
        match self.value {
            Some(value) if LockValue::parse(value) == LockValue::Group => self.shared_holders(),
            Some(value) => vec![self.holder_info(value, self.token, self.remaining)],
            None => Vec::new(),
        }
    }

    /// Returns the leases that share the lock, oldest first.
    fn shared_holders(&self) -> Vec<HolderInfo> {
        let entries: Vec<_> = self.leases.chunks(2).filter_map(member_and_score).collect();
        let tokens: HashMap<_, _> = entries.iter().copied().collect();
        let holder = |(value, expiry): &(&[u8], u64)| {
            let id = value.strip_prefix(b"fl1:")?.get(..32)?;
            let left = expiry.checked_sub(self.now / 1000).filter(|left| *left > 0)?;
            let token = tokens.get(id).copied().and_then(Token::new);
            Some(self.holder_info(value, token, Some(Duration::from_millis(left))))
        };
        let mut holders: Vec<_> = entries.iter().filter_map(holder).collect();
        holders.sort_by_key(|holder| holder.token);
        holders
    }

    fn holder_info(
        &self,
        value: &[u8],
        token: Option<Token>,
        left: Option<Duration>,
    ) -> HolderInfo {
        match LockValue::parse(value) {
            LockValue::Lease { owner, ttl, limit, text } => HolderInfo {
                state: if ttl == 0 { LockState::Cooldown } else { LockState::Held },
                owner: owner.to_string(),
                token,
                // A token is the server's time at the grant, or slightly higher.
                held: token.map(|token| self.elapsed_since(token.get())),
                ttl_left: left,
                limit: reported_limit(limit),
                metadata: text.map(str::to_owned),
                ..HolderInfo::default()
            },
            _ => HolderInfo {
                state: LockState::Foreign,
                owner: String::from_utf8_lossy(value).into_owned(),
                ttl_left: left,
                limit: Some(1),
                ..HolderInfo::default()
            },
        }
    }

    /// Returns the queue without the expired entries, which stay until the next handover.
    fn waiters(&self) -> Vec<WaiterInfo> {
        let entries: Vec<_> = self.queue.chunks(2).filter_map(member_and_score).collect();
        let heartbeats: HashMap<_, _> = entries.iter().copied().collect();
        // The heartbeats follow the entries, so a truncated reply may lack them.
        let is_truncated = entries.len() >= MAX_INSPECTED_ENTRIES;
        let waiter = |&(value, order): &(&[u8], u64)| {
            // Skip heartbeats and tombstones, which share the queue's sorted set but aren't owner
            // values.
            let LockValue::Lease { owner, ttl, text, .. } = LockValue::parse(value) else {
                return None;
            };
            let waiting = self.elapsed_since(order);
            let heartbeat = heartbeats.get(owner.to_string().as_bytes());
            let is_alive = waiting < PollSchedule::FAST.waiter_ttl(Duration::from_millis(ttl))
                || heartbeat.is_some_and(|score| score.saturating_sub(ID_SCORE_BASE) > self.now);
            (is_alive || is_truncated).then(|| WaiterInfo {
                owner: owner.to_string(),
                waiting,
                metadata: text.map(str::to_owned),
                ..WaiterInfo::default()
            })
        };
        entries.iter().filter_map(waiter).collect()
    }

    fn elapsed_since(&self, micros: u64) -> Duration {
        Duration::from_micros(self.now.saturating_sub(micros))
    }
}

/// Returns a member of a sorted set and its score.
fn member_and_score(entry: &[Value]) -> Option<(&[u8], u64)> {
    let [member, score] = entry else { return None };
    let score: f64 = std::str::from_utf8(bytes(score)?).ok()?.parse().ok()?;
    Some((bytes(member)?, score as u64))
}

/// Returns the token in a token record.
fn parse_token_from_record(record: &[u8]) -> Option<Token> {
    let text = std::str::from_utf8(record).ok()?;
    Token::new(text.split(' ').next()?.parse().ok()?)
}
