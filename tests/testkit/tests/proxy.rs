//! Tests each fault of the proxy. A fault without effect would let other tests pass unnoticed.

#![allow(clippy::unwrap_used, reason = "a test fails if its helper fails")]

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use fencelock_testkit::Network;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};

const DELAY: Duration = Duration::from_millis(50);

fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Returns a proxy, and the client's and the server's end of one connection through it.
fn connect() -> (Proxy, TcpStream, TcpStream) {
    let (listener, port) = listen();
    let proxy = Proxy::to(port);
    let client = TcpStream::connect(proxy.host()).unwrap();
    (proxy, client, listener.accept().unwrap().0)
}

/// Reads until the connection closes.
fn receive(mut socket: &TcpStream) -> Result<String, ErrorKind> {
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).map(|_| text).map_err(|e| e.kind())
}

fn is_silent(socket: &TcpStream) -> bool {
    socket.set_read_timeout(Some(DELAY)).unwrap();
    socket.peek(&mut [0]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock)
}

#[test]
fn delayed_data_arrives_late() {
    let (proxy, mut client, server) = connect();
    proxy.delay(DELAY);
    let start = Instant::now();
    client.write_all(b"request").unwrap();
    drop(client);
    assert_eq!(receive(&server).unwrap(), "request");
    assert!(start.elapsed() >= DELAY);
}

#[test]
fn discarded_data_never_arrives_and_healing_closes_the_connection() {
    let (proxy, client, mut server) = connect();
    proxy.inject(Direction::Replies, Fault::Discard);
    server.write_all(b"reply").unwrap();
    assert!(is_silent(&client));
    proxy.heal();
    assert_eq!(receive(&client).unwrap(), "");
}

#[test]
fn a_reset_reaches_both_ends() {
    let (proxy, mut client, server) = connect();
    proxy.inject(Direction::Requests, Fault::ResetAfter(Duration::ZERO));
    client.write_all(b"request").unwrap();
    assert_eq!([&client, &server].map(receive), [const { Err(ErrorKind::ConnectionReset) }; 2]);
}

#[test]
fn a_byte_limit_truncates_the_data() {
    let (proxy, client, mut server) = connect();
    proxy.inject(Direction::Replies, Fault::CloseAfterBytes(3));
    server.write_all(b"reply").unwrap();
    assert_eq!(receive(&client).unwrap(), "rep");
}

#[test]
fn a_pause_holds_the_data_and_the_end_of_the_stream() {
    let (proxy, mut client, server) = connect();
    proxy.pause_connections();
    client.write_all(b"request").unwrap();
    drop(client);
    assert!(is_silent(&server));
    proxy.resume_connections();
    assert_eq!(receive(&server).unwrap(), "request");
}

#[test]
fn a_cut_link_is_silent_and_restoring_it_closes_the_connection() {
    let ((listener, port), network) = (listen(), Network::new());
    let mut client = TcpStream::connect(network.route(0, 1, port)).unwrap();
    let (server, _) = listener.accept().unwrap();
    network.cut(1, 0);
    client.write_all(b"request").unwrap();
    assert!(is_silent(&server));
    network.restore(0, 1);
    assert_eq!(receive(&server).unwrap(), "");
}
