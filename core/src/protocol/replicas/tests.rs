//! Tests of the rules for replicas, with plain numbers as instants.

use super::*;

fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(Duration::from_millis(1_000_000 + millis))
}

/// Returns a watch that has seen these times, written and acknowledged offsets, and replica counts.
fn watch(reports: &[(u64, u64, u64, usize)]) -> ReplicaWatch {
    let mut watch = ReplicaWatch::default();
    for &(time, written, acknowledged, replicas) in reports {
        watch.observe(Report { written, acknowledged, replicas }, at(time));
    }
    watch
}

/// Returns the opinion of sentinels that only tell the primary's address.
fn plain(backing: Backing) -> Opinion {
    Opinion { backing, replicas: None, calm_at: None }
}

/// Returns the opinion of a majority that expects two replicas.
fn expecting_two(calm_at: Option<u64>) -> Opinion {
    Opinion { backing: Backing::Majority, replicas: Some(2), calm_at: calm_at.map(at) }
}

impl ReplicaWatch {
    fn counts(&mut self, is_acknowledged: bool, backing: Backing, now: Instant) -> bool {
        self.judge(Write::Grant { is_acknowledged }, plain(backing), now).is_ok()
    }

    /// Observes this many replicas, and returns true if a grant then counts.
    fn grants(&mut self, replicas: usize, opinion: Opinion, now: u64) -> bool {
        self.observe(Report { written: now, acknowledged: now, replicas }, at(now));
        self.judge(Write::Grant { is_acknowledged: true }, opinion, at(now)).is_ok()
    }
}

#[test]
fn g1_no_write_counts_in_a_failover_but_a_renewal_survives_a_lost_replica() {
    let mut watch = watch(&[(0, 10, 10, 1), (5_000, 20, 0, 0)]);
    let writes = [Write::Renewal, Write::Release, Write::Grant { is_acknowledged: false }];
    let mut judge = |backing, now| writes.map(|it| watch.judge(it, plain(backing), at(now)).err());
    let doubt = Some(Risk::MayBeReplaced);
    assert_eq!(judge(Backing::Minority, 7_999), [None, doubt, doubt]);
    assert_eq!(judge(Backing::Failover, 8_000), [Some(Risk::FailingOver); 3]);
    assert_eq!(judge(Backing::Minority, 8_000), [None, None, Some(Risk::CutOff)]);
}

#[test]
fn g1_without_the_sentinels_state_no_grant_counts_for_three_seconds_after_a_replica_has_left() {
    let mut watch = watch(&[(0, 10, 10, 2), (5_000, 20, 20, 1), (6_000, 30, 30, 1)]);
    assert!(!watch.counts(true, Backing::Majority, at(7_999)));
    assert!(watch.counts(true, Backing::Majority, at(8_000)));
}

#[test]
fn g1_an_unheard_sentinel_costs_even_a_new_client_one_pause_for_each_missing_replica() {
    let mut watch = ReplicaWatch::default();
    for (now, replicas, counts) in [
        (0, 1, false),
        (2_999, 1, false),
        (3_000, 1, true),
        (600_000, 1, true),
        (700_000, 0, false),
        (703_000, 0, true),
        (704_000, 2, true),
        (800_000, 1, false),
    ] {
        assert_eq!(watch.grants(replicas, expecting_two(None), now), counts, "{now} ms");
    }
}

#[test]
fn g1_g4_only_answers_from_after_its_start_end_a_doubt() {
    let mut watch = watch(&[(0, 10, 10, 2)]);
    assert!(!watch.grants(1, expecting_two(Some(99)), 100));
    assert_eq!(watch.doubt_since(), Some(at(100)));
    let failover = Opinion { backing: Backing::Failover, ..expecting_two(Some(100)) };
    assert!(!watch.grants(1, failover, 110));
    assert!(!watch.grants(1, expecting_two(None), 115));
    assert!(watch.grants(1, expecting_two(Some(100)), 120));
    assert!(watch.grants(1, expecting_two(None), 1_119));
    assert!(watch.grants(1, expecting_two(None), 2_118));
    // In a second without a report, the replica may have returned and become the primary.
    assert!(!watch.grants(1, expecting_two(Some(3_100)), 3_118));
    assert!(watch.grants(1, expecting_two(None), 6_118));
    assert!(watch.grants(1, expecting_two(None), 60_000));
}

#[test]
fn g1_g4_a_replica_that_the_sentinels_do_not_expect_only_counts_in_a_recent_report() {
    for (now, counts) in [(2_999, false), (3_000, true)] {
        assert_eq!(watch(&[(0, 10, 10, 3)]).grants(2, expecting_two(None), now), counts);
    }
}

#[test]
fn g4_a_replica_that_joins_causes_no_pause() {
    assert!(watch(&[(0, 10, 0, 0), (10, 20, 0, 1)]).counts(false, Backing::Majority, at(10)));
}

#[test]
fn g1_without_its_replica_a_primary_needs_a_majority_of_the_sentinels() {
    let (mut had_one, mut never_had_one) = (watch(&[(0, 10, 10, 1)]), watch(&[(0, 10, 0, 0)]));
    assert!(had_one.counts(true, Backing::Minority, at(0)));
    assert!(had_one.counts(false, Backing::Majority, at(0)));
    assert!(!had_one.counts(false, Backing::Minority, at(0)));
    assert!(never_had_one.counts(false, Backing::Minority, at(0)));
    assert!(!had_one.counts(true, Backing::Failover, at(0)));
    assert!(!never_had_one.counts(false, Backing::Failover, at(0)));
}

#[test]
fn g4_a_replica_is_silent_after_three_seconds_without_progress() {
    let silent = watch(&[(0, 10, 10, 1), (9_000, 20, 10, 1), (11_000, 30, 10, 1)]);
    assert!(!silent.is_silent(at(11_999)));
    assert!(silent.is_silent(at(12_000)));
}

#[test]
fn g1_a_replica_that_lags_or_has_nothing_to_do_is_not_silent() {
    assert!(!watch(&[(0, 20, 10, 1), (2_000, 40, 11, 1)]).is_silent(at(4_999)));
    assert!(!watch(&[(0, 10, 10, 1)]).is_silent(at(60_000)));
    let mut answered = watch(&[(0, 20, 10, 1)]);
    answered.is_given_up = true;
    answered.observe_progress();
    assert!(!answered.is_silent(at(60_000)) && !answered.is_given_up);
}

#[test]
fn only_a_recent_report_of_at_most_one_replica_saves_the_next_one() {
    let questions = |replicas, is_alone, now| {
        let Questions { wait, report } =
            watch(&[(0, 10, 10 * replicas as u64, replicas)]).questions(is_alone, at(now));
        (wait, report)
    };
    assert_eq!(questions(1, true, 99), (true, false));
    assert_eq!(questions(1, true, 100), (true, true));
    assert_eq!(questions(1, false, 0), (false, true));
    assert_eq!(questions(2, true, 0), (true, true));
    assert_eq!(questions(0, true, 99), (false, false));
    assert_eq!(questions(0, true, 100), (false, true));
    let slow = ReplicaWatch { is_slow: true, ..watch(&[(0, 10, 10, 1)]) };
    assert_eq!(slow.questions(true, at(0)), Questions { wait: false, report: true });
}
