//! Tests of the scripts' fast paths: how many commands they need, and that the general code would
//! have done the same.

use fastrand::Rng;
use redis::{Arg, Value};

use super::script::Script;
use super::*;
use crate::backend::redis::script::replies;
use crate::protocol::messages::{NO_LIMIT, ReleaseReply};

/// The fast paths whose cases the general code can handle too.
const FAST_PATHS: [&str; 3] = [
    include_str!("../script/lua/acquire_busy.lua"),
    include_str!("../script/lua/acquire_shared.lua"),
    include_str!("../script/lua/release_shared.lua"),
];

/// Goes in front of each script, and gives it the time in the last argument. The keys' expiries
/// move to a hash, where they follow that time.
const CLOCK: &str = "
local now, real = tonumber(table.remove(ARGV)), redis
local now_ms = math.floor(now / 1000)
local function left(key)
  local expiry = real.call('HGET', 'expiries', key)
  return real.call('EXISTS', key) == 0 and -2 or expiry and expiry - now_ms or -1
end
for _, key in ipairs(KEYS) do
  if tonumber(real.call('HGET', 'expiries', key) or now_ms) < now_ms then
    real.call('DEL', key)
  end
  if left(key) == -2 and real.call('HEXISTS', 'expiries', key) == 1 then
    real.call('HDEL', 'expiries', key)
  end
end
local redis = {pcall = real.pcall}
function redis.call(command, key, ...)
  if command == 'TIME' then
    return {tostring(math.floor(now / 1e6)), tostring(now % 1e6)}
  elseif command == 'PTTL' then
    return left(key)
  elseif command == 'PEXPIRE' then
    return real.call('HSET', 'expiries', key, now_ms + ...)
  elseif command == 'SET' then
    local value, _, ttl = ...
    real.call('HSET', 'expiries', key, now_ms + ttl)
    return real.call('SET', key, value)
  end
  return real.call(command, key, ...)
end
";

/// Returns the stored data, apart from what no script reads. The record and the leases must outlive
/// the lock, and the record also its token, but their exact ttls don't matter.
const DUMP: &str = "
local record, lock_left = redis.call('GET', KEYS[3]) or '', redis.call('PTTL', KEYS[1])
local lines = {redis.call('GET', KEYS[1]) or '', lock_left, (record:gsub('( [HR] %S+) %x+', '%1'))}
for _, key in ipairs({KEYS[2], KEYS[4]}) do
  table.insert(lines, table.concat(redis.call('ZRANGE', key, 0, -1, 'WITHSCORES'), ' '))
end
local ahead = ((tonumber(record:sub(1, 16)) or 0) - now) / 1000
for _, key in ipairs({KEYS[3], KEYS[4]}) do
  local left = redis.call('PTTL', key)
  local needed = math.max(lock_left, key == KEYS[3] and ahead or 0, 0) + 250000
  table.insert(lines, tostring(left == -2 or left > needed))
end
return table.concat(lines, ' | ')
";

/// What an administrator, another library or a newer version can do to a lock.
const DISTURBANCES: [&str; 7] = [
    "redis.call('DEL', KEYS[1])",
    "redis.call('DEL', KEYS[2])",
    "redis.call('DEL', KEYS[3])",
    "redis.call('DEL', KEYS[4])",
    "redis.call('DEL', KEYS[3], KEYS[4]) redis.call('SET', KEYS[1], 'theirs', 'PX', 50)",
    "redis.call('DEL', KEYS[3], KEYS[4]) redis.call('SET', KEYS[1], 'fl2:new', 'PX', 50)",
    "redis.call('DEL', unpack(KEYS))",
];

fn source(script: &'static Script) -> String {
    match script.call([]).eval().args_iter().nth(1) {
        Some(Arg::Simple(source)) => String::from_utf8(source.to_vec()).unwrap(),
        _ => panic!("EVAL has no source"),
    }
}

/// The hashes of one script, with and without its fast paths.
struct Versions([String; 2]);

