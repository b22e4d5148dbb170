//! The abilities and limits of each kind of backend.

use std::time::Duration;

use super::settings::BackendKind;
use crate::protocol::timing::{PollSchedule, WATCH_DELAY};

/// What a backend can do, and how `leases/` must treat it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capabilities {
    /// The times at which waiters poll, and for which a queue entry survives without a poll.
    pub(crate) poll_schedule: PollSchedule,
    /// The most readers or permits of one name that a client sends together.
    pub(crate) burst: u16,
    /// The most acquires of one kind whose first requests a client has in flight, over all names.
    /// Renewals and releases then never wait behind a long backlog of writes to a majority's disks.
    pub(crate) request_slots: Option<u16>,
    /// The most attempts of one request whose replies a call awaits at the same time.
    pub(crate) attempts_in_flight: u32,
    /// True if a dropped request makes the backend [suspect](crate::protocol::link) its connection.
    pub(crate) suspects_silence: bool,
    /// True if the first waiter's poll may be a mere claim, whose reply misses an expiry.
    pub(crate) claims_early: bool,
    /// True if clients can take turns. Without a server, there is no round trip to save.
    pub(crate) has_turns: bool,
    /// The age at which the backend must be asked to watch a lease.
    pub(crate) watch_delay: Option<Duration>,
    /// True if one request can release many leases.
    pub(crate) has_batch_release: bool,
    /// True if leases belong to a session. The watchdog doesn't renew such leases, because the
    /// backend keeps the session alive, and reports their new deadlines.
    pub(crate) uses_sessions: bool,
}

impl BackendKind {
    pub(crate) fn capabilities(self) -> Capabilities {
        let local = Capabilities {
            poll_schedule: PollSchedule::FAST,
            burst: 32,
            request_slots: None,
            attempts_in_flight: 1,
            suspects_silence: false,
            claims_early: false,
            has_turns: false,
            watch_delay: None,
            has_batch_release: false,
            uses_sessions: false,
        };
        let server = Capabilities { has_turns: true, has_batch_release: true, ..local };
        let replicated = Capabilities { attempts_in_flight: 5, ..server };
        match self {
            BackendKind::Memory | BackendKind::File => local,
            BackendKind::Redis => Capabilities {
                // A much later reply may come from a primary that a failover has replaced.
                attempts_in_flight: 2,
                suspects_silence: true,
                watch_delay: Some(WATCH_DELAY),
                ..server
            },
            // Concurrent attempts would undo each other's votes.
            BackendKind::Quorum => Capabilities { has_batch_release: false, ..server },
            BackendKind::MongoDb => Capabilities {
                poll_schedule: PollSchedule::SLOW,
                // MongoDB repeats an update each time that another one changes the document first.
                burst: 4,
                claims_early: true,
                watch_delay: Some(WATCH_DELAY),
                // With more, a batch of new names crowds out the few readers of a popular name.
                request_slots: Some(48),
                ..replicated
            },
            // With more slots, the calls in flight on a slow server outlast their timeouts for longer.
            BackendKind::ZooKeeper => {
                Capabilities { request_slots: Some(64), uses_sessions: true, ..replicated }
            }
        }
    }
}
