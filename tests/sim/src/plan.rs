//! The setting of one history. Each seed enables only some features and some faults, so that rare
//! combinations get their turn (Groce et al., "Swarm Testing", 2012).

use std::time::Duration;

use crate::executor::{chance, pick, random};
use crate::faults::Fault;
use crate::sentinels::Layout;
use crate::tracking::Hints;

/// The names of the locks.
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];

/// The servers of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topology {
    /// One Redis server.
    Single,
    /// A primary, a replica and three sentinels.
    Sentinel,
    /// Three or five separate servers.
    Quorum,
}

impl Topology {
    /// Returns the topology of a seed. Half of all seeds test the quorum.
    pub fn of(seed: u64) -> Self {
        [Self::Single, Self::Quorum, Self::Sentinel, Self::Quorum][(seed % 4) as usize]
    }
}

/// A part of fencelock's API, besides plain acquires and releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Try,
    Timeout,
    Cancel,
    Limits,
    SeveralNames,
    MinHold,
    MaxHold,
    NoWatchdog,
    ManualRenewal,
    LazyConnect,
    Transaction,
    /// Some programs have more threads than their clients send to the servers.
    Crowd,
    /// All calls set `fair = true`, so that the order is strict. Two fifths of the seeds have this.
    Fair,
}

/// The clocks whose speeds differ. They stay within the 1 % that fencelock allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drift {
    None,
    Clients,
    All,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) topology: Topology,
    /// The number of servers, sentinels included.
    pub(crate) servers: usize,
    /// True if clients set `replicas=1`, so that a failover loses nothing.
    pub(crate) waits_for_replica: bool,
    /// True if clients have `replicas=auto`, with which a failover may still lose locks. Clients with
    /// neither value have `replicas=0`.
    pub(crate) has_auto_replicas: bool,
    /// True if clients get `auto` as the default of a Sentinel URL, instead of setting it.
    pub(crate) has_default_replicas: bool,
    pub(crate) sentinels: Layout,
    pub(crate) hints: Hints,
    /// True if the servers have a `maxmemory`, and the policy `volatile-lru`.
    pub(crate) may_evict: bool,
    pub(crate) clients: usize,
    pub(crate) names: &'static [&'static str],
    /// The shortest ttl. Most other times are fractions or multiples of it.
    pub(crate) ttl: Duration,
    /// The longest round trip without faults.
    pub(crate) round_trip: Duration,
    pub(crate) drift: Drift,
    /// The largest difference between the servers' clocks at the start.
    pub(crate) clock_skew: Duration,
    pub(crate) has_password: bool,
    pub(crate) features: Vec<Feature>,
    pub(crate) faults: Vec<Fault>,
}

impl Plan {
    pub(crate) fn random(seed: u64) -> Self {
        use Feature::*;
        let topology = Topology::of(seed);
        let mut features = vec![
            Try,
            Timeout,
            Cancel,
            Limits,
            SeveralNames,
            MinHold,
            MaxHold,
            NoWatchdog,
            ManualRenewal,
            LazyConnect,
            Transaction,
            Crowd,
        ];
        features
            .retain(|feature| chance(0.4) && (*feature, topology) != (Limits, Topology::Quorum));
        match seed % 100 {
            0..40 => features.push(Fair),
            40..70 => {}
            _ => features.push(Crowd),
        }
        let share = pick(&[0.2, 0.4, 0.8]);
        let ttl = Duration::from_millis(pick(&[
            500, 500, 2_000, 2_000, 2_000, 8_000, 8_000, 30_000, 60_000,
        ]));
        // The waiters of a quorum poll, so a long ttl costs many requests.
        let is_capped = topology == Topology::Quorum && ttl.as_secs() > 2 && chance(0.8);
        let ttl = if is_capped { Duration::from_secs(2) } else { ttl };
        let drift = pick(&[Drift::None, Drift::Clients, Drift::All]);
        let servers = match topology {
            Topology::Single => 1,
            Topology::Sentinel => 5,
            Topology::Quorum => pick(&[3, 3, 3, 5]),
        };
        let has_replica = topology == Topology::Sentinel;
        let waits_for_replica = has_replica && chance(0.3);
        let has_auto_replicas = has_replica && !waits_for_replica && seed % 16 != 2;
        Plan {
            topology,
            servers,
            waits_for_replica,
            has_auto_replicas,
            has_default_replicas: has_auto_replicas && seed % 16 != 10,
            hints: match seed % 5 {
                0 | 1 => Hints::Exact,
                2 | 3 => Hints::Unreliable,
                _ => Hints::Rejected,
            },
            may_evict: topology != Topology::Quorum && seed % 7 >= 5,
            clients: pick(&[2, 3, 3, 4]),
            names: &NAMES[..pick(&[1, 1, 2, 3])],
            ttl,
            round_trip: Duration::from_micros(pick(&[400, 4_000, 20_000, 80_000])).min(ttl / 50),
            // A replica gets each expiry as a time of day, so it needs the clock of its primary.
            drift: match (drift, topology) {
                (Drift::All, Topology::Sentinel) => Drift::Clients,
                _ => drift,
            },
            clock_skew: Duration::from_millis(if topology == Topology::Quorum {
                pick(&[0, 5, 900])
            } else {
                0
            }),
            has_password: chance(0.2),
            features,
            faults: Fault::ALL
                .into_iter()
                .chain(Fault::OF_SENTINEL.into_iter().filter(|_| has_replica))
                .filter(|fault| chance(share * fault.weight(topology)))
                .collect(),
            sentinels: if has_replica { Layout::random() } else { Layout::PLAIN },
        }
    }

    /// Returns true with this probability, if the feature is enabled.
    pub(crate) fn uses(&self, feature: Feature, probability: f64) -> bool {
        self.features.contains(&feature) && chance(probability)
    }

    /// Returns the limit for each ttl, renewal and `min_hold`.
    pub(crate) fn longest_ttl(&self) -> Duration {
        (self.ttl * 3).max(Duration::from_secs(3))
    }

    /// Returns the time that counts as "at once". It covers a new client's handshake and
    /// subscription, scripts that aren't cached yet, and a split vote. It is far below the poll
    /// interval of most ttls, so a lost wake-up shows.
    pub(crate) fn prompt(&self) -> Duration {
        self.round_trip * 16 + Duration::from_millis(120)
    }

    pub(crate) fn url(&self) -> String {
        let hosts = || Vec::from_iter((0..self.servers).map(|index| format!("s{index}"))).join(",");
        let user = if self.has_password { "shop:secret@" } else { "" };
        match self.topology {
            Topology::Single => format!("redis://{user}s0/"),
            Topology::Sentinel => format!("redis-sentinel://{user}{}/main", self.sentinels.hosts()),
            Topology::Quorum => format!("redis-quorum://{user}{}/", hosts()),
        }
    }
}

/// Returns the speed of a clock that drifts. The extremes are the most likely.
pub(crate) fn random_clock_rate() -> f64 {
    1.0 + 0.0049 * pick(&[-1.0, 1.0, random(|random| random.f64() * 2.0 - 1.0)])
}