impl Versions {
    fn load(server: &RedisServer, source: &str) -> Self {
        let general = FAST_PATHS.iter().fold(source.to_owned(), |text, it| text.replace(it, ""));
        let load = |source| server.query(&["SCRIPT", "LOAD", &format!("{CLOCK}{source}")]);
        Versions([source, &general].map(load))
    }
}

/// An owner id, and the tokens that it has received.
struct Caller {
    value: String,
    ttl: u32,
    limit: u32,
    tokens: Vec<u64>,
}

impl Caller {
    fn random(rng: &mut Rng, limits: &[u32]) -> Self {
        let ttl = rng.choice([100, 3_000, 30_000, 900_000]).unwrap();
        let limit = *rng.choice(limits).unwrap();
        let text = if limit > 1 { format!("{limit}\t") } else { String::new() };
        let value = format!("fl1:{:032x}:{:016x}:{ttl}:{text}test", rng.u128(..), rng.u8(..3));
        Caller { value, ttl, limit, tokens: vec![0] }
    }
}

/// Two locks that get the same calls at the same times. Only the first one has the fast paths.
struct Twins {
    raw: Connection,
    dump: Versions,
    now: u64,
    log: Vec<String>,
}

impl Twins {
    /// Runs a script on both locks, compares the results, and returns the reply. An error is `Nil`.
    fn run(&mut self, script: &Versions, key_order: &[usize], arguments: &[String]) -> Value {
        let [fast, general] = [0, 1].map(|twin| {
            let keys = |order: &[usize]| Vec::from_iter(order.iter().map(|it| twin * 10 + it));
            let mut call = redis::cmd("EVALSHA");
            call.arg(&script.0[twin]).arg(key_order.len()).arg(keys(key_order)).arg(arguments);
            let reply = call.arg(self.now).query(&mut self.raw).unwrap_or(Value::Nil);
            let mut dump = redis::cmd("EVALSHA");
            dump.arg(&self.dump.0[twin]).arg(4).arg(keys(ALL_KEYS)).arg(self.now);
            (reply, dump.query::<String>(&mut self.raw).unwrap())
        });
        self.log.push(format!("{} {arguments:?}: {general:?}", self.now));
        assert_eq!(fast, general, "after\n{}", self.log.join("\n"));
        fast.0
    }
}

const ALL_KEYS: &[usize] = &[1, 2, 3, 4];

