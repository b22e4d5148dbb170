//! The sentinels of a history: how the clients find them, and their replies as of Redis 7.

use std::ops::Range;
use std::time::Duration;

use crate::executor::{Time, chance, now, pick};
use crate::redis::Frame;
use crate::servers::Servers;

/// The indexes of the sentinels among the servers.
pub(crate) const SENTINELS: Range<usize> = 2..5;
/// The sentinel that may have a [`Quirk`]. Only a URL with all sentinels lists it.
pub(crate) const LAST: usize = SENTINELS.end - 1;
/// The setting `down-after-milliseconds`.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(5);
/// The host that leads each connection to a random sentinel.
pub(crate) const SERVICE: &str = "service";
/// The start of each host name that refuses all connections.
pub(crate) const REFUSING: &str = "refusing";
/// The start of each host name to which an attempt to connect hangs forever.
pub(crate) const SILENT: &str = "silent";
/// The host of a server that died before the history began.
const DEAD_HOST: &str = "silent0";

/// The sentinels that the URL lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    All,
    First,
    FirstTwo,
    /// One address for all sentinels, as a Service gives in Kubernetes.
    Service,
}

/// The addresses that the sentinels announce to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Announced {
    AsInUrl,
    /// Other names for the same sentinels, such as the IP addresses of their pods.
    Alias,
    Refusing,
    Silent,
}

/// The subcommands of `SENTINEL` that the clients may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permissions {
    /// Only `GET-MASTER-ADDR-BY-NAME`.
    Address,
    /// Also `MASTER`, which counts the replicas and the other sentinels.
    State,
    All,
}

/// A lasting fault of one sentinel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quirk {
    /// Each reply takes this much longer.
    Slow(Duration),
    /// The sentinel is left from an earlier deployment, so it names a dead primary with a higher
    /// epoch. It doesn't know the other sentinels, which would otherwise adopt that epoch.
    Stale,
}

/// The deployment of the sentinels.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) listing: Listing,
    pub(crate) announced: Announced,
    pub(crate) permissions: Permissions,
    /// The quirk of the sentinel [`LAST`].
    pub(crate) quirk: Option<Quirk>,
    /// True if the sentinels remember a dead sentinel and a dead replica, as they do until a reset.
    pub(crate) has_dead_members: bool,
}

impl Layout {
    /// Three healthy sentinels, all of which the URL lists.
    pub(crate) const PLAIN: Layout = Layout {
        listing: Listing::All,
        announced: Announced::AsInUrl,
        permissions: Permissions::All,
        quirk: None,
        has_dead_members: false,
    };

    pub(crate) fn random() -> Self {
        use {Announced::*, Listing::*};
        let permissions = match pick(&[0, 1, 2, 2, 2, 2]) {
            0 => Permissions::Address,
            1 => Permissions::State,
            _ => Permissions::All,
        };
        let listing = pick(&[All, All, All, First, FirstTwo, Service]);
        let quirk = match listing {
            // A new client can't tell that its only sentinel is stale, or be faster than it.
            Service => None,
            All if chance(0.25) => Some(Quirk::Stale),
            _ => chance(0.3).then(|| Quirk::Slow(Duration::from_millis(pick(&[50, 250, 700])))),
        };
        Layout {
            listing,
            announced: pick(&[AsInUrl, Alias, Refusing, Silent]),
            permissions,
            quirk,
            // A client that can only count the replicas would always miss the dead one.
            has_dead_members: permissions != Permissions::State && chance(0.4),
        }
    }

    /// Returns the hosts of the URL.
    pub(crate) fn hosts(&self) -> String {
        match self.listing {
            Listing::Service => SERVICE.into(),
            _ => Vec::from_iter(self.listed().map(|index| format!("s{index}"))).join(","),
        }
    }

    /// Returns the sentinels to which the URL can lead.
    fn listed(&self) -> Range<usize> {
        match self.listing {
            Listing::All | Listing::Service => SENTINELS,
            Listing::First => SENTINELS.start..SENTINELS.start + 1,
            Listing::FirstTwo => SENTINELS.start..LAST,
        }
    }

