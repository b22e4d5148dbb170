//! The clock for timestamps in lock files. It is independent of time namespaces, and lets a
//! `min_hold` cooldown survive a reboot.
//!
//! Files store times since boot, which are meaningless after a reboot. That is harmless for leases
//! and waiters, which end with their processes. A cooldown must outlast the reboot, so each file
//! also stores a [`Timestamp`], whose wall-clock time shows how much of the cooldown has passed.
//!
//! Without `/proc`, a process can't read the offset of its time namespace. It then writes times of
//! its own clock, with an unknown boot id, and that timestamp lets others convert them.

use std::time::Duration;

use hmac_sha256::Hash;

use crate::protocol::table::LockRecord;
use crate::runtime::clock::{Instant, unix_micros};
use crate::runtime::system::{boot_id, time_namespace_offsets};

/// Identifies one boot of the machine. Zero means that the boot or the time namespace is unknown.
type BootId = u64;

/// The machine's clock since boot, which all its processes share.
#[derive(Clone, Copy)]
pub(super) struct BootClock {
    boot: BootId,
    /// The offset of this process's time namespace from the machine's clock, in nanoseconds.
    offset: i64,
}

impl BootClock {
    pub(super) fn detect() -> Self {
        let Some(offsets) = time_namespace_offsets() else {
            return BootClock { boot: 0, offset: 0 };
        };
        BootClock::parse(&boot_id(), &offsets)
    }

    /// Parses the boot id and the clock offsets that the kernel reports; see time_namespaces(7).
    fn parse(boot_id: &str, offsets: &str) -> Self {
        let hash = Hash::hash(boot_id.as_bytes());
        let boot = hash.first_chunk().filter(|_| !boot_id.is_empty());
        let words = offsets.split_whitespace().skip_while(|word| *word != "boottime").skip(1);
        let mut numbers = words.map_while(|word| word.parse::<i64>().ok());
        let (seconds, nanos) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        BootClock {
            boot: boot.map_or(0, |bytes| u64::from_be_bytes(*bytes)),
            offset: seconds.saturating_mul(1_000_000_000).saturating_add(nanos),
        }
    }

    pub(super) fn now(self) -> Timestamp {
        Timestamp {
            boot: self.boot,
            uptime: self.remove_namespace_offset(Instant::now()),
            unix_micros: unix_micros(),
        }
    }

    /// Converts a reading of this process's clock to the machine's time since boot.
    fn remove_namespace_offset(self, instant: Instant) -> Instant {
        Instant::from_nanos(instant.as_nanos().saturating_sub_signed(self.offset))
    }
}

/// One moment, as a time since boot and as a wall-clock time.
#[derive(Clone, Copy)]
pub(super) struct Timestamp {
    pub(super) boot: BootId,
    pub(super) uptime: Instant,
    pub(super) unix_micros: u64,
}

