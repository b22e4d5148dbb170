//! Reads the sentinels' replies, and adds them up: which server is the primary, and may a write on
//! it count?

use std::cmp::Reverse;
use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, FromRedisValue, Value, from_redis_value};

use crate::protocol::replicas::{Backing, DOUBT, Opinion};
use crate::runtime::clock::Instant;

/// The age at the start of a request from which on a view no longer counts.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The time without a pong after which a sentinel is out of touch. It pings each second, but keeps
/// naming an unreachable primary for `down-after-milliseconds`.
const MAX_PONG_AGE_MS: u64 = 2500;
/// The time between two views from which on an equal step may belong to another failover.
const MAX_STEP_GAP: Duration = Duration::from_secs(10);

/// A sentinel's description of one server.
#[derive(Default)]
struct Fields(HashMap<String, String>);

impl Fields {
    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.text("flags").split(',').any(|it| it == flag)
    }

    fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text(name).parse().ok()
    }

    fn to_peer(&self) -> Peer {
        let address = ConnectionAddr::Tcp(self.text("ip").into(), self.number("port").unwrap_or(0));
        Peer { id: self.text("runid").into(), address, is_live: !self.has_flag("s_down") }
    }

    /// Returns true for a replica that is alive, and was following its primary when last asked.
    fn is_following(&self) -> bool {
        !self.has_flag("s_down") && self.text("master-link-status") != "err"
    }

    fn list(reply: Option<Value>) -> Option<impl Iterator<Item = Fields>> {
        Some(parse::<Vec<_>>(reply)?.into_iter().map(Fields))
    }
}

fn parse<T: FromRedisValue>(reply: Option<Value>) -> Option<T> {
    from_redis_value(reply?).ok()
}

/// Another sentinel, as a sentinel announces it.
pub(super) struct Peer {
    pub(super) id: String,
    pub(super) address: ConnectionAddr,
    /// Sentinels remember a dead member until an operator resets them.
    pub(super) is_live: bool,
}

/// The replies to one query. Only the address is required.
#[derive(Default)]
pub(super) struct Replies {
    pub(super) id: Option<Value>,
    pub(super) state: Option<Value>,
    /// The other sentinels and the replicas, if the query has asked for them.
    pub(super) lists: Option<[Option<Value>; 2]>,
}

/// One sentinel's knowledge, as of its last reply.
pub(super) struct View {
    pub(super) sentinel: ConnectionAddr,
    pub(super) id: Option<String>,
    pub(super) asked_at: Instant,
    pub(super) primary: ConnectionAddr,
    /// Rises with each failover. `None` if the sentinel only tells the address.
    epoch: Option<u64>,
    is_in_touch: bool,
    /// The sentinel's step towards a failover, and the time since which the client has seen it.
    step: Option<(String, Instant)>,
    /// The time at which the client has last asked for the lists of sentinels and replicas.
    pub(super) listed_at: Instant,
    /// The other sentinels, unless this one rejects the command.
    pub(super) peers: Option<Arc<[Peer]>>,
    /// The number of other sentinels, including the dead ones.
    peer_count: Option<usize>,
    /// The number of sentinels that can declare the primary dead.
    quorum: Option<usize>,
    /// The silence after which this sentinel declares the primary dead.
    pub(super) down_after: Option<Duration>,
    /// The number of replicas that `primary` should have.
    replicas: Option<usize>,
}

impl View {
    pub(super) fn new(
        sentinel: ConnectionAddr,
        asked_at: Instant,
        primary: ConnectionAddr,
        replies: Replies,
        previous: Option<&View>,
    ) -> Self {
        let (id, state) = (parse(replies.id), parse(replies.state).map_or_default(Fields));
        // The sentinel then names the new primary, although its other fields describe the old one.
        let has_promoted =
            matches!(state.text("failover-state"), "reconf_slaves" | "update_config");
        let step = match state.text("failover-state") {
            "" => state.has_flag("o_down").then_some("o_down"),
            step => (!has_promoted).then_some(step),
        };
        // A new connection to a load balancer may lead to another sentinel.
        let previous =
            previous.filter(|view| view.id == id && view.asked_at.until(asked_at) < MAX_STEP_GAP);
        let same_step = previous.and_then(|it| it.step.clone()).filter(|it| Some(&*it.0) == step);
        let pong_age = state.number("last-ok-ping-reply").unwrap_or(0);
        let (listed_at, peers, replicas) = match (replies.lists, previous) {
            (Some([peers, replicas]), _) => {
                let peers = Fields::list(peers).map(|all| all.map(|it| it.to_peer()).collect());
                let count =
                    Fields::list(replicas).map(|all| all.filter(Fields::is_following).count());
                (asked_at, peers, count.or(state.number("num-slaves")))
            }
            (None, Some(view)) => (view.listed_at, view.peers.clone(), view.replicas),
            (None, None) => Default::default(),
        };
        let lists_old_replicas = has_promoted
            || listed_at < asked_at && previous.is_some_and(|it| it.primary != primary);
        View {
            sentinel,
            id,
            asked_at,
            primary,
            epoch: state.number("config-epoch"),
            is_in_touch: has_promoted || pong_age < MAX_PONG_AGE_MS,
            step: same_step.or_else(|| Some((step?.to_owned(), asked_at))),
            listed_at,
            peers,
            peer_count: state.number("num-other-sentinels"),
            quorum: state.number("quorum"),
            down_after: state.number("down-after-milliseconds").map(Duration::from_millis),
            replicas: replicas.map(|count| if lists_old_replicas { 0 } else { count }),
        }
    }

