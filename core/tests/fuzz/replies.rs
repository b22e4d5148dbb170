//! Replies and pub/sub messages of a real Redis, which a proxy changes on their way to the client.

use std::io::{self, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use fastrand::Rng;
use fencelock::{Client, ClientOptions};
use fencelock_testkit::redis::RedisServer;
use futures_util::FutureExt;
use redis::{Parser, Value};

use crate::common::ms;
use crate::mutate::{self, pick, word};
use crate::{MAX_MEMORY_MIB, SECRET, call, fuzz, make_random_calls, peak_memory_mib};

const ERRORS: &str = "ERR NOSCRIPT READONLY NOPERM WRONGPASS WRONGTYPE LOADING TRYAGAIN";
/// The start of an endless reply, and the part that repeats.
const FLOODS: &[(&str, &str)] = &[
    ("$9000000000\r\n", "x"),
    ("*2000000000\r\n", "_\r\n"),
    ("+", "x"),
    ("", "*1\r\n"),
    ("", "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nb\r\n"),
];

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn redis_replies() {
    let user = ["--user", "fuzz", "on", &format!(">{SECRET}!"), "allkeys", "+@all", "allchannels"];
    let servers = [(); 3].map(|()| RedisServer::start_with(&user));
    let next_seed = Arc::new(AtomicU64::new(0));
    let hosts = servers.each_ref().map(|server| start_proxy(server.port(), next_seed.clone()));
    let (one, all) = (&hosts[0], hosts.join(","));
    let urls =
        [("", one, ""), ("-cluster", one, ""), ("-sentinel", one, "a"), ("-quorum", &all, "")];
    fuzz(20, async |rng| {
        next_seed.store(rng.u64(..), Relaxed);
        servers.iter().for_each(|server| server.query(&["FLUSHALL"]));
        let (kind, hosts, path) = pick(rng, &urls);
        let protocol = rng.u8(2..=3);
        let url = format!("redis{kind}://fuzz:{SECRET}!@{hosts}/{path}?protocol={protocol}");
        let options = ClientOptions::new().connect_timeout(ms(200)).request_timeout(ms(100));
        let Some(client) = call(Client::connect_with(&url, options)).await else { return };
        // A waiter subscribes, so it receives the messages about handovers.
        let lock = client.lock("a").unwrap();
        let leases = Vec::from_iter(call(lock.try_acquire()).await);
        let waiter = tokio::spawn(async move { lock.acquire().await.map(drop) });
        make_random_calls(rng, &client, "a", leases).await;
        client.close().now_or_never();
        call(waiter.map(Result::unwrap)).await;
    })
    .await;
}

/// Starts a proxy that also acts as a sentinel and as a cluster of one node. Returns its address.
fn start_proxy(server_port: u16, next_seed: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { return };
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let mut rng = Rng::with_seed(next_seed.fetch_add(1, Relaxed));
            thread::spawn(move || {
                let close = |_| [&client, &server].map(|socket| socket.shutdown(Shutdown::Both));
                thread::scope(|scope| {
                    scope.spawn(|| close(pass_requests(&client, &server, address.port())));
                    close(pass_replies(&mut rng, &server, &client, address.port()))
                })
            });
        }
    });
    address.to_string()
}

fn pass_requests(client: &TcpStream, mut server: &TcpStream, port: u16) -> io::Result<()> {
    let mut parser = Parser::new();
    while let Ok(request) = parser.parse_value(client) {
        let mut bytes = encode(&request);
        for (command, reply) in [
            ("SENTINEL", format!("return {{'127.0.0.1', '{port}'}}")),
            ("CLUSTER", format!("return {{{{0, 16383, {{'127.0.0.1', {port}, 'id'}}}}}}")),
        ] {
            if request.as_sequence().unwrap()[0] == Value::BulkString(command.into()) {
                bytes = redis::cmd("EVAL").arg(reply).arg(0).get_packed_command();
            }
        }
        server.write_all(&bytes)?;
    }
    Ok(())
}

fn pass_replies(
    rng: &mut Rng,
    server: &TcpStream,
    mut to: &TcpStream,
    port: u16,
) -> io::Result<()> {
    let mut parser = Parser::new();
    while let Ok(mut reply) = parser.parse_value(server) {
        let bytes = match rng.u16(..400) {
            0 => {
                let (start, part) = pick(rng, FLOODS);
                let parts = part.repeat(10_000);
                to.write_all(start.as_bytes())?;
                while peak_memory_mib() < MAX_MEMORY_MIB {
                    to.write_all(parts.as_bytes())?;
                }
                break;
            }
            1..4 => mutate::bytes(rng, &encode(&reply)),
            // Redis quotes the first bytes of a command that it doesn't know.
            4..12 => format!("-{} unknown command: '{SECRET}\r\n", word(rng, ERRORS)).into(),
            12..16 => {
                let (slot, port) = (mutate::number(rng), *pick(rng, &[port, 0]));
                format!("-{} {slot} :{port}\r\n", word(rng, "MOVED ASK")).into()
            }
            16..70 => encode(change(rng, &mut reply)),
            _ => encode(&reply),
        };
        to.write_all(&bytes)?;
    }
    Ok(())
}

/// Changes one part of a reply.
fn change<'a>(rng: &mut Rng, value: &'a mut Value) -> &'a Value {
    match value {
        Value::Array(items) | Value::Push { data: items, .. } if !items.is_empty() => {
            let at = rng.usize(..items.len());
            match rng.u8(..10) {
                0 => items.truncate(at),
                1 => items.push(items[at].clone()),
                _ => drop(change(rng, &mut items[at])),
            }
        }
        // The client must not contact a random host.
        Value::BulkString(host) if host == b"127.0.0.1" => host.clear(),
        _ if rng.u8(..8) == 0 => *value = pick(rng, &[Value::Nil, Value::Array(vec![])]).clone(),
        Value::BulkString(bytes) => *bytes = mutate::bytes(rng, bytes),
        Value::Okay => {}
        _ => *value = Value::Int(mutate::integer(rng)),
    }
    value
}

fn encode(value: &Value) -> Vec<u8> {
    let join =
        |head: String, items: &[Value]| head.bytes().chain(items.iter().flat_map(encode)).collect();
    match value {
        Value::Int(number) => format!(":{number}\r\n").into(),
        Value::Double(number) => format!(",{number}\r\n").into(),
        Value::BulkString(text) => {
            [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
        }
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => {
            encode(&Value::BulkString(text.clone().into()))
        }
        Value::Array(items) => join(format!("*{}\r\n", items.len()), items),
        Value::Push { kind, data } => join(format!(">{}\r\n+{kind}\r\n", data.len() + 1), data),
        Value::ServerError(error) => format!("-{} failed\r\n", error.code()).into(),
        Value::Okay => "+OK\r\n".into(),
        _ => "$-1\r\n".into(),
    }
}
