//! A proxy that recognizes ZooKeeper's requests, so a test can drop, hold or record selected ones.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use crate::proxy::{Direction, Filter, FilterAction, Proxy, listen};

/// Each frame begins with the length of its body, in this many bytes.
const HEADER_LEN: usize = 4;
/// The request id of a reply that reports a watch event.
const EVENT_ID: i32 = -1;

/// An operation of ZooKeeper's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the variants are named after ZooKeeper's operations")]
pub enum Op {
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
    MultiRead,
    SetWatches,
    RemoveWatches,
    Event,
    Other,
}

impl Op {
    fn from_code(code: i32) -> Op {
        match code {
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
            22 => Op::MultiRead,
            101 | 105 => Op::SetWatches,
            _ => Op::Other,
        }
    }

    /// Returns true if the leader puts the request into its log.
    pub fn is_write(self) -> bool {
        matches!(self, Op::Create | Op::CreateContainer | Op::Delete | Op::Multi)
    }
}

/// The kind of a message on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A message from the client.
    Request(Op),
    /// A message from the server.
    Reply(Op),
}

/// The proxy's action for a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The frame arrives unchanged.
    Pass,
    /// The frame never arrives, but the connection stays open.
    Discard,
    /// The frame never arrives, and the connection closes.
    Close,
    /// The reply to a create names another session as the node's owner.
    ChangeOwner,
    /// The frame and all later frames of its direction wait for [`ZooKeeperProxy::resume`].
    Hold,
}

type Rule = Box<dyn FnMut(Frame) -> Action + Send>;
type Edit = Box<dyn FnMut(Frame, &mut [u8]) + Send>;

/// A proxy in front of one ZooKeeper server.
pub struct ZooKeeperProxy {
    proxy: Proxy,
    script: Arc<Script>,
}

/// The test's instructions and the proxy's records, for all connections.
struct Script {
    rule: Mutex<Rule>,
    edit: Mutex<Edit>,
    log: Mutex<Vec<Frame>>,
    /// One sender for each held frame. Dropping the sender lets the frame pass.
    held: watch::Sender<Vec<oneshot::Sender<()>>>,
}

impl ZooKeeperProxy {
    /// Starts a proxy to this port.
    pub fn to(server_port: u16) -> Self {
        let script = Arc::new(Script {
            rule: Mutex::new(Box::new(|_| Action::Pass)),
            edit: Mutex::new(Box::new(|_, _| {})),
            log: Mutex::default(),
            held: watch::Sender::default(),
        });
        let for_filters = script.clone();
        let proxy = Proxy::with_filter(listen(), server_port, move |_| FrameFilter {
            script: for_filters.clone(),
            saw_handshake: Default::default(),
            requests: Mutex::default(),
        });
        ZooKeeperProxy { proxy, script }
    }

    /// Returns `host:port` of the proxy.
    pub fn host(&self) -> String {
        self.proxy.host()
    }

    /// Returns the URL for clients. `suffix` is a path or a query.
    pub fn url(&self, suffix: &str) -> String {
        format!("zookeeper://{}/{suffix}", self.proxy.host())
    }

    /// Delays each frame from now on, in both directions.
    pub fn delay(&self, delay: Duration) {
        self.proxy.delay(delay);
    }

    /// Closes the existing connections. New connections work.
    pub fn close_connections(&self) {
        self.proxy.close_connections();
    }

    /// Passes the body of each frame through `edit` from now on.
    pub fn edit(&self, edit: impl FnMut(Frame, &mut [u8]) + Send + 'static) {
        *self.script.edit.lock().unwrap() = Box::new(edit);
    }

    /// Applies `rule` to each frame from now on.
    pub fn set_rule(&self, rule: impl FnMut(Frame) -> Action + Send + 'static) {
        *self.script.rule.lock().unwrap() = Box::new(rule);
    }

    /// Lets all frames pass from now on.
    pub fn clear_rule(&self) {
        self.set_rule(|_| Action::Pass);
    }