    pub(super) fn has_state(&self) -> bool {
        self.epoch.is_some()
    }

    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.asked_at.until(now) < MAX_AGE
    }

    /// A step takes about a second. If its replica has died, it hangs for `failover-timeout`, which
    /// must not stop the locks of a healthy primary for minutes.
    fn is_promoting(&self) -> bool {
        self.step.as_ref().is_some_and(|(_, since)| since.until(self.asked_at) < DOUBT)
    }

    /// Returns true if the sentinel reaches its primary, and the two aren't cut off from a quorum of
    /// other sentinels. The client may be unable to ask those, as behind NAT.
    fn vouches(&self) -> bool {
        let Some((peers, quorum)) = self.peers.as_ref().zip(self.quorum) else {
            return self.is_in_touch;
        };
        let live = peers.iter().filter(|peer| peer.is_live).count();
        self.is_in_touch && (live + 1 >= quorum || peers.len() - live < quorum)
    }

    /// Returns true if `other` shows that this sentinel has missed a failover, or is left over from
    /// another deployment. Without such a sign, the primary may just have died after its promotion.
    fn is_outdated_by(&self, other: &View) -> bool {
        let ids = self.id.as_ref().zip(other.peers.as_ref());
        let is_stranger = ids.is_some_and(|(id, peers)| peers.iter().all(|peer| peer.id != *id));
        !self.is_in_touch && other.is_in_touch && (is_stranger || other.epoch > self.epoch)
    }

    /// Returns true if `heard`, which includes this view, covers each sentinel that may be alive.
    /// The URL has `listed` addresses, whose sentinels may not have met each other yet.
    fn misses_no_peer(&self, heard: &[&View], listed: usize) -> bool {
        let Some(peers) = &self.peers else {
            return heard.len() >= listed && self.peer_count.is_some_and(|it| it < heard.len());
        };
        let is_heard = |peer: &&Peer| heard.iter().any(|it| it.id.as_ref() == Some(&peer.id));
        let (live, dead): (Vec<_>, Vec<_>) = peers.iter().partition(|peer| peer.is_live);
        let nameless = heard.iter().filter(|it| it.id.is_none() && it.sentinel != self.sentinel);
        live.iter().filter(|peer| !is_heard(peer)).count() <= nameless.count()
            && heard.len() + dead.len() >= listed
    }
}

/// Returns the primary that the sentinels name although none has a majority, or else describes
/// their disagreement.
pub(super) fn settle(views: &[Arc<View>]) -> Result<Option<ConnectionAddr>, String> {
    let mut valid = views.iter().filter(|it| !views.iter().any(|other| it.is_outdated_by(other)));
    let Some(first) = valid.next() else { return Ok(None) };
    match valid.find(|view| view.primary != first.primary) {
        Some(other) => Err(format!("{}, but {}", naming(first), naming(other))),
        None => Ok(Some(first.primary.clone())),
    }
}

fn naming(view: &View) -> String {
    format!("the sentinel at {} names {}", view.sentinel, view.primary)
}

/// Returns the newest view of each sentinel, because a load balancer may lead to a known one.
pub(super) fn distinct<'a>(views: impl IntoIterator<Item = &'a Arc<View>>) -> Vec<&'a View> {
    let mut views = Vec::from_iter(views.into_iter().map(Arc::as_ref));
    views.sort_by_key(|view| (&view.id, Reverse(view.asked_at)));
    views.dedup_by(|one, other| one.id.is_some() && one.id == other.id);
    views
}

/// The last views of a client's sentinels.
pub(super) struct Views {
    pub(super) all: Vec<Arc<View>>,
    /// The number of sentinels in the URL.
    pub(super) listed: usize,
    /// The number of sentinels with a vote: those of the URL, and the others that have ever replied.
    pub(super) voters: usize,
}

impl Views {
    /// Returns the opinion of `primary` for a request that began at `started`, and the reason for
    /// [`Backing::Failover`].
    pub(super) fn opinion(
        &self,
        primary: &ConnectionAddr,
        started: Instant,
    ) -> (Opinion, Option<String>) {
        let recent = distinct(self.all.iter().filter(|view| view.is_recent(started)));
        let (agreeing, others): (Vec<&View>, Vec<_>) =
            recent.iter().partition(|view| view.primary == *primary);
        let epoch = agreeing.iter().filter_map(|view| view.epoch).max();
        // Only the leader of a failover knows about it, until the others get its next hello message.
        let successor =
            others.iter().find(|it| it.is_in_touch && epoch.is_some() && it.epoch > epoch);
        let reason = successor.map(|view| naming(view)).or_else(|| {
            let leader = agreeing.iter().find(|view| view.is_promoting())?;
            Some(format!("the sentinel at {} is replacing {primary}", leader.sentinel))
        });
        // Half is enough, because the others then lack the majority that a failover needs.
        let backing = match agreeing.iter().filter(|view| view.vouches()).count() * 2 {
            _ if reason.is_some() => Backing::Failover,
            doubled if doubled >= self.voters => Backing::Majority,
            _ => Backing::Minority,
        };
        let heard = Vec::from_iter(recent.into_iter().filter(|view| view.has_state()));
        let is_calm =
            |view: &&View| view.step.is_none() && view.misses_no_peer(&heard, self.listed);
        let is_calm = !agreeing.is_empty() && agreeing.iter().all(is_calm);
        let opinion = Opinion {
            backing,
            replicas: agreeing.iter().filter_map(|it| it.replicas).max(),
            calm_at: heard.iter().map(|view| view.asked_at).min().filter(|_| is_calm),
        };
        (opinion, reason)
    }
}

#[cfg(test)]
mod tests;
