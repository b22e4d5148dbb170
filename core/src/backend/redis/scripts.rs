//! The Lua scripts. All keys go in KEYS and all values in ARGV, so a script never contains data.

use redis::{Arg, Cmd};

use crate::runtime::fork::ForkSafeLazy;

/// A script, and the hash that identifies it on the server.
pub(crate) struct Script {
    source: &'static str,
    sha1: String,
}

macro_rules! script {
    ($($part:literal),+) => {
        ForkSafeLazy::new(|| {
            let source = concat!(include_str!("lua/layout.lua"), $(include_str!($part)),+);
            Script { source, sha1: redis::Script::new(source).get_hash().to_owned() }
        })
    };
}

pub(crate) static ACQUIRE: ForkSafeLazy<Script> = script!(
    "lua/follower.lua",
    "lua/acquire_fast.lua",
    "lua/acquire_claim.lua",
    "lua/acquire_busy.lua",
    "lua/acquire_shared.lua",
    "lua/common.lua",
    "lua/queue.lua",
    "lua/acquire.lua"
);
pub(crate) static RELEASE: ForkSafeLazy<Script> = script!(
    "lua/release_fast.lua",
    "lua/release_shared.lua",
    "lua/common.lua",
    "lua/queue.lua",
    "lua/release.lua"
);
pub(crate) static RELEASE_BATCH: ForkSafeLazy<Script> = script!("lua/release_batch.lua");
pub(crate) static RENEW: ForkSafeLazy<Script> = script!("lua/renew.lua");
pub(crate) static RESTORE: ForkSafeLazy<Script> =
    script!("lua/common.lua", "lua/queue.lua", "lua/info.lua", "lua/restore.lua");
pub(crate) static RUN: ForkSafeLazy<Script> = script!("lua/info.lua", "lua/run.lua");
pub(crate) static TRANSFER: ForkSafeLazy<Script> =
    script!("lua/common.lua", "lua/queue.lua", "lua/transfer.lua");
pub(crate) static FORCE_RELEASE: ForkSafeLazy<Script> =
    script!("lua/common.lua", "lua/queue.lua", "lua/force_release.lua");
pub(crate) static INSPECT: ForkSafeLazy<Script> = script!("lua/inspect.lua");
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
        command.arg(self.source);
        for arg in call.args_iter().skip(2) {
            if let Arg::Simple(arg) = arg {
                command.arg(arg);
            }
        }
        command
    }
}
