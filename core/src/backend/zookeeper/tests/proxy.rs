//! A proxy in front of one server. It recognizes requests, so a test can lose, hold or read
//! selected ones.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::wait_until;

/// The requests of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Op {
    Connect,
    Create,
    CreateContainer,
    Delete,
    Exists,
    Read,
    List,
    Sync,
    Ping,
    Multi,
    Ephemerals,
    SetWatches,
    RemoveWatches,
    Event,
    Other,
}

impl Op {
    fn of(number: i32) -> Op {
        match number {
            1 | 15 => Op::Create,
            2 => Op::Delete,
            3 => Op::Exists,
            4 => Op::Read,
            8 | 12 => Op::List,
            9 => Op::Sync,
            11 => Op::Ping,
            14 => Op::Multi,
            18 => Op::RemoveWatches,
            19 => Op::CreateContainer,
            101 | 105 => Op::SetWatches,
            103 => Op::Ephemerals,
            _ => Op::Other,
        }
    }

    /// Returns true if the leader puts the request into its log.
    pub(super) fn is_write(self) -> bool {
        matches!(self, Op::Create | Op::CreateContainer | Op::Delete | Op::Multi)
    }
}

/// A request or an answer on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Request(Op),
    Answer(Op),
}

/// The proxy's action for a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Pass,
    /// The frame never arrives, but the connection stays open.
    Lose,
    /// The frame never arrives, and the connection ends.
    Cut,
    /// The answer to a create names another session as the node's owner.
    Disown,
    /// The frame and all frames behind it wait until [`Proxy::open`].
    Hold,
}

type Rule = Box<dyn FnMut(Frame) -> Fate + Send>;
type Edit = Box<dyn FnMut(Frame, &mut [u8]) + Send>;

pub(super) struct Proxy {
    port: u16,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

struct Shared {
    server: String,
    rule: Mutex<Rule>,
    edit: Mutex<Edit>,
    delay: Mutex<Duration>,
    log: Mutex<Vec<Frame>>,
    gate: watch::Sender<u64>,
    held: watch::Sender<u64>,
    cut: watch::Sender<u64>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
        self.cut();
    }
}

impl Proxy {
    pub(super) async fn start(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Arc::new(Shared {
            server,
            rule: Mutex::new(Box::new(|_| Fate::Pass)),
            edit: Mutex::new(Box::new(|_, _| {})),
            delay: Mutex::default(),
            log: Mutex::default(),
            gate: watch::Sender::new(0),
            held: watch::Sender::new(0),
            cut: watch::Sender::new(0),
        });
        let serving = shared.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(client));
            }
        });
        Proxy { port, shared, accepting }
    }

    pub(super) fn url(&self, rest: &str) -> String {
        format!("zookeeper://127.0.0.1:{}/{rest}", self.port)
    }

    /// Delays each frame from now on, in both directions.
    pub(super) fn delay(&self, delay: Duration) {
        *self.shared.delay.lock().unwrap() = delay;
    }

    /// Passes the body of each frame through `edit` from now on.
    pub(super) fn edit(&self, edit: impl FnMut(Frame, &mut [u8]) + Send + 'static) {
        *self.shared.edit.lock().unwrap() = Box::new(edit);
    }

    /// Applies `rule` to each frame from now on.
    pub(super) fn rule(&self, rule: impl FnMut(Frame) -> Fate + Send + 'static) {
        *self.shared.rule.lock().unwrap() = Box::new(rule);
    }

    pub(super) fn pass(&self) {
        self.rule(|_| Fate::Pass);
    }

    /// Applies this fate to the next such frame. All others pass.
    pub(super) fn once(&self, frame: Frame, fate: Fate) {
        let mut met = false;
        self.rule(move |this| {
            let is_next = this == frame && !met;
            met |= is_next;
            if is_next { fate } else { Fate::Pass }
        });
    }

    /// Releases the held frames.
    pub(super) fn open(&self) {
        self.shared.gate.send_modify(|count| *count += 1);
    }

    /// Waits until the proxy holds a frame.
    pub(super) async fn holds(&self) {
        wait_until("something held", || async {
            *self.shared.held.borrow() > *self.shared.gate.borrow()
        })
        .await;
    }

    /// Ends all connections.
    pub(super) fn cut(&self) {
        self.shared.cut.send_modify(|count| *count += 1);
    }

    /// Returns the frames since the last call, without pings.
    pub(super) fn log(&self) -> Vec<Frame> {
        let mut log = std::mem::take(&mut *self.shared.log.lock().unwrap());
        log.retain(|frame| !matches!(frame, Frame::Request(Op::Ping) | Frame::Answer(Op::Ping)));
        log
    }

    pub(super) fn requests(&self) -> Vec<Op> {
        let of = |frame| match frame {
            Frame::Request(op) => Some(op),
            Frame::Answer(_) => None,
        };
        self.log().into_iter().filter_map(of).collect()
    }
}

