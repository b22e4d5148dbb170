//! TCP between the clients and the servers. Each pair has a [`Link`] with its own delay and faults.
//!
//! As in TCP, a connection keeps its order, and only loses data when it breaks.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::executor::{Process, Time, chance, now, sleep, sleep_until, up_to, wake_at};

/// The time after which TCP gives up a silent connection, with the client's keepalive settings.
pub(crate) const TCP_TIMEOUT: Duration = Duration::from_secs(11);

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

#[derive(Default)]
struct Network {
    max_delay: Duration,
    links: BTreeMap<(Process, usize), Link>,
    listeners: BTreeMap<usize, Rc<dyn Fn(Socket)>>,
}

/// The path between one client and one server.
pub(crate) struct Link {
    /// The longest delay in one direction. Each packet takes between half of it and all of it.
    delay: Duration,
    /// The additional time that the server needs for each reply.
    lag: Duration,
    cut_until: Time,
    /// An attempt to connect that begins before this time never ends.
    swallows_until: Time,
    connections: Vec<Connection>,
}

/// Both directions of a connection.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) requests: Pipe,
    pub(crate) replies: Pipe,
}

/// One direction of a connection.
#[derive(Clone)]
pub(crate) struct Pipe(Arc<Mutex<PipeState>>);

#[derive(Default)]
struct PipeState {
    delay: Duration,
    lag: Duration,
    /// The packets and their times of arrival. An empty packet is the end of the stream.
    packets: VecDeque<(Time, Vec<u8>)>,
    stalled_until: Time,
    is_closed: bool,
    /// True if the next write resets the connection.
    is_forgotten: bool,
    reader: Option<Waker>,
}

/// One end of a connection.
pub(crate) struct Socket {
    incoming: Pipe,
    pub(crate) outgoing: Pipe,
}

/// Removes all links and listeners. No link will have a longer delay than `max_delay`.
pub(crate) fn reset(max_delay: Duration) {
    drop(NETWORK.replace(Network { max_delay, ..Network::default() }));
}

/// Passes each new connection to the server with this index to `accept`.
pub(crate) fn listen(server: usize, accept: Rc<dyn Fn(Socket)>) {
    NETWORK.with_borrow_mut(|network| network.listeners.insert(server, accept));
}

/// Makes the server with this index refuse new connections.
pub(crate) fn stop_listening(server: usize) {
    NETWORK.with_borrow_mut(|network| network.listeners.remove(&server));
}

/// Returns the function that accepts the connections of the server with this index.
pub(crate) fn listener(server: usize) -> Option<Rc<dyn Fn(Socket)>> {
    NETWORK.with_borrow(|network| network.listeners.get(&server).cloned())
}

/// Connects the current process to the server with this index.
pub(crate) async fn connect(server: usize) -> io::Result<Socket> {
    let client = Process::current();
    let (delay, cut_until) = with_link(client, server, |link| (link.delay, link.cut_until));
    if now() < with_link(client, server, |link| link.swallows_until) {
        return std::future::pending().await;
    }
    sleep_until(cut_until).await;
    sleep(delay + up_to(delay)).await;
    let accept = listener(server).ok_or(io::ErrorKind::ConnectionRefused)?;
    let new_pipe = || Pipe(Arc::new(Mutex::new(PipeState { delay, ..PipeState::default() })));
    let connection = Connection { requests: new_pipe(), replies: new_pipe() };
    with_link(client, server, |link| {
        connection.stall_until(link.cut_until);
        connection.replies.state().lag = link.lag;
        link.connections.push(connection.clone());
    });
    let Connection { requests, replies } = connection;
    accept(Socket { incoming: requests.clone(), outgoing: replies.clone() });
    Ok(Socket { incoming: replies, outgoing: requests })
}

/// Runs `work` on a link, which is either near or far.
pub(crate) fn with_link<T>(client: Process, server: usize, work: impl FnOnce(&mut Link) -> T) -> T {
    NETWORK.with_borrow_mut(|Network { max_delay, links, .. }| {
        let link = links.entry((client, server)).or_insert_with(|| Link {
            delay: if chance(0.4) { *max_delay / 20 } else { *max_delay },
            lag: Duration::ZERO,
            cut_until: Time::ZERO,
            swallows_until: Time::ZERO,
            connections: Vec::new(),
        });
        link.connections.retain(|connection| !connection.replies.is_closed());
        work(link)
    })
}

impl Link {
    pub(crate) fn connections(&self) -> &[Connection] {
        &self.connections
    }

