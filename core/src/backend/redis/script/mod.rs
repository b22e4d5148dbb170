//! The Lua scripts, their calls and their replies.
//!
//! All keys go in KEYS and all values in ARGV, so a script never contains data.

use std::time::Duration;

use redis::{Arg, Cmd, ToRedisArgs};

use super::keys::slot;
use crate::runtime::fork::ForkSafeLazy;

pub(super) mod replies;
pub(super) mod slots;

/// A script, or a plain command that needs the same routing.
pub(crate) struct Script {
    /// The hash of the source, or the name of the command.
    pub(crate) id: String,
    source: Option<String>,
    /// The form of a script that changes a lock, for a server that evicts; see `lua/eviction.lua`.
    with_deadlines: Option<Box<Script>>,
    pub(crate) needs: Needs,
}

/// The things that a node must do for the calls of a script.
#[derive(Clone, Copy)]
pub(crate) struct Needs {
    /// The kind of write that a failover could undo, which decides the proof from the replicas. Its
    /// caller repeats it after a lost reply, so it may leave before the sentinels have replied.
    pub(crate) write: Option<WriteKind>,
    /// The node must know its run, and asks for it on a new connection.
    pub(crate) run: bool,
    /// The client must find out when the connection ends.
    pub(crate) watch: bool,
    /// The last argument is the view of `lua/view.lua`, with the server's id. If the server evicts,
    /// the last key has the deadlines.
    pub(crate) view: bool,
    /// The number and the start of the run come before the view.
    pub(crate) run_start: bool,
    /// In a grace period, the first call carries the source, because a new run would reject them all.
    pub(crate) source_in_grace: bool,
    /// The call also uses a connection whose confirmation has failed, as its acquire may have done.
    pub(crate) any_connection: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    Grant,
    Renewal,
    Release,
}

const NOTHING: Needs = Needs {
    write: None,
    run: false,
    watch: false,
    view: false,
    run_start: false,
    source_in_grace: false,
    any_connection: false,
};
const CHANGE: Needs = Needs { run: true, watch: true, view: true, ..NOTHING };
const GRANT: Needs = Needs { write: Some(WriteKind::Grant), ..CHANGE };

/// Defines a script with these needs, from these files in `lua/`.
macro_rules! script {
    ($name:ident, $needs:expr, $($file:literal)+) => {
        pub(crate) static $name: ForkSafeLazy<Script> = ForkSafeLazy::new(|| {
            Script::new($needs, concat!($(include_str!(concat!("lua/", $file, ".lua"))),+))
        });
    };
}

script!(ACQUIRE, GRANT,
    "follower" "check_id" "acquire_fast" "acquire_claim" "acquire_busy" "acquire_shared"
    "common" "queue" "acquire");
script!(TRANSFER, GRANT, "check_id" "common" "queue" "transfer");
script!(RELEASE, Needs { write: Some(WriteKind::Release), any_connection: true, ..CHANGE },
    "release_fast" "release_shared" "common" "queue" "release");
script!(
    RELEASE_BATCH,
    Needs { write: Some(WriteKind::Release), view: false, ..CHANGE },
    "release_batch"
);
script!(RENEW, Needs { write: Some(WriteKind::Renewal), source_in_grace: true, ..CHANGE }, "renew");
script!(RESTORE, Needs { run_start: true, source_in_grace: true, ..CHANGE },
    "common" "queue" "restore");
script!(FORCE_RELEASE, CHANGE, "check_id" "common" "queue" "force_release");
// The search for a run must not start the next one, or an idle client would reconnect each time
// the server closes its idle connection.
script!(RUN, Needs { run: true, ..NOTHING }, "info" "view" "run");
script!(INSPECT, NOTHING, "info" "inspect");
script!(WATCH, NOTHING, "watch");
script!(CHECK_PERMISSIONS, NOTHING, "check_permissions");

