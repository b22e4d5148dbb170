//! The part of Redis 7.0 that fencelock uses, without a clock or a network.
//!
//! `tests/real_redis.rs` compares it with a real server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use self::resp::Frame;
pub use self::script::source as script_source;

mod resp;
mod script;

/// The keys of a server. A clone is cheap, and serves as a snapshot.
pub type Data = BTreeMap<Arc<str>, Arc<Entry>>;

/// The value of a key, and its expiry.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The value of a string.
    pub text: String,
    /// The scores and members of a sorted set, in order. A string has none.
    pub members: Vec<(f64, String)>,
    /// The last millisecond at which the key exists.
    pub expiry: Option<i64>,
}

/// One run of a server, from its start to its end.
#[derive(Clone, Default)]
pub struct Redis {
    /// The stored keys.
    pub data: Data,
    /// The server's clock, in microseconds since 1970. It stands still during a request.
    pub now: i64,
    /// The messages that have been published and not yet delivered, with their channels.
    pub published: Vec<(String, String)>,
    /// True if the server rejects commands that need memory.
    pub is_out_of_memory: bool,
    /// A command that the user may not run.
    pub denied_command: Option<&'static str>,
    pub(crate) is_replica: bool,
    /// True if the server has a `maxmemory`, and the policy `volatile-lru`.
    may_evict: bool,
    pub(crate) evicted_keys: usize,
    run_id: u64,
    /// Changes at each restart and promotion, and when a first replica connects.
    pub(crate) replication_id: u64,
    /// The replication id from before a promotion, or 0.
    pub(crate) previous_replication_id: u64,
    pub(crate) started_at: i64,
    pub(crate) flush_count: u32,
    pub(crate) scripts: BTreeSet<String>,
    /// The number of commands that have changed the data.
    pub(crate) write_count: u64,
    /// For a connection that tracks keys: those that its request has read so far.
    pub(crate) reads: Option<crate::tracking::TrackedKeys>,
    /// While a script runs: the `write_count` at its start.
    script_start: Option<u64>,
}

impl Redis {
    pub(crate) fn new(may_evict: bool) -> Self {
        Redis { may_evict, ..Redis::default() }
    }

    /// Returns the next run of this server, with the same data, role and settings.
    pub(crate) fn restarted(&self, run_id: u64, now: i64) -> Self {
        let (data, is_replica, may_evict) = (self.data.clone(), self.is_replica, self.may_evict);
        let (replication_id, started_at) = (run_id, now);
        Redis {
            data,
            is_replica,
            may_evict,
            run_id,
            replication_id,
            started_at,
            ..Redis::default()
        }
    }

    /// Sets the clock, and removes the keys that have expired.
    pub fn set_clock(&mut self, micros: i64) {
        self.now = micros;
        self.data.retain(|_, entry| entry.expiry.is_none_or(|expiry| expiry >= micros / 1000));
    }

    /// Runs a request of a client.
    pub fn execute(&mut self, words: &[String]) -> Frame {
        let hash = match words[0].as_str() {
            "EVAL" | "EVALSHA" if self.denied_command == Some("EVAL") => {
                return self.permission_error("EVAL");
            }
            "EVAL" => script::load(&words[1]),
            "EVALSHA" if self.scripts.contains(&words[1]) => words[1].clone(),
            "EVALSHA" => return error("NOSCRIPT No matching script. Please use EVAL."),
            _ => return self.run_command(words),
        };
        let (keys, arguments) = words[3..].split_at(integer(&words[2]) as usize);
        self.script_start = Some(self.write_count);
        let reply = script::run(self, &hash, keys, arguments);
        self.script_start = None;
        self.scripts.insert(hash);
        reply
    }

