//! The state that all parts of one history share.

use std::cell::{Cell, RefCell, RefMut};
use std::hash::{DefaultHasher, Hash, Hasher};

use tokio::sync::Notify;

use crate::database::Database;
use crate::executor::{Process, Time, now};
use crate::losses::Losses;
use crate::outages::{GRACE_PERIOD, Outage};
use crate::plan::Plan;
use crate::redis::{Frame, Redis};
use crate::safety::{self, Safety};
use crate::servers::Servers;
use crate::workload::Call;

/// Adds a line to the history's trace. The arguments are only evaluated if the trace is printed.
macro_rules! trace {
    ($world:expr, $($text:tt)*) => {
        if $world.mode == $crate::Mode::Trace {
            println!("{:14.6} {}", $crate::executor::now().as_secs_f64(), format_args!($($text)*));
        }
    };
}
pub(crate) use trace;

/// The side effects of a run. They don't change its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// None.
    Quiet,
    /// Prints each call, fault and request.
    Trace,
    /// Records each request with the state of its server.
    Record,
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) mode: Mode,
    servers: RefCell<Servers>,
    pub(crate) database: Database,
    /// The processes of the clients.
    pub(crate) clients: RefCell<Vec<Process>>,
    /// All acquires so far.
    pub(crate) calls: RefCell<Vec<Call>>,
    pub(crate) safety: RefCell<Safety>,
    pub(crate) losses: RefCell<Losses>,
    /// True while fencelock has to work without errors and delays.
    pub(crate) is_calm: Cell<bool>,
    /// The outages so far. They only happen in the last phase with random calls.
    pub(crate) outages: RefCell<Vec<Outage>>,
    /// The times from each acquire that a grace period has put off until the end of that period.
    pub(crate) grace_periods: RefCell<Vec<(Time, Time)>>,
    /// The last time at which a server has told a client its run.
    run_named_at: Cell<Time>,
    /// Signals each request, so that a fault can hit in the middle of an exchange.
    pub(crate) request_served: Notify,
    /// Signals each new lease.
    pub(crate) lease_granted: Notify,
    /// A hash of the time and the reply of each request.
    pub(crate) fingerprint: RefCell<DefaultHasher>,
    pub(crate) recording: RefCell<Vec<(Redis, Vec<String>)>>,
}

impl World {
    pub(crate) fn new(plan: Plan, mode: Mode) -> Self {
        World {
            servers: RefCell::new(Servers::new(&plan)),
            plan,
            mode,
            database: Database::default(),
            clients: RefCell::default(),
            calls: RefCell::default(),
            safety: RefCell::default(),
            losses: RefCell::default(),
            is_calm: Cell::new(true),
            outages: RefCell::default(),
            grace_periods: RefCell::default(),
            run_named_at: Cell::default(),
            request_served: Notify::new(),
            lease_granted: Notify::new(),
            fingerprint: RefCell::default(),
            recording: RefCell::default(),
        }
    }

    pub(crate) fn servers(&self) -> RefMut<'_, Servers> {
        self.servers.borrow_mut()
    }

    pub(crate) fn call(&self, id: usize) -> RefMut<'_, Call> {
        RefMut::map(self.calls.borrow_mut(), |calls| &mut calls[id])
    }

    pub(crate) fn record(&self, redis: &Redis, request: &[String]) {
        if self.mode == Mode::Record {
            self.recording.borrow_mut().push((redis.clone(), request.to_vec()));
        }
    }

    pub(crate) fn on_request(&self, server: usize, request: &[String], reply: &Frame) {
        let mut fingerprint = self.fingerprint.borrow_mut();
        (now(), server, reply).hash(&mut *fingerprint);
        fingerprint.write_usize(request.len());
        trace!(self, "    s{server} {} -> {reply}", describe(request));
        safety::on_request(self, request);
        if request[0] == "EVAL" && request[1].contains("master_replid2") {
            self.run_named_at.set(now());
            let servers = self.servers();
            if server == servers.primary {
                self.losses.borrow_mut().observe_run(&servers.nodes[server].redis.data);
            }
        } else if matches!(reply, Frame::Array(words) if *words == [Frame::Text("later".into())]) {
            let end = self.run_named_at.get() + self.plan.round_trip + GRACE_PERIOD;
            self.grace_periods.borrow_mut().push((now(), end));
        }
        self.request_served.notify_waiters();
    }
}

/// Shortens a request: a script to its arguments, and an owner value to its id and its call.
fn describe(request: &[String]) -> String {
    let is_script = request[0].starts_with("EVAL");
    let words = request.iter().skip(if is_script { 3 } else { 0 });
    let words = words.filter(|word| !word.contains("~fl1:")).map(|word| {
        match (word.strip_prefix("fl1:"), word.rsplit_once('#')) {
            (Some(owner), Some((_, call))) => format!("#{call}/{}", &owner[..15]),
            _ => word.clone(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}
