//! Tests the age of each group's oldest lease.

use super::*;
use crate::leases::counters::GroupCounters;

/// Returns a lease whose statistics count in `group`.
fn lease_in(groups: &GroupCounters, group: &str, began: u64) -> Arc<HeldLease> {
    let machine = machine(owner(1), LockOptions::new().limits(), false, began, began);
    HeldLease::new(machine, groups.counters_for(Some(group), "")).into()
}

fn ages(groups: &GroupCounters, leases: &[Arc<HeldLease>], now: u64) -> Vec<Duration> {
    groups.snapshot(leases, at(now)).iter().map(|stats| stats.oldest_lease_age).collect()
}

#[test]
fn each_group_has_the_age_of_its_oldest_lease_that_has_not_ended() {
    let groups = GroupCounters::default();
    let leases = [("a", 20), ("a", 10), ("a", 30), ("b", 40)];
    let leases = leases.map(|(group, began)| lease_in(&groups, group, began));
    assert_eq!(ages(&groups, &leases, 100), [ms(90), ms(60)]);
    leases[1].handle(Event::Detach, at(100));
    leases[3].handle(Event::Revoked, at(100));
    assert_eq!(ages(&groups, &leases, 200), [ms(180), ms(0)]);
}

#[test]
fn a_lost_lease_counts_while_it_keeps_others_out() {
    let groups = GroupCounters::default();
    let held = lease_in(&groups, "a", 0);
    let mut entries = entries(&held);
    entries.report_incident(at(1_000));
    let round = one_renewal(&mut entries, at(1_000));
    deliver_reply(&mut entries, round, Ok(RenewReply::Forgotten), 1_000);
    assert_eq!(held.state_at(at(1_000)), State::Kept);
    assert_eq!(ages(&groups, &[held], 2_000), [ms(2_000)]);
}