    /// Returns the text of `INFO`, for all sections.
    pub fn info(&self) -> String {
        let uptime = self.now / 1_000_000 - self.started_at / 1_000_000;
        let flushes = (self.flush_count > 0)
            .then(|| format!("cmdstat_flushall:calls={},\r\n", self.flush_count));
        let (memory, policy) =
            if self.may_evict { (1 << 30, "volatile-lru") } else { (0, "noeviction") };
        format!(
            "# Server\r\nredis_version:7.0.0\r\nredis_mode:standalone\r\nrun_id:{:040x}\r\n\
             uptime_in_seconds:{uptime}\r\nmaxmemory:{memory}\r\n\
             maxmemory_policy:{policy}\r\nevicted_keys:{}\r\nrole:{}\r\n\
             master_replid:{:040x}\r\nmaster_replid2:{:040x}\r\n{}",
            self.run_id,
            self.evicted_keys,
            if self.is_replica { "slave" } else { "master" },
            self.replication_id,
            self.previous_replication_id,
            flushes.unwrap_or_default(),
        )
    }

    fn permission_error(&self, command: &str) -> Frame {
        Frame::Error(match self.script_start {
            Some(_) => {
                "ERR The user executing the script can't run this command or subcommand".into()
            }
            None => format!("NOPERM this user has no permissions to run the '{command}' command"),
        })
    }

    fn run_command(&mut self, words: &[String]) -> Frame {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let needs_memory = matches!(words[0], "SET" | "SETRANGE" | "ZADD");
        let writes = matches!(words[0], "DEL" | "PEXPIRE" | "ZREM" | "ZREMRANGEBYSCORE");
        if self.denied_command == Some(words[0]) {
            return self.permission_error(words[0]);
        } else if !needs_memory && !writes {
            return self.read(&words);
        } else if self.is_replica {
            return error("READONLY You can't write against a read only replica.");
        }
        // Redis doesn't stop a script halfway for lack of memory.
        let has_written = self.script_start.is_some_and(|start| start < self.write_count);
        if needs_memory && self.is_out_of_memory && !has_written {
            return error("OOM command not allowed when used memory > 'maxmemory'.");
        }
        self.write_count += 1;
        if let ["DEL", ref keys @ ..] = *words {
            return count(keys.iter().filter_map(|key| self.data.remove(*key)).count());
        }
        let mut entry = self.data.remove(words[1]).map(Arc::unwrap_or_clone);
        let reply = write(&mut entry, &words, self.now / 1000);
        if let Some(entry) = entry.filter(|e| !e.text.is_empty() || !e.members.is_empty()) {
            self.data.insert(words[1].into(), Arc::new(entry));
        }
        reply
    }

    fn read(&mut self, words: &[&str]) -> Frame {
        if let Some(reads) = &mut self.reads {
            let keys = match words[0] {
                "EXISTS" => &words[1..],
                "GET" | "PTTL" | "ZSCORE" => &words[1..2],
                _ => &[],
            };
            reads.extend(keys.iter().map(|key| (key.to_string(), self.data.get(*key).cloned())));
        }
        let entry = words.get(1).and_then(|key| self.data.get(*key));
        let members = entry.map_or(&[][..], |entry| &entry.members);
        let rank = |member: &str| members.iter().position(|(_, other)| other == member);
        match *words {
            ["GET", _] => entry.map_or(Frame::Nil, |entry| Frame::Text(entry.text.clone())),
            ["EXISTS", ref keys @ ..] => {
                count(keys.iter().filter(|key| self.data.contains_key(**key)).count())
            }
            ["PTTL", _] => Frame::Integer(
                entry.map_or(-2, |entry| entry.expiry.map_or(-1, |end| end - self.now / 1000)),
            ),
            ["ZCARD", _] => count(members.len()),
            ["ZRANK", _, member] => rank(member).map_or(Frame::Nil, count),
            ["ZSCORE", _, member] => {
                rank(member).map_or(Frame::Nil, |rank| Frame::Text(format_number(members[rank].0)))
            }
            ["ZRANGE", _, first, last, ref options @ ..] => {
                let index = |word| match integer(word) {
                    from_end @ ..0 => members.len() as i64 + from_end,
                    index => index,
                };
                let range = index(first)..=index(last);
                list((0..).zip(members).filter(|(n, _)| range.contains(n)).map(|m| m.1), options)
            }
            ["ZREVRANGEBYSCORE", _, max, min, ref options @ ..] => {
                let range = number(min)..=number(max);
                list(members.iter().rev().filter(|(score, _)| range.contains(score)), options)
            }
            ["TIME"] => {
                Frame::texts([self.now / 1_000_000, self.now % 1_000_000].map(|n| n.to_string()))
            }
            ["PUBLISH", channel, message] => {
                self.published.push((channel.into(), message.into()));
                count(0)
            }
            ["INFO", ..] => Frame::Text(self.info()),
            ["PING"] => Frame::Text("PONG".into()),
            ["SCAN", ..] => Frame::Array(vec![
                Frame::Text("0".into()),
                Frame::texts(self.data.keys().map(|key| &**key)),
            ]),
            ["CONFIG", ..] => error("ERR unknown subcommand"),
            _ => panic!("simulator: Redis lacks the command {words:?}"),
        }
    }
}

