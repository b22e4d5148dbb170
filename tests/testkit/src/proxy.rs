//! A TCP proxy that delays, holds and discards data, and breaks connections.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::background::RUNTIME;

/// A proxy in front of a server on loopback. Dropping it closes all its connections.
pub struct Proxy {
    address: SocketAddr,
    state: Arc<Mutex<ProxyState>>,
    accept_task: JoinHandle<()>,
}

/// The direction in which data flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client to the server.
    Requests,
    /// From the server to the client.
    Replies,
}

/// A fault in one direction of all connections, including future ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Data arrives this much later. The throughput stays the same.
    Delay(Duration),
    /// Data never arrives, and neither end notices.
    Discard,
    /// The next data never arrives. After this time, both ends get a TCP reset.
    ResetAfter(Duration),
    /// Each connection passes this many more bytes, and then closes.
    CloseAfterBytes(usize),
}

#[derive(Default)]
struct ProxyState {
    server_port: u16,
    is_cut: bool,
    /// The fault of each [`Direction`].
    faults: [Option<Fault>; 2],
    accepted: usize,
    connections: Vec<Weak<Connection>>,
}

impl Proxy {
    /// Starts a proxy to this port.
    pub fn to(server_port: u16) -> Self {
        Self::with_filter(listen(), server_port, |_| ())
    }

    /// Starts a proxy that passes each connection through its own filter.
    pub(crate) fn with_filter<F: Filter>(
        listener: TcpListener,
        server_port: u16,
        new_filter: impl Fn(&Arc<Connection>) -> F + Send + 'static,
    ) -> Self {
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(ProxyState { server_port, ..Default::default() }));
        let accept_task = RUNTIME.spawn(accept(listener, state.clone(), new_filter));
        Proxy { address, state, accept_task }
    }

    /// Returns the port for clients.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Returns `HOST:PORT` for clients.
    pub fn host(&self) -> String {
        self.address.to_string()
    }

    /// Returns the URL for clients, if the server is Redis.
    pub fn redis_url(&self) -> String {
        format!("redis://{}/", self.address)
    }

    /// Returns the number of connections that the proxy has accepted so far.
    pub fn accepted(&self) -> usize {
        self.state.lock().unwrap().accepted
    }

    /// Sends new connections to another port. Existing connections stay.
    pub fn redirect(&self, server_port: u16) {
        self.state.lock().unwrap().server_port = server_port;
    }

    /// Replaces the fault of one direction.
    pub fn inject(&self, direction: Direction, fault: Fault) {
        self.state.lock().unwrap().faults[direction as usize] = Some(fault);
    }

    /// Delays the data in each direction by this time.
    pub fn delay(&self, delay: Duration) {
        self.state.lock().unwrap().faults = [Some(Fault::Delay(delay)); 2];
    }

    /// Closes all connections, and closes new ones at once until [`heal`](Self::heal).
    pub fn cut(&self) {
        self.state.lock().unwrap().is_cut = true;
        self.close_connections();
    }

    /// Ends a cut and all faults.
    ///
    /// After [`Fault::Discard`], this closes all connections, because TCP never leaves a gap.
    pub fn heal(&self) {
        let mut state = self.state.lock().unwrap();
        state.is_cut = false;
        if std::mem::take(&mut state.faults).contains(&Some(Fault::Discard)) {
            state.set_flow(Flow::Closed);
        }
    }

    /// Closes the existing connections. New connections work.
    pub fn close_connections(&self) {
        self.state.lock().unwrap().set_flow(Flow::Closed);
    }

    /// Closes the connections that have carried no data for this time, like a load balancer.
    pub fn close_idle_connections(&self, time: Duration) {
        for connection in self.state.lock().unwrap().connections.iter().filter_map(Weak::upgrade) {
            if connection.last_used.lock().unwrap().elapsed() >= time {
                connection.set_flow(Flow::Closed);
            }
        }
    }

    /// Holds all data on the existing connections, and neither end notices. New connections work.
    pub fn pause_connections(&self) {
        self.state.lock().unwrap().set_flow(Flow::Paused);
    }

    /// Delivers the data that [`pause_connections`](Self::pause_connections) has held.
    pub fn resume_connections(&self) {
        self.state.lock().unwrap().set_flow(Flow::Open);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accept_task.abort();
        self.cut();
    }
}

impl ProxyState {
    fn set_flow(&self, flow: Flow) {
        self.connections.iter().filter_map(Weak::upgrade).for_each(|c| c.set_flow(flow));
    }
}

/// Binds a free port for a proxy.
pub(crate) fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

/// The knowledge of a protocol. A filter sees the data of one connection before any [`Fault`].
pub(crate) trait Filter: Send + Sync + 'static {
    /// Returns the length of the first frame in `buffer`, if the frame is complete.
    fn frame_len(&self, buffer: &[u8]) -> Option<usize> {
        (!buffer.is_empty()).then_some(buffer.len())
    }

    /// Inspects or changes a frame, and decides what happens to it.
    fn on_frame(&self, _direction: Direction, _frame: &mut [u8]) -> FilterAction {
        FilterAction::Pass
    }
}

impl Filter for () {}

pub(crate) enum FilterAction {
    Pass,
    Discard,
    /// Discards the frame, and closes the connection.
    Close,
    /// Holds the frame and all later frames of its direction until the sender is dropped.
    Hold(oneshot::Receiver<()>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Open,
    /// Nothing passes, not even the end of the stream.
    Paused,
    Closed,
}

/// A handle that pauses or closes one proxied connection.
pub(crate) struct Connection {
    flow: watch::Sender<Flow>,
    last_used: Mutex<Instant>,
}

impl Connection {
    /// Changes the flow, unless the connection is closed.
    pub(crate) fn set_flow(&self, new: Flow) {
        self.flow.send_modify(|flow| *flow = if *flow == Flow::Closed { *flow } else { new });
    }