#[test]
#[ignore = "slow: make test-core"]
fn g3_g7_g8_the_fast_paths_reply_and_store_as_the_general_code_does_slow() {
    const LIMITS: [&[u32]; 4] = [&[2], &[NO_LIMIT], &[1, NO_LIMIT], &[1, 2, 3, 5, NO_LIMIT]];
    let server = RedisServer::start();
    let [acquire, release, renew, restore, force] = [
        &script::ACQUIRE,
        &script::RELEASE,
        &script::RENEW,
        &script::RESTORE,
        &script::FORCE_RELEASE,
    ]
    .map(|script| Versions::load(&server, &source(script)));
    assert!(acquire.0[0] != acquire.0[1] && release.0[0] != release.0[1]);
    let disturbances = DISTURBANCES.map(|source| Versions::load(&server, source));
    let dump = Versions::load(&server, DUMP);
    let mut twins = Twins { raw: raw(server.port()), dump, now: 0, log: Vec::new() };

    for seed in 0..600 {
        let mut rng = Rng::with_seed(seed);
        let limits = rng.choice(LIMITS).unwrap();
        let mut callers = vec![Caller::random(&mut rng, limits)];
        let () = redis::cmd("FLUSHALL").query(&mut twins.raw).unwrap();
        (twins.now, twins.log) = (1_800_000_099_000_000, vec![format!("seed {seed}")]);
        let end = twins.now + 200_000_000;
        for _ in 0..30 {
            let pauses = [0, 3, 700, 1_000, 1_000, 50_000, 100_000, 2_000_000, 30_000_000];
            twins.now = end.min(twins.now + rng.choice(pauses).unwrap());
            let kind = rng.u8(..20);
            // Any other attempt is a retry, or a request that arrives late.
            if kind < 7 {
                callers.push(Caller::random(&mut rng, limits));
            }
            let age = if kind < 7 { 0 } else { rng.usize(..callers.len().min(4)) };
            let caller = callers.iter_mut().nth_back(age).unwrap();
            let (ttl, token) = (caller.ttl.to_string(), caller.tokens.last().unwrap().to_string());
            let mut arguments = vec![caller.value.clone(), "channel:".into()];
            let view = if rng.u8(..20) == 0 { "grace" } else { "" }.to_owned();
            match kind {
                0..10 => {
                    let mode = rng.choice(["try", "try", "try", "try", "enqueue", "poll"]).unwrap();
                    let seen = twins.now + rng.choice([0, 20_000, 900_000_000]).unwrap();
                    let seen = if rng.u8(..10) == 0 { seen } else { 0 };
                    arguments.extend([ttl, mode.into(), format!("{seen:016}")]);
                    arguments.extend((caller.limit > 1).then(|| caller.limit.to_string()));
                    arguments.push(view);
                    let reply = twins.run(&acquire, ALL_KEYS, &arguments);
                    let granted = replies::parse_acquire_reply(&reply).and_then(|it| it.token());
                    caller.tokens.extend(granted.map(Token::get));
                }
                10..16 => {
                    let any_token = rng.choice(&caller.tokens).unwrap().to_string();
                    arguments.push(if rng.u8(..4) == 0 { any_token } else { token });
                    arguments.push(u8::from(rng.u8(..15) == 0).to_string());
                    arguments.extend((rng.u8(..10) == 0).then(|| "500".into()));
                    arguments.push(view);
                    twins.run(&release, ALL_KEYS, &arguments);
                }
                _ if token == "0" => {}
                16 => _ = twins.run(&renew, &[1, 3, 4], &[caller.value.clone(), ttl, token, view]),
                17 => {
                    _ = {
                        let rest = [&*ttl, &token, "", "", "1", "0", &view].map(str::to_owned);
                        twins.run(&restore, &[1, 2, 3, 4, 5], &[&arguments[..], &rest].concat())
                    }
                }
                18 => _ = twins.run(&force, ALL_KEYS, &[arguments, vec![view]].concat()),
                _ => _ = twins.run(rng.choice(&disturbances).unwrap(), ALL_KEYS, &[]),
            }
        }
    }
}

impl Fixture {
    /// Returns the number of commands that scripts have run since the last call. INFO has its own
    /// test, because its count depends on the time.
    fn take_command_count(&mut self) -> u64 {
        let stats: String = self.command(&["INFO", "commandstats"]);
        let () = self.command(&["CONFIG", "RESETSTAT"]);
        let calls = |line: &str| {
            let (name, fields) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            let is_outside =
                ["eval", "config", "ping", "info"].iter().any(|it| name.starts_with(it));
            fields.split(',').next()?.parse::<u64>().ok().filter(|_| !is_outside)
        };
        stats.lines().filter_map(calls).sum()
    }

    /// Acquires the lock, and also returns the number of commands for that.
    async fn count_grant(&mut self, limit: u32) -> ((Arc<LockRequest>, Token), u64) {
        let waiter = limited("n", TTL, limit);
        self.take_command_count();
        let token = expect_granted(self.enqueue(&waiter).await);
        ((waiter, token), self.take_command_count())
    }

    async fn count_release(&mut self, (waiter, token): (Arc<LockRequest>, Token)) -> u64 {
        self.take_command_count();
        let reply = self.redis.release(Release::new(&waiter, Some(token), false)).await.unwrap();
        assert_eq!(reply, ReleaseReply::Released);
        self.take_command_count()
    }

    async fn count_failed_try(&mut self, limit: u32) -> u64 {
        self.take_command_count();
        assert_eq!(self.try_acquire(&limited("n", TTL, limit)).await, AcquireReply::Busy);
        self.take_command_count()
    }