/// Applies a write to the entry of its key.
fn write(slot: &mut Option<Entry>, words: &[&str], now_ms: i64) -> Frame {
    let exists = slot.is_some();
    let entry =
        slot.get_or_insert(Entry { text: String::new(), members: Vec::new(), expiry: None });
    let size = entry.members.len();
    match *words {
        ["SET", _, text, ref options @ ..] => {
            let ttl = options.iter().position(|o| *o == "PX").map(|at| integer(options[at + 1]));
            if ttl.is_some_and(|ttl| ttl <= 0) {
                return error("ERR invalid expire time in 'set' command");
            } else if options.contains(if exists { &"NX" } else { &"XX" }) {
                return Frame::Nil;
            }
            let expiry = ttl.map(|ttl| now_ms + ttl);
            *entry = Entry { text: text.into(), members: Vec::new(), expiry };
            Frame::Status("OK".into())
        }
        ["SETRANGE", _, offset, text] => {
            let offset = integer(offset) as usize;
            entry.text.replace_range(offset..offset + text.len(), text);
            count(entry.text.len())
        }
        ["PEXPIRE", _, ttl] if integer(ttl) > 0 => {
            entry.expiry = Some(now_ms + integer(ttl));
            count(exists.into())
        }
        ["PEXPIRE", _, _] => {
            *slot = None;
            count(exists.into())
        }
        ["ZADD", _, ref rest @ ..] => {
            let (condition, pairs) = rest.split_at(rest.len() % 2);
            for pair in pairs.chunks(2) {
                let is_known = entry.members.iter().any(|(_, member)| member == pair[1]);
                if !condition.contains(if is_known { &"NX" } else { &"XX" }) {
                    entry.members.retain(|(_, member)| member != pair[1]);
                    entry.members.push((number(pair[0]), pair[1].into()));
                }
            }
            entry.members.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
            count(entry.members.len() - size)
        }
        ["ZREM", _, ref members @ ..] => {
            entry.members.retain(|(_, member)| !members.contains(&member.as_str()));
            count(size - entry.members.len())
        }
        ["ZREMRANGEBYSCORE", _, min, max] => {
            entry.members.retain(|(score, _)| !(number(min)..=number(max)).contains(score));
            count(size - entry.members.len())
        }
        _ => panic!("simulator: Redis lacks the command {words:?}"),
    }
}

/// Returns the reply of a range command, with the options `WITHSCORES` and `LIMIT 0 n`.
fn list<'a>(members: impl Iterator<Item = &'a (f64, String)>, options: &[&str]) -> Frame {
    let limit = options.iter().position(|option| *option == "LIMIT");
    let limit = limit.map_or(usize::MAX, |at| integer(options[at + 2]) as usize);
    let width = if options.contains(&"WITHSCORES") { 2 } else { 1 };
    let fields = |(score, member): &(f64, String)| [member.clone(), format_number(*score)];
    Frame::texts(members.take(limit).flat_map(|member| fields(member).into_iter().take(width)))
}

/// Formats a number. Below 10^17, the result for a whole number is that of Redis's `%.17g`.
pub fn format_number(number: f64) -> String {
    if number.fract() == 0.0 { (number as i64).to_string() } else { number.to_string() }
}

fn number(word: &str) -> f64 {
    word.parse().unwrap_or_else(|_| panic!("script: {word:?} isn't a number"))
}

fn integer(word: &str) -> i64 {
    word.parse().unwrap_or_else(|_| panic!("script: {word:?} isn't an integer"))
}

fn count(number: usize) -> Frame {
    Frame::Integer(number as i64)
}

fn error(text: &str) -> Frame {
    Frame::Error(text.into())
}