    async fn wait_for(&self, wanted: Flow) {
        let _ = self.flow.subscribe().wait_for(|flow| *flow == wanted).await;
    }
}

async fn accept<F: Filter>(
    listener: TcpListener,
    proxy: Arc<Mutex<ProxyState>>,
    new_filter: impl Fn(&Arc<Connection>) -> F,
) {
    listener.set_nonblocking(true).unwrap();
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    loop {
        let (client, _) = listener.accept().await.unwrap();
        let connection = Arc::new(Connection {
            flow: watch::Sender::new(Flow::Open),
            last_used: Mutex::new(Instant::now()),
        });
        let relay = Relay { filter: new_filter(&connection), connection, proxy: proxy.clone() };
        let mut state = proxy.lock().unwrap();
        state.accepted += 1;
        if !state.is_cut {
            state.connections.retain(|connection| connection.strong_count() > 0);
            state.connections.push(Arc::downgrade(&relay.connection));
            tokio::spawn(relay.run(client, state.server_port));
        }
    }
}

/// Sleeps on a thread if the time is short, because tokio rounds up to whole milliseconds.
async fn sleep_precisely_until(due: Instant) {
    let left = move || due.saturating_duration_since(Instant::now());
    if left() < Duration::from_millis(1) && !left().is_zero() {
        let _ = tokio::task::spawn_blocking(move || std::thread::sleep(left())).await;
    } else if !left().is_zero() {
        sleep_until(due).await;
    }
}

/// The task that copies the data of one connection.
struct Relay<F> {
    proxy: Arc<Mutex<ProxyState>>,
    connection: Arc<Connection>,
    filter: F,
}

/// An entry of the queue between the reader and the writer of one direction.
enum Queued {
    /// Data, with the time from which it may be written.
    Data(Vec<u8>, Option<Instant>),
    EndOfStream,
    /// Makes the socket send a TCP reset when it closes.
    Reset,
}

impl<F: Filter> Relay<F> {
    async fn run(self, mut client: TcpStream, server_port: u16) {
        let relay = async {
            self.connection.wait_for(Flow::Open).await;
            let mut server = TcpStream::connect(("127.0.0.1", server_port)).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let (from_client, to_client) = client.split();
            let (from_server, to_server) = server.split();
            tokio::try_join!(
                self.copy(Direction::Requests, from_client, to_server),
                self.copy(Direction::Replies, from_server, to_client),
            )
        };
        // An error closes both sockets, and both ends notice that.
        tokio::select! {
            () = self.connection.wait_for(Flow::Closed) => {}
            _ = relay => {}
        }
    }

    /// Copies one direction. The queue keeps a delayed frame from delaying later frames further.
    async fn copy(
        &self,
        direction: Direction,
        from: ReadHalf<'_>,
        to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let read = async {
            // After a read error, the writer still delivers the queued data.
            let _ = self.read(direction, from, sender).await;
            Ok(())
        };
        tokio::try_join!(read, self.write(receiver, to)).map(drop)
    }

    /// Fills the queue. A return without [`Queued::EndOfStream`] closes the connection.
    async fn read(
        &self,
        direction: Direction,
        mut from: ReadHalf<'_>,
        queue: mpsc::UnboundedSender<Queued>,
    ) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(64 << 10);
        let mut bytes_since_limit = 0;
        loop {
            let Some(len) = self.filter.frame_len(&buffer) else {
                self.connection.wait_for(Flow::Open).await;
                if from.read_buf(&mut buffer).await? == 0 {
                    let _ = queue.send(Queued::EndOfStream);
                    return Ok(());
                }
                continue;
            };
            *self.connection.last_used.lock().unwrap() = Instant::now();
            let mut frame: Vec<_> = buffer.drain(..len).collect();
            match self.filter.on_frame(direction, &mut frame) {
                FilterAction::Pass => {}
                FilterAction::Discard => continue,
                FilterAction::Close => return Ok(()),
                FilterAction::Hold(released) => _ = released.await,
            }
            let fault = self.proxy.lock().unwrap().faults[direction as usize];
            let mut due = None;
            match fault {
                None => bytes_since_limit = 0,
                Some(Fault::Delay(delay)) => due = Some(Instant::now() + delay),
                Some(Fault::Discard) => continue,
                Some(Fault::ResetAfter(delay)) => {
                    sleep(delay).await;
                    let _ = queue.send(Queued::Reset);
                    return from.as_ref().set_zero_linger();
                }
                Some(Fault::CloseAfterBytes(limit)) => {
                    frame.truncate(limit.saturating_sub(bytes_since_limit));
                    bytes_since_limit += len;
                    if bytes_since_limit >= limit {
                        let _ = queue.send(Queued::Data(frame, None));
                        return Ok(());
                    }
                }
            }
            let _ = queue.send(Queued::Data(frame, due));
        }
    }

    async fn write(
        &self,
        mut queue: mpsc::UnboundedReceiver<Queued>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        loop {
            let next = queue.recv().await;
            if let Some(Queued::Data(_, Some(due))) = next {
                sleep_precisely_until(due).await;
            }
            self.connection.wait_for(Flow::Open).await;
            match next {
                Some(Queued::Data(data, _)) => to.write_all(&data).await?,
                Some(Queued::EndOfStream) => return to.shutdown().await,
                Some(Queued::Reset) => to.as_ref().set_zero_linger()?,
                None => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
    }
}