pub(crate) static GET: ForkSafeLazy<Script> = ForkSafeLazy::new(|| Script::command("GET"));
pub(crate) static ZRANGE: ForkSafeLazy<Script> = ForkSafeLazy::new(|| Script::command("ZRANGE"));

/// The scripts of a quorum.
pub(crate) mod quorum {
    use crate::backend::redis::script::{ForkSafeLazy, NOTHING, Script};

    script!(VOTE, NOTHING, "quorum/service" "quorum/common" "quorum/vote");
    script!(UNDO, NOTHING, "quorum/service" "quorum/common" "quorum/undo");
    script!(RENEW, NOTHING, "quorum/service" "quorum/common" "quorum/renew");
    script!(RELEASE, NOTHING, "quorum/service" "quorum/common" "quorum/release");
    script!(FORCE_RELEASE, NOTHING, "quorum/service" "quorum/common" "quorum/force_release");
    script!(STATUS, NOTHING, "quorum/service" "quorum/status");
}

impl Script {
    fn new(needs: Needs, body: &str) -> Self {
        let view = concat!(include_str!("lua/info.lua"), include_str!("lua/view.lua"));
        let new = |body: &str| {
            let source =
                [include_str!("lua/layout.lua"), if needs.view { view } else { "" }, body].concat();
            let id = redis::Script::new(&source).get_hash().to_owned();
            Script { id, source: Some(source), with_deadlines: None, needs }
        };
        let with_deadlines = || new(&include_str!("lua/eviction.lua").replace("-- SCRIPT", body));
        Script { with_deadlines: needs.view.then(with_deadlines).map(Box::new), ..new(body) }
    }

    fn command(name: &str) -> Self {
        Script { id: name.to_owned(), source: None, with_deadlines: None, needs: NOTHING }
    }

    /// Starts a call. The first key decides its server.
    pub(crate) fn call(&'static self, keys: impl IntoIterator<Item = String>) -> Call {
        Call { script: self, keys: keys.into_iter().collect(), args: Cmd::with_capacity(8, 256) }
    }
}

/// One call of a script. A node only turns it into a command once it knows its run.
pub(crate) struct Call {
    pub(crate) script: &'static Script,
    keys: Vec<String>,
    /// The arguments, in a buffer that needs no allocation for each.
    args: Cmd,
}

impl Call {
    /// Adds an argument, one for each item of a list, or none for `None`.
    pub(crate) fn arg(mut self, value: impl ToRedisArgs) -> Self {
        self.args.arg(value);
        self
    }

    pub(crate) fn first_key(&self) -> &str {
        self.keys.first().map_or("", String::as_str)
    }

    pub(crate) fn slot(&self) -> u16 {
        slot(self.first_key().as_bytes())
    }

    /// Returns the command that carries the script's source.
    pub(crate) fn eval(&self) -> Cmd {
        self.encode(true, None)
    }

    /// Returns the command. A script that changes a lock keeps its deadline in `deadlines`.
    pub(crate) fn encode(&self, with_source: bool, deadlines: Option<String>) -> Cmd {
        let (script, deadlines) = match self.script.with_deadlines.as_deref().zip(deadlines) {
            Some((script, key)) => (script, Some(key)),
            None => (self.script, None),
        };
        let (mut command, count) =
            (Cmd::with_capacity(16, 512), self.keys.len() + deadlines.iter().len());
        match &script.source {
            Some(source) if with_source => command.arg("EVAL").arg(source).arg(count),
            Some(_) => command.arg("EVALSHA").arg(&script.id).arg(count),
            None => command.arg(&script.id),
        };
        command.arg(&self.keys).arg(deadlines);
        for arg in self.args.args_iter() {
            if let Arg::Simple(bytes) = arg {
                command.arg(bytes);
            }
        }
        command
    }
}

/// Converts a time for an argument.
pub(crate) fn whole_millis(span: Duration) -> u64 {
    // The cast can't overflow, because validated durations are at most 24 h.
    span.as_millis() as u64
}