    /// Creates a fixture whose connection has already asked for the server's run.
    async fn warmed_up() -> Self {
        let fixture = Fixture::new().await;
        expect_granted(fixture.enqueue(&waiter("other", TTL)).await);
        fixture
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn a_lock_without_waiters_needs_few_commands() {
    for (limit, expected) in [(1, [5, 3, 4]), (2, [8, 7, 7]), (NO_LIMIT, [8, 7, 7])] {
        let mut fixture = Fixture::warmed_up().await;
        let (lease, acquire) = fixture.count_grant(limit).await;
        let failed_try = fixture.count_failed_try(1).await;
        assert_eq!([acquire, failed_try, fixture.count_release(lease).await], expected, "{limit}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn a_free_lock_reads_the_server_s_id_once_and_its_policy_once_a_second() {
    let (mut fixture, began) = (Fixture::warmed_up().await, Instant::now());
    fixture.take_command_count();
    for _ in 0..100 {
        let (holder, token) = fixture.hold(TTL).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    }
    let mut connection = fixture.server.connection().await.unwrap();
    let count = fencelock_testkit::redis::calls(&mut connection, &["info"]).await.unwrap();
    assert!((100..=101 + began.elapsed().as_secs()).contains(&count), "{count}");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn a_shared_lease_next_to_others_needs_few_commands() {
    let mut fixture = Fixture::warmed_up().await;
    let (oldest, _) = fixture.count_grant(3).await;
    let (middle, _) = fixture.count_grant(3).await;
    // The leases are sorted by their expiry, so the last one must be the longest.
    tokio::time::sleep(ms(2)).await;
    let (newest, acquire) = fixture.count_grant(3).await;
    assert_eq!((acquire, fixture.count_failed_try(3).await), (12, 6));
    assert_eq!(fixture.count_release(newest).await, 10);
    fixture.count_release(oldest).await;
    assert_eq!(fixture.count_release(middle).await, 8);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_full_server_rejects_a_new_shared_lease_and_releases_the_others() {
    let mut fixture = Fixture::new().await;
    let leases = [fixture.count_grant(3).await.0, fixture.count_grant(3).await.0];
    let () = fixture.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    let () = fixture.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let record = fixture.record();
    fixture.count_failed_try(2).await;
    for lease in leases {
        fixture.redis.acquire_one(&limited("n", TTL, 3), AcquireMode::Try).await.unwrap_err();
        fixture.count_release(lease).await;
    }
    fixture.redis.acquire_one(&limited("n", TTL, 3), AcquireMode::Try).await.unwrap_err();
    assert_eq!((fixture.all_keys(), fixture.record()), (vec![keys("n").record], record));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_lock_that_has_lost_its_expiry_gets_that_of_its_longest_lease() {
    let mut fixture = Fixture::new().await;
    expect_granted(fixture.enqueue(&limited("n", 2 * TTL, 2)).await);
    let () = fixture.command(&["PERSIST", &keys("n").lock]);
    expect_granted(fixture.enqueue(&limited("n", TTL, 2)).await);
    assert_just_below(fixture.pttl(&keys("n").lock), 2 * TTL);
}

/// The commands of these paths don't show that they skip common.lua, which costs most of the time.
#[test]
#[ignore = "needs a server: make test-core"]
fn a_claim_and_a_failed_try_reply_before_the_general_code() {
    let server = RedisServer::start();
    let source = source(&script::ACQUIRE);
    let (fast_paths, _) = source.split_once(include_str!("../script/lua/common.lua")).unwrap();
    let [holder, rival] = [1, 2].map(|id| format!("fl1:{id:032x}:{id:016x}:30000:"));
    let () = server.query(&["SET", "lock", &holder, "PX", "30000"]);
    let () = server.query(&["SET", "record", "1800000000000016 W 1800000000000000 1"]);
    for (caller, mode, expected) in [(&holder, "poll", "granted"), (&rival, "try", "busy")] {
        let keys = ["EVAL", fast_paths, "4", "lock", "queue", "record", "leases"];
        let reply: Vec<String> =
            server.query(&[&keys[..], &[caller, "", "30000", mode, "0", ""]].concat());
        assert_eq!(reply.first().map(String::as_str), Some(expected));
    }
}