impl Timestamp {
    /// Converts the record's times to this process's clock, if another clock may have written them.
    /// `written` is the time at which the record was saved.
    pub(super) fn rebase(self, record: &mut LockRecord, written: Timestamp) {
        if self.boot != 0 && self.boot == written.boot && written.uptime <= self.uptime {
            return;
        }
        let convert = |since: &mut Instant, until: &mut Instant, passed| {
            let old_now = written.uptime.plus(passed);
            let age = old_now.as_nanos().saturating_sub(since.as_nanos());
            *since = Instant::from_nanos(self.uptime.as_nanos().saturating_sub(age));
            *until = self.uptime.plus(old_now.until(*until));
        };
        // If the wall clock was set back, assume that no time has passed, so that a cooldown never
        // gets longer.
        let passed = Duration::from_micros(self.unix_micros.saturating_sub(written.unix_micros));
        // The namespaces may differ, and the wall clock may have jumped. A lease must not end early,
        // so the clock that shows less time counts.
        let may_differ = cfg!(target_os = "linux") && (self.boot == 0 || written.boot == 0);
        let least_passed = passed.min(written.uptime.until(self.uptime));
        for mut holder in record.holders.take_all() {
            if holder.is_in_cooldown() {
                convert(&mut holder.since, &mut holder.until, passed);
            } else if may_differ {
                convert(&mut holder.since, &mut holder.until, least_passed);
            }
            record.holders.push(holder);
        }
        for waiter in record.queue.iter_mut().filter(|_| may_differ) {
            convert(&mut waiter.since, &mut waiter.alive_until, least_passed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::text::{self, FileContent};
    use super::*;
    use crate::protocol::owner::{ClientId, OwnerId};

    const SECOND: u64 = 1_000_000_000;

    fn stamp(boot: BootId, uptime: u64, unix: u64) -> Timestamp {
        Timestamp {
            boot,
            uptime: Instant::from_nanos(uptime * SECOND),
            unix_micros: unix * 1_000_000,
        }
    }

    fn read(line: &str, now: Timestamp) -> LockRecord {
        let FileContent::Record(_, record) = text::parse_line(line, now) else {
            panic!("rejected: {line}")
        };
        record
    }

    /// Returns a line without a stamp. Its lease lasts from an uptime of 1,000 s until 1,060 s.
    fn line(ttl: u64) -> String {
        let (owner, client) = (OwnerId::random(), ClientId::random());
        format!("fencelock 1 a 7 {} {} {owner} {client} {ttl} 1 m", 1_000 * SECOND, 1_060 * SECOND)
    }

    /// Returns the file of that lease, released at once at the wall-clock time 5,000 s.
    fn released(boot: BootId) -> String {
        let now = stamp(boot, 1_000, 5_000);
        text::format_line("a", &read(&line(0), now), now)
    }

    fn seconds_left(line: &str, now: Timestamp) -> u64 {
        now.uptime.until(read(line, now).holders.iter().next().unwrap().until).as_secs()
    }

    #[test]
    fn g4_min_hold_ends_on_time_after_a_reboot_with_any_uptime() {
        for (before, after) in [(1, 2), (0, 0)] {
            for uptime in [5, 1_010, 9_000] {
                let left = |unix| seconds_left(&released(before), stamp(after, uptime, unix));
                assert_eq!([5_020, 5_060, 10].map(left), [40, 0, 60], "{before} {uptime}");
            }
        }
    }

    #[test]
    fn g1_processes_in_different_time_namespaces_share_one_clock() {
        let host = BootClock::parse("one boot", "");
        for (offset, own) in [("0 0", 1_000_000), ("60 500000000", 1_060_500), ("-9 0", 991_000)] {
            let clock =
                BootClock::parse("one boot", &format!("monotonic 7 0\nboottime {offset}\n"));
            assert_eq!(clock.boot, host.boot);
            let uptime = clock.remove_namespace_offset(Instant::from_nanos(own * 1_000_000));
            assert_eq!(uptime, Instant::from_nanos(1_000 * SECOND), "{offset}");
        }
        assert_ne!(BootClock::parse("another boot", "").boot, host.boot);
        assert_eq!(BootClock::parse("", "").boot, 0);
    }

    #[test]
    fn g4_min_hold_never_grows_in_a_file_without_a_stamp() {
        assert_eq!(seconds_left(&line(0), stamp(1, 5, 5_000)), 60);
    }

    #[test]
    fn g1_the_wall_clock_does_not_change_min_hold_within_one_boot() {
        for unix in [10, 9_000] {
            assert_eq!(seconds_left(&released(1), stamp(1, 1_010, unix)), 50);
        }
    }

    #[test]
    fn g1_the_wall_clock_never_ends_a_held_lease() {
        let line = format!("{} 0/{}/0", line(60 * SECOND), 1_000 * SECOND);
        assert_eq!(seconds_left(&line, stamp(0, 1_010, 9_000)), 50);
    }

    /// Returns the file of that lease and of a waiter with the same times, saved at the wall-clock
    /// time 5,000 s.
    fn held(boot: BootId) -> String {
        let (now, holder) = (stamp(boot, 1_000, 5_000), line(60 * SECOND));
        let (_, waiter) = holder.split_once(" a 7 ").unwrap();
        text::format_line("a", &read(&format!("{holder} 0 {waiter}"), now), now)
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn g1_an_unknown_time_namespace_ends_no_lease_and_no_wait_early() {
        for (writer, reader) in [(1, 0), (0, 1), (0, 0)] {
            // Ten seconds have passed. The reader's clock is ahead, the same, or behind.
            for (uptime, left) in [(1_110, 50), (1_010, 50), (1_005, 55), (910, 60)] {
                let now = stamp(reader, uptime, 5_010);
                let record = read(&held(writer), now);
                let ends =
                    [record.holders.iter().next().unwrap().until, record.queue[0].alive_until];
                assert_eq!(ends.map(|end| now.uptime.until(end).as_secs()), [left; 2], "{uptime}");
            }
            assert_eq!(seconds_left(&held(writer), stamp(reader, 1_160, 5_060)), 0);
        }
    }

    #[test]
    fn g4_the_wall_clock_does_not_change_a_lease_within_one_boot() {
        for unix in [10, 9_000] {
            assert_eq!(seconds_left(&held(1), stamp(1, 1_010, unix)), 50);
        }
    }
}