    /// Returns the sentinels that follow the failovers, and can lead one.
    pub(crate) fn members(&self) -> Range<usize> {
        if self.quirk == Some(Quirk::Stale) { SENTINELS.start..LAST } else { SENTINELS }
    }

    /// Returns the sentinels of which one may fail without delaying a client.
    pub(crate) fn spares(&self) -> Range<usize> {
        match self.listing {
            Listing::Service => 0..0,
            _ if self.quirk.is_some() => LAST..SENTINELS.end,
            Listing::All => SENTINELS,
            _ => self.listed().end..SENTINELS.end,
        }
    }

    /// Returns true if each live sentinel promptly tells each client whether it leads a failover.
    pub(crate) fn is_heard_in_full(&self) -> bool {
        self.permissions > Permissions::Address
            && !matches!(self.quirk, Some(Quirk::Slow(_)))
            && (self.listing == Listing::All || self.can_discover())
    }

    /// Returns the sentinels that a client can learn of.
    pub(crate) fn known(&self) -> Range<usize> {
        if self.can_discover() { SENTINELS } else { self.listed() }
    }

    fn can_discover(&self) -> bool {
        self.permissions == Permissions::All
            && matches!(self.announced, Announced::AsInUrl | Announced::Alias)
    }

    /// Returns the additional time that a server always needs for a reply.
    pub(crate) fn lag(&self, index: usize) -> Duration {
        match self.quirk {
            Some(Quirk::Slow(lag)) if index == LAST => lag,
            _ => Duration::ZERO,
        }
    }

    fn announced_host(&self, index: usize) -> String {
        let prefix = match self.announced {
            Announced::AsInUrl => "s",
            Announced::Alias => "p",
            Announced::Refusing => REFUSING,
            Announced::Silent => SILENT,
        };
        format!("{prefix}{index}")
    }
}

/// A sentinel's view of the primary.
#[derive(Clone, Copy, Default)]
pub(crate) struct SentinelState {
    pub(crate) named_primary: usize,
    pub(crate) epoch: u64,
    /// True if this sentinel leads a failover, and doesn't name the new primary yet.
    pub(crate) is_promoting: bool,
    /// The time until which this leader moves the other replicas to the new primary. It already
    /// names that primary, but all its other replies still describe the old one.
    pub(crate) reconfigures_until: Time,
}

impl SentinelState {
    fn monitored_primary(&self) -> usize {
        if now() < self.reconfigures_until { 1 - self.named_primary } else { self.named_primary }
    }
}

/// Returns the reply of the sentinel `index` to a subcommand of `SENTINEL`.
pub(crate) fn reply(servers: &Servers, layout: &Layout, index: usize, subcommand: &str) -> Frame {
    let needed = match subcommand {
        "GET-MASTER-ADDR-BY-NAME" => Permissions::Address,
        "MASTER" => Permissions::State,
        _ => Permissions::All,
    };
    let sentinel = Sentinel { servers, layout, index, state: servers.nodes[index].sentinel };
    match subcommand {
        _ if layout.permissions < needed => Frame::Error(format!(
            "NOPERM this user has no permissions to run the 'sentinel|{}' command",
            subcommand.to_lowercase()
        )),
        "GET-MASTER-ADDR-BY-NAME" => {
            Frame::texts([&*sentinel.host(sentinel.state.named_primary), "6379"])
        }
        "MASTER" => sentinel.describe_primary(),
        "MYID" => Frame::Text(run_id(index)),
        "REPLICAS" => Frame::Array(sentinel.replicas()),
        "SENTINELS" => Frame::Array(sentinel.peers()),
        _ => panic!("simulator: Sentinel lacks the subcommand {subcommand}"),
    }
}

struct Sentinel<'a> {
    servers: &'a Servers,
    layout: &'a Layout,
    index: usize,
    state: SentinelState,
}

