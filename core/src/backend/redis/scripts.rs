//! The Lua scripts. All keys go in KEYS and all values in ARGV, so a script never contains data.

use redis::{Arg, Cmd};

use crate::runtime::fork::ForkSafeLazy;

/// A script, and the hash that identifies it on the server.
pub(crate) struct Script {
    source: String,
    pub(super) sha1: String,
    /// The form of a script that changes a lock, for a server that evicts; see `lua/eviction.lua`.
    pub(crate) with_deadlines: Option<Box<Script>>,
}

macro_rules! script {
    ($($part:literal),+) => {
        ForkSafeLazy::new(|| Script::new(concat!($(include_str!($part)),+)))
    };
}

/// Defines a script that changes a lock. Its last argument is the view of `lua/view.lua`.
macro_rules! lock_script {
    ($($part:literal),+) => {
        ForkSafeLazy::new(|| {
            let body = concat!($(include_str!($part)),+);
            let new = |body: &str| {
                Script::new(&[include_str!("lua/info.lua"), include_str!("lua/view.lua"), body].concat())
            };
            let with_deadlines = new(&include_str!("lua/eviction.lua").replace("-- SCRIPT", body));
            Script { with_deadlines: Some(Box::new(with_deadlines)), ..new(body) }
        })
    };
}

pub(crate) static ACQUIRE: ForkSafeLazy<Script> = lock_script!(
    "lua/follower.lua",
    "lua/check_id.lua",
    "lua/acquire_fast.lua",
    "lua/acquire_claim.lua",
    "lua/acquire_busy.lua",
    "lua/acquire_shared.lua",
    "lua/common.lua",
    "lua/queue.lua",
    "lua/acquire.lua"
);
pub(crate) static RELEASE: ForkSafeLazy<Script> = lock_script!(
    "lua/release_fast.lua",
    "lua/release_shared.lua",
    "lua/common.lua",
    "lua/queue.lua",
    "lua/release.lua"
);
pub(crate) static RELEASE_BATCH: ForkSafeLazy<Script> = script!("lua/release_batch.lua");
pub(crate) static RENEW: ForkSafeLazy<Script> = lock_script!("lua/renew.lua");
pub(crate) static RESTORE: ForkSafeLazy<Script> =
    lock_script!("lua/common.lua", "lua/queue.lua", "lua/restore.lua");
pub(crate) static RUN: ForkSafeLazy<Script> =
    script!("lua/info.lua", "lua/view.lua", "lua/run.lua");
pub(crate) static TRANSFER: ForkSafeLazy<Script> =
    lock_script!("lua/check_id.lua", "lua/common.lua", "lua/queue.lua", "lua/transfer.lua");
pub(crate) static FORCE_RELEASE: ForkSafeLazy<Script> =
    lock_script!("lua/check_id.lua", "lua/common.lua", "lua/queue.lua", "lua/force_release.lua");
pub(crate) static INSPECT: ForkSafeLazy<Script> = script!("lua/info.lua", "lua/inspect.lua");
pub(crate) static WATCH: ForkSafeLazy<Script> = script!("lua/watch.lua");

/// The scripts of a quorum.
pub(crate) mod quorum {
    use super::{ForkSafeLazy, Script};

    pub(crate) static VOTE: ForkSafeLazy<Script> =
        script!("quorum/lua/service.lua", "quorum/lua/common.lua", "quorum/lua/vote.lua");
    pub(crate) static UNDO: ForkSafeLazy<Script> =
        script!("quorum/lua/service.lua", "quorum/lua/common.lua", "quorum/lua/undo.lua");
    pub(crate) static RENEW: ForkSafeLazy<Script> =
        script!("quorum/lua/service.lua", "quorum/lua/common.lua", "quorum/lua/renew.lua");
    pub(crate) static RELEASE: ForkSafeLazy<Script> =
        script!("quorum/lua/service.lua", "quorum/lua/common.lua", "quorum/lua/release.lua");
    pub(crate) static FORCE_RELEASE: ForkSafeLazy<Script> =
        script!("quorum/lua/service.lua", "quorum/lua/common.lua", "quorum/lua/force_release.lua");
    pub(crate) static STATUS: ForkSafeLazy<Script> =
        script!("quorum/lua/service.lua", "quorum/lua/status.lua");
}

pub(crate) static CHECK_PERMISSIONS: ForkSafeLazy<Script> = script!("lua/check_permissions.lua");

impl Script {
    fn new(body: &str) -> Self {
        let source = [include_str!("lua/layout.lua"), body].concat();
        let sha1 = redis::Script::new(&source).get_hash().to_owned();
        Script { source, sha1, with_deadlines: None }
    }

    /// Starts an EVALSHA command for this script. The caller adds the keys first, and then the
    /// arguments.
    pub(crate) fn call(&self, keys: usize) -> Cmd {
        let mut command = Cmd::with_capacity(12, 512);
        command.arg("EVALSHA").arg(&self.sha1).arg(keys);
        command
    }

    /// Converts an EVALSHA call into an EVAL call, for a server that hasn't cached the script.
    pub(crate) fn to_eval_with_source(&self, call: &Cmd) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg(&self.source).arg(&words(call)[2..]);
        command
    }

    /// Converts an EVAL or EVALSHA call of another script into a call of this one, with one more key.
    pub(crate) fn to_call_with_key(&self, call: &Cmd, key: &str) -> Option<Cmd> {
        let [command, _, count, rest @ ..] = &words(call)[..] else { return None };
        let count: usize = std::str::from_utf8(count).ok()?.parse().ok()?;
        let (keys, arguments) = rest.split_at_checked(count)?;
        let mut call = self.call(count + 1);
        call.arg(keys).arg(key).arg(arguments);
        Some(if *command == b"EVAL" { self.to_eval_with_source(&call) } else { call })
    }
}

fn words(call: &Cmd) -> Vec<&[u8]> {
    call.args_iter()
        .filter_map(|arg| if let Arg::Simple(word) = arg { Some(word) } else { None })
        .collect()
}
