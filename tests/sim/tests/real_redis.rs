//! Compares the simulated Redis with a real one.

#![allow(clippy::unwrap_used, reason = "a test fails if its fixture fails")]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use fencelock_sim::redis::{Frame, Redis, format_number, script_source};
use fencelock_sim::{Mode, simulate};
use fencelock_testkit::redis::RedisServer;

/// The real server's ttls are longer by this factor, so its clock seems to stand still.
const SLOWDOWN: i64 = 1_000_000;

/// These short histories have one server, a quorum, limits, several names and a server out of memory.
const SHORT_SEEDS: [u64; 4] = [2000, 2008, 2021, 2033];

/// Goes in front of each script. It scales the ttls, and gives TIME and INFO their simulated
/// replies. The four last arguments are those replies and the factor.
const SHIM: &str = "
local factor, info, micros, seconds =
  table.remove(ARGV), table.remove(ARGV), table.remove(ARGV), table.remove(ARGV)
local function wrap(call)
  return function(...)
    local words = {...}
    for index = 3, #words do
      if words[1] == 'PEXPIRE' or words[index - 1] == 'PX' then
        words[index] = words[index] * factor
      end
    end
    local reply = call(unpack(words))
    if type(reply) == 'table' and reply.err then
      return reply
    end
    return words[1] == 'TIME' and {seconds, micros} or words[1] == 'INFO' and info
      or words[1] == 'PTTL' and reply > 0 and math.ceil(reply / factor) or reply
  end
end
local redis = {call = wrap(redis.call), pcall = wrap(redis.pcall), error_reply = redis.error_reply}
";

/// Returns the same as [`dump`].
const DUMP: &str = "
local lines = redis.call('KEYS', '*')
for index, key in ipairs(lines) do
  local value = redis.call('TYPE', key).ok == 'string' and redis.call('GET', key)
    or table.concat(redis.call('ZRANGE', key, 0, -1, 'WITHSCORES'), ' ')
  lines[index] = string.format('%s %.0f %s', key, redis.call('PTTL', key), value)
end
return lines
";

#[test]
#[ignore = "needs a server: make test-core"]
fn each_script_replies_and_writes_as_on_a_real_server() {
    compare_scripts(SHORT_SEEDS);
}

#[test]
#[ignore = "slow: make test-core"]
fn each_script_of_more_seeds_replies_and_writes_as_on_a_real_server_slow() {
    compare_scripts(BTreeSet::from_iter((2000..2016).chain(SHORT_SEEDS)));
}

fn compare_scripts(seeds: impl IntoIterator<Item = u64>) {
    let server = RedisServer::start();
    let mut real = TcpStream::connect(server.host()).unwrap();
    let (mut compared, mut rejected) = (0, 0);
    let recording =
        seeds.into_iter().flat_map(|seed| simulate(seed, Mode::Record).unwrap().recording);
    for (mut redis, request) in recording {
        let source = match request[0].as_str() {
            "EVAL" => request[1].clone(),
            "EVALSHA" => script_source(&request[1]).unwrap_or_default(),
            _ => continue,
        };
        // No command creates a key that is in its last millisecond.
        let is_expiring = redis.data.values().any(|entry| entry.expiry == Some(redis.now / 1000));
        if source.is_empty() || is_expiring || redis.info().contains("role:slave") {
            continue;
        }
        let expected = replay(&mut real, &redis, &source, &request[2..]);
        let reply = redis.execute(&[&["EVAL".into(), source], &request[2..]].concat());
        assert_eq!((error_code(reply), dump(&redis)), expected, "{:?}", &request[2..]);
        compared += 1;
        rejected += usize::from(matches!(expected.0, Frame::Error(_)));
    }
    assert!(compared > 1000 && rejected > 0, "{compared} calls, of which {rejected} failed");
}

#[test]
#[ignore = "needs a server: make test-core"]
fn a_real_server_has_each_field_of_the_simulated_info() {
    let info: String = RedisServer::start().query(&["INFO"]);
    for (field, _) in Redis::default().info().lines().filter_map(|line| line.split_once(':')) {
        assert!(info.contains(&format!("\n{field}:")), "a real server has no {field}");
    }
}