impl Sentinel<'_> {
    fn is_stale(&self) -> bool {
        !self.layout.members().contains(&self.index)
    }

    fn host(&self, primary: usize) -> String {
        if self.is_stale() { DEAD_HOST.into() } else { format!("s{primary}") }
    }

    fn describe_primary(&self) -> Frame {
        let primary = self.state.monitored_primary();
        let (lost_at, epoch) = match self.is_stale() {
            true => (Some(Time::ZERO), self.servers.epoch + 1),
            false => (self.servers.nodes[primary].unreachable_since, self.state.epoch),
        };
        // A sentinel pings once a second. The stale one has lost its primary long ago.
        let last_ping = Duration::from_secs(lost_at.unwrap_or(now()).as_secs());
        let pong_age = now() - last_ping + DOWN_AFTER * 100 * self.is_stale().into();
        let mut flags = flags("master", lost_at.map(|_| pong_age));
        let step = match self.state {
            SentinelState { is_promoting: true, .. } => Some("wait_promotion"),
            _ => (primary != self.state.named_primary).then_some("reconf_slaves"),
        };
        flags.extend(step.map(|_| ",failover_in_progress"));
        let fields = [
            ("name", "main".into()),
            ("ip", self.host(primary)),
            ("port", "6379".into()),
            ("flags", flags),
            ("last-ok-ping-reply", pong_age.as_millis().to_string()),
            ("config-epoch", epoch.to_string()),
            ("num-slaves", self.replicas().len().to_string()),
            ("num-other-sentinels", self.peers().len().to_string()),
            ("quorum", "2".into()),
        ];
        record(fields.into_iter().chain(step.map(|step| ("failover-state", step.into()))))
    }

    /// Lists the replicas. The link of a dead or promoted replica keeps the status `ok`.
    fn replicas(&self) -> Vec<Frame> {
        if self.is_stale() {
            return Vec::new();
        }
        let (servers, primary) = (self.servers, self.state.monitored_primary());
        let replica = |host: &str, silence, is_linked| {
            let status = ("master-link-status", if is_linked { "ok" } else { "err" }.into());
            record([member(host, "6379", "slave", silence), vec![status]].concat())
        };
        // The old primary is listed at once, long before it follows the new one.
        let is_linked = primary != servers.primary
            || servers.replication.is_some()
            || servers.replica_lost_at.is_some();
        let silence = servers.replica_lost_at.map(|time| now() - time);
        let mut replicas = vec![replica(&format!("s{}", 1 - primary), silence, is_linked)];
        if let Some(followed) = servers.second_replica_of {
            replicas.push(replica("replica", None, followed == primary));
        }
        if self.layout.has_dead_members {
            replicas.push(replica(DEAD_HOST, Some(Duration::MAX), true));
        }
        replicas
    }

    fn peers(&self) -> Vec<Frame> {
        if self.is_stale() {
            return Vec::new();
        }
        let peer = |index, host: &str, silence| {
            let id = ("runid", run_id(index));
            record([member(host, "26379", "sentinel", silence), vec![id]].concat())
        };
        let live = self.layout.members().filter(|index| *index != self.index).map(|index| {
            let silence = self.servers.nodes[index].unreachable_since.map(|time| now() - time);
            peer(index, &self.layout.announced_host(index), silence)
        });
        let dead = self.layout.has_dead_members.then(|| peer(0, DEAD_HOST, Some(Duration::MAX)));
        live.chain(dead).collect()
    }
}

type Field = (&'static str, String);

/// Returns the fields that replicas and sentinels have in common.
fn member(host: &str, port: &str, role: &str, silence: Option<Duration>) -> Vec<Field> {
    vec![("ip", host.into()), ("port", port.into()), ("flags", flags(role, silence))]
}

/// Returns the flags of a server that has been unreachable for the time `silence`, if at all.
fn flags(role: &str, silence: Option<Duration>) -> String {
    match silence {
        None => role.into(),
        Some(time) if time < DOWN_AFTER => format!("{role},disconnected"),
        Some(_) => format!("s_down,{role},disconnected"),
    }
}

fn record(fields: impl IntoIterator<Item = Field>) -> Frame {
    Frame::texts(fields.into_iter().flat_map(|(name, value)| [name.into(), value]))
}

/// Returns the id of a sentinel, which survives its restarts.
fn run_id(index: usize) -> String {
    index.to_string().repeat(40)
}