    pub(crate) fn set_delay(&mut self, delay: Duration) {
        self.delay = delay;
        for Connection { requests, replies } in &self.connections {
            requests.state().delay = delay;
            replies.state().delay = delay;
        }
    }

    /// Makes each later reply take this much longer, also on new connections.
    pub(crate) fn set_lag(&mut self, lag: Duration) {
        self.lag = lag;
        self.connections.iter().for_each(|connection| connection.replies.state().lag = lag);
    }

    /// Makes the open connections lose all data until TCP gives them up. New connections work.
    pub(crate) fn silence(&mut self) {
        self.connections.iter().for_each(|it| it.lose_all_and_close_at(now() + TCP_TIMEOUT));
    }

    /// Makes each attempt to connect hang forever if it begins before `time`.
    pub(crate) fn swallow_connects_until(&mut self, time: Time) {
        self.swallows_until = self.swallows_until.max(time);
    }

    /// Holds back all data and all new connections until `time`.
    pub(crate) fn stall_until(&mut self, time: Time) {
        self.cut_until = self.cut_until.max(time);
        self.connections.iter().for_each(|connection| connection.stall_until(time));
    }

    /// Lets nothing pass until `time`. The connections survive unless TCP gives them up.
    pub(crate) fn cut_until(&mut self, time: Time) {
        self.cut_until = self.cut_until.max(time);
        for connection in &self.connections {
            // TCP retransmits with a backoff, so a new connection can overtake an old one.
            connection.stall_until(time + up_to(time - now()).min(TCP_TIMEOUT / 2));
            if time > now() + TCP_TIMEOUT {
                connection.lose_all_and_close_at(now() + TCP_TIMEOUT);
            }
        }
    }
}

impl Connection {
    fn stall_until(&self, time: Time) {
        self.requests.stall_until(time);
        self.replies.stall_until(time);
    }

    pub(crate) fn reset_at_next_request(&self) {
        self.requests.state().is_forgotten = true;
    }

    /// Loses all data in flight and all later data. Both ends only notice that at `time`.
    pub(crate) fn lose_all_and_close_at(&self, time: Time) {
        self.requests.lose_all_and_close_at(time);
        self.replies.lose_all_and_close_at(time);
    }
}

impl Pipe {
    pub(crate) fn send(&self, bytes: Vec<u8>) {
        self.send_after(Duration::ZERO, bytes);
    }

    pub(crate) fn send_after(&self, lag: Duration, bytes: Vec<u8>) {
        let mut pipe = self.state();
        if !pipe.is_closed {
            pipe.is_closed = bytes.is_empty();
            let arrival = now() + lag + pipe.lag + pipe.delay / 2 + up_to(pipe.delay / 2);
            pipe.push(arrival, bytes);
        }
    }

    /// Delivers nothing until `time`, even if the sender has closed the connection by then.
    pub(crate) fn stall_until(&self, time: Time) {
        let mut pipe = self.state();
        pipe.stalled_until = pipe.stalled_until.max(time);
    }

    pub(crate) fn lose_all_and_close_at(&self, time: Time) {
        let mut pipe = self.state();
        pipe.packets.clear();
        (pipe.is_closed, pipe.stalled_until) = (true, Time::ZERO);
        pipe.push(time, Vec::new());
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    fn state(&self) -> MutexGuard<'_, PipeState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialEq for Pipe {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl PipeState {
    fn push(&mut self, arrival: Time, bytes: Vec<u8>) {
        self.packets.push_back((arrival, bytes));
        if let (1, Some(reader)) = (self.packets.len(), &self.reader) {
            wake_at(arrival, reader.clone());
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let pipe = &mut *self.incoming.state();
        pipe.reader = Some(cx.waker().clone());
        let Some((arrival, bytes)) = pipe.packets.front_mut() else { return Poll::Pending };
        let arrival = pipe.stalled_until.max(*arrival);
        if arrival > now() {
            wake_at(arrival, cx.waker().clone());
            return Poll::Pending;
        }
        // TCP has no message boundaries.
        let count = if chance(0.05) { bytes.len().div_ceil(2) } else { bytes.len() };
        let count = count.min(buffer.remaining());
        buffer.put_slice(bytes.drain(..count).as_slice());
        if count > 0 && bytes.is_empty() {
            pipe.packets.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.outgoing.state().is_forgotten && !self.outgoing.is_closed() {
            let arrival = now() + self.outgoing.state().delay;
            self.outgoing.lose_all_and_close_at(arrival);
            self.incoming.lose_all_and_close_at(arrival);
        } else if !bytes.is_empty() {
            self.outgoing.send(bytes.to_vec());
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.outgoing.send(Vec::new());
    }
}