/// Gives the real server the data and the faults of `redis`, and runs a script there. Returns the
/// reply and the data afterwards.
fn replay(
    real: &mut TcpStream,
    redis: &Redis,
    source: &str,
    words: &[String],
) -> (Frame, Vec<String>) {
    let mut commands = vec![Frame::texts(["FLUSHDB"])];
    for (key, entry) in &redis.data {
        if entry.members.is_empty() {
            commands.push(Frame::texts(["SET", key, &entry.text]));
        }
        for (score, member) in &entry.members {
            commands.push(Frame::texts(["ZADD", key, &format_number(*score), member]));
        }
        let ttl = entry.expiry.map(|expiry| (expiry - redis.now / 1000) * SLOWDOWN);
        commands.extend(ttl.map(|ttl| Frame::texts(["PEXPIRE", key, &ttl.to_string()])));
    }
    let set_faults = |is_out_of_memory: bool, permission: &str| {
        let limit = if is_out_of_memory { "1" } else { "0" };
        [["CONFIG", "SET", "maxmemory", limit], ["ACL", "SETUSER", "default", permission]]
            .map(Frame::texts)
    };
    let script = |source: &str, words: &[String]| {
        let (seconds, micros) = (redis.now / 1_000_000, redis.now % 1_000_000);
        let shim = [seconds.to_string(), micros.to_string(), redis.info(), SLOWDOWN.to_string()];
        Frame::texts([&["EVAL".into(), format!("{SHIM}{source}")], words, &shim].concat())
    };
    let denied = redis.denied_command.map_or("on".into(), |command| format!("-{command}"));
    commands.extend(set_faults(redis.is_out_of_memory, &denied));
    let position = commands.len();
    commands.push(script(source, words));
    commands.extend(set_faults(false, &denied.replace('-', "+")));
    commands.push(script(DUMP, &["0".into()]));
    let mut replies = send(real, &commands);
    let Some(Frame::Array(lines)) = replies.pop() else { panic!("{replies:?}") };
    let mut lines: Vec<_> = lines.into_iter().filter_map(Frame::into_text).collect();
    lines.sort_unstable();
    (error_code(replies.swap_remove(position)), lines)
}

fn send(stream: &mut TcpStream, commands: &[Frame]) -> Vec<Frame> {
    // In a debug build, `flat_map` would copy the scripts byte by byte.
    stream.write_all(&Vec::from_iter(commands.iter().map(Frame::encode)).concat()).unwrap();
    let (mut buffer, mut replies, mut chunk) = (Vec::new(), Vec::new(), [0; 8192]);
    while replies.len() < commands.len() {
        let count = stream.read(&mut chunk).unwrap();
        assert!(count > 0, "the server has closed the connection");
        buffer.extend(&chunk[..count]);
        replies.extend(std::iter::from_fn(|| Frame::take(&mut buffer)));
    }
    replies
}

/// Returns each key with its ttl and its value, in order.
fn dump(redis: &Redis) -> Vec<String> {
    let lines = redis.data.iter().map(|(key, entry)| {
        let ttl = entry.expiry.map_or(-1, |expiry| expiry - redis.now / 1000);
        let members =
            entry.members.iter().map(|(score, m)| format!("{m} {}", format_number(*score)));
        format!("{key} {ttl} {}{}", entry.text, members.collect::<Vec<_>>().join(" "))
    });
    lines.collect()
}

/// Cuts an error down to its code. The rest names a line of the script, or depends on the version.
fn error_code(frame: Frame) -> Frame {
    match frame {
        Frame::Error(text) => Frame::Error(text.split(' ').take(1).collect()),
        // The test of permissions returns its errors as `COMMAND: error`.
        Frame::Text(text) if text.contains(": ERR ") => {
            Frame::Text(text.split(' ').take(2).collect())
        }
        Frame::Array(items) => Frame::Array(items.into_iter().map(error_code).collect()),
        other => other,
    }
}