    /// Applies `action` to the next frame of this kind. All other frames pass.
    pub fn once(&self, kind: Frame, action: Action) {
        let mut action = Some(action);
        self.set_rule(move |frame| action.take_if(|_| frame == kind).unwrap_or(Action::Pass));
    }

    /// Waits until the proxy holds a frame. Panics after a minute.
    pub async fn wait_until_holding(&self) {
        let mut held = self.script.held.subscribe();
        let holding = held.wait_for(|held| !held.is_empty());
        let _ = tokio::time::timeout(Duration::from_secs(60), holding).await.expect("a held frame");
    }

    /// Lets the held frames pass.
    pub fn resume(&self) {
        self.script.held.send_modify(Vec::clear);
    }

    /// Returns the frames since the last call, without pings.
    pub fn take_frames(&self) -> Vec<Frame> {
        let mut log = std::mem::take(&mut *self.script.log.lock().unwrap());
        log.retain(|frame| !matches!(frame, Frame::Request(Op::Ping) | Frame::Reply(Op::Ping)));
        log
    }

    /// Returns the requests among [`take_frames`](Self::take_frames).
    pub fn take_requests(&self) -> Vec<Op> {
        let request = |frame| match frame {
            Frame::Request(op) => Some(op),
            Frame::Reply(_) => None,
        };
        self.take_frames().into_iter().filter_map(request).collect()
    }
}

/// The filter that applies the script to one connection.
struct FrameFilter {
    script: Arc<Script>,
    /// For each [`Direction`], true once its first frame has passed.
    saw_handshake: [AtomicBool; 2],
    /// The operation of each request id. A reply only names the id.
    requests: Mutex<HashMap<i32, Op>>,
}

impl FrameFilter {
    fn classify(&self, direction: Direction, body: &[u8]) -> Frame {
        let is_handshake = !self.saw_handshake[direction as usize].swap(true, Ordering::Relaxed);
        let number = |at: usize| i32::from_be_bytes(body[at..at + 4].try_into().unwrap());
        let mut requests = self.requests.lock().unwrap();
        match direction {
            Direction::Requests if is_handshake => Frame::Request(Op::Connect),
            Direction::Replies if is_handshake => Frame::Reply(Op::Connect),
            Direction::Requests => {
                let op = Op::from_code(number(4));
                requests.insert(number(0), op);
                Frame::Request(op)
            }
            Direction::Replies if number(0) == EVENT_ID => Frame::Reply(Op::Event),
            Direction::Replies => Frame::Reply(*requests.get(&number(0)).unwrap_or(&Op::Other)),
        }
    }
}

impl Filter for FrameFilter {
    fn frame_len(&self, buffer: &[u8]) -> Option<usize> {
        let len = HEADER_LEN + u32::from_be_bytes(*buffer.first_chunk()?) as usize;
        (buffer.len() >= len).then_some(len)
    }

    fn on_frame(&self, direction: Direction, data: &mut [u8]) -> FilterAction {
        let body = &mut data[HEADER_LEN..];
        let frame = self.classify(direction, body);
        self.script.log.lock().unwrap().push(frame);
        let action = (self.script.rule.lock().unwrap())(frame);
        (self.script.edit.lock().unwrap())(frame, body);
        match action {
            Action::Pass => FilterAction::Pass,
            Action::Discard => FilterAction::Discard,
            Action::Close => FilterAction::Close,
            Action::ChangeOwner => {
                change_owner(body);
                FilterAction::Pass
            }
            Action::Hold => {
                let (sender, receiver) = oneshot::channel();
                self.script.held.send_modify(|held| held.push(sender));
                FilterAction::Hold(receiver)
            }
        }
    }
}

/// Changes the owning session in the stat at the end of a reply.
fn change_owner(reply: &mut [u8]) {
    // Three fields follow: the length of the data, the number of children, and their last
    // transaction.
    let owner = reply.len() - (4 + 4 + 8) - 1;
    reply[owner] ^= 1;
}