type Under = Arc<Mutex<HashMap<i32, Op>>>;

impl Shared {
    async fn serve(self: Arc<Self>, client: TcpStream) {
        let mut cut = self.cut.subscribe();
        let Ok(server) = TcpStream::connect(&self.server).await else { return };
        client.set_nodelay(true).unwrap();
        server.set_nodelay(true).unwrap();
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let under = Under::default();
        tokio::select! {
            () = self.carry(from_client, to_server, &under, true) => {}
            () = self.carry(from_server, to_client, &under, false) => {}
            _ = cut.changed() => {}
        }
    }

    async fn carry(
        &self,
        from: OwnedReadHalf,
        to: OwnedWriteHalf,
        under: &Under,
        is_request: bool,
    ) {
        // A delayed frame must not delay the frames behind it.
        let (line, under_way) = mpsc::unbounded_channel();
        tokio::join!(self.take(from, line, under, is_request), arrive(under_way, to));
    }

    async fn take(
        &self,
        mut from: OwnedReadHalf,
        line: mpsc::UnboundedSender<(Instant, Vec<u8>)>,
        under: &Under,
        is_request: bool,
    ) {
        let mut is_first = true;
        loop {
            let Ok(length) = from.read_i32().await else { return };
            let mut body = vec![0; usize::try_from(length).unwrap()];
            if from.read_exact(&mut body).await.is_err() {
                return;
            }
            let number = |at: usize| i32::from_be_bytes(body[at..at + 4].try_into().unwrap());
            let frame = match (std::mem::take(&mut is_first), is_request) {
                (true, true) => Frame::Request(Op::Connect),
                (true, false) => Frame::Answer(Op::Connect),
                (false, true) => {
                    let op = Op::of(number(4));
                    under.lock().unwrap().insert(number(0), op);
                    Frame::Request(op)
                }
                (false, false) if number(0) == -1 => Frame::Answer(Op::Event),
                (false, false) => {
                    let op = under.lock().unwrap().get(&number(0)).copied();
                    Frame::Answer(op.unwrap_or(Op::Other))
                }
            };
            self.log.lock().unwrap().push(frame);
            let fate = (self.rule.lock().unwrap())(frame);
            match fate {
                Fate::Pass => {}
                Fate::Lose => continue,
                Fate::Cut => return,
                Fate::Disown => disown(&mut body),
                Fate::Hold => {
                    let mut gate = self.gate.subscribe();
                    self.held.send_modify(|count| *count += 1);
                    let _ = gate.changed().await;
                }
            }
            (self.edit.lock().unwrap())(frame, &mut body);
            body.splice(0..0, length.to_be_bytes());
            let due = Instant::now() + *self.delay.lock().unwrap();
            if line.send((due, body)).is_err() {
                return;
            }
        }
    }
}

async fn arrive(
    mut under_way: mpsc::UnboundedReceiver<(Instant, Vec<u8>)>,
    mut to: OwnedWriteHalf,
) {
    while let Some((due, frame)) = under_way.recv().await {
        tokio::time::sleep_until(due).await;
        if to.write_all(&frame).await.is_err() {
            return;
        }
    }
}

/// Changes the session in the stat at the end of an answer.
fn disown(answer: &mut [u8]) {
    // Three fields follow: the length of the data, the number of children, and their last
    // transaction.
    let owner = answer.len() - (4 + 4 + 8) - 1;
    answer[owner] ^= 1;
}
