//! Renewals that wait for each other.

use std::collections::VecDeque;

use super::*;

/// Returns a reply that renews all these leases.
fn renewed(requests: &[Sent]) -> BatchReply {
    let results = Ok(requests.iter().map(|_| success()).collect());
    BatchReply { requests: requests.to_vec(), results }
}

/// Returns leases that all began at 0, and their first renewals, which were sent at 10 s.
fn first_round(count: u64) -> (Entries, Vec<Sent>) {
    let mut entries = Entries::default();
    for number in 0..count {
        let owner = format!("{number:032x}").parse().unwrap();
        entries.add_lease(&lease_since(0, owner, &LockOptions::new()), at(0));
    }
    let round = requests(&entries.take_due_leases(at(10_000)));
    (entries, round)
}

fn retries(entries: &mut Entries, now: u64) -> usize {
    entries.take_due_leases(at(now)).requests.len()
}

/// The regular renewals of 400 leases take 12 s, although they are due every 10 s.
#[test]
fn g2_renewals_that_take_a_fifth_longer_than_their_interval_cost_no_lease() {
    let (mut entries, leases) = many_leases(&LockOptions::new());
    let (mut queue, mut busy_until) = (VecDeque::<(u64, BatchReply)>::new(), 0);
    for now in (4_000..120_000).step_by(10) {
        while let Some((_, reply)) = queue.pop_front_if(|(done, _)| *done <= now) {
            reply.report(&mut entries, at(now));
        }
        for batch in requests(&entries.take_due_leases(at(now))).chunks(50) {
            busy_until = now.max(busy_until) + 30 * batch.len() as u64;
            queue.push_back((busy_until, renewed(batch)));
        }
    }
    let lost = leases.iter().filter(|held| held.state_at(at(120_000)).is_lost());
    assert_eq!(lost.count(), 0);
}

#[test]
fn g2_the_delay_of_a_retry_counts_from_the_last_reply_of_a_backlog() {
    let (mut entries, round) = first_round(100);
    renewed(&round[..40]).report(&mut entries, at(11_500));
    assert_eq!([12_000, 13_499, 13_500].map(|now| retries(&mut entries, now)), [0, 0, 60]);
}

#[test]
fn g2_a_backlog_extends_a_timeout_up_to_half_the_longest_ttl_of_the_batch() {
    let (mut entries, round) = first_round(100);
    let end = |entries: &Entries, ttl| entries.backlog.timeout_end(at(10_000), ms(6_000), ms(ttl));
    assert_eq!(end(&entries, 30_000), at(16_000));
    renewed(&round[..40]).report(&mut entries, at(15_000));
    assert_eq!(end(&entries, 30_000), at(21_000));
    renewed(&round[40..80]).report(&mut entries, at(20_000));
    assert_eq!([30_000, 60_000].map(|ttl| end(&entries, ttl)), [at(25_000), at(26_000)]);
}

#[test]
fn g2_an_error_or_a_reply_to_a_later_request_postpones_no_retry() {
    let (mut entries, round) = first_round(100);
    let results = Ok(vec![Err(Error::unavailable("the shard is down"))]);
    BatchReply { requests: round[..1].to_vec(), results }.report(&mut entries, at(11_000));
    let retry = one_renewal(&mut entries, at(11_250));
    deliver_reply(&mut entries, retry, success(), 11_500);
    assert_eq!(retries(&mut entries, 12_000), 99);
}

#[test]
fn g2_a_few_leases_are_retried_even_in_a_backlog() {
    let (mut entries, round) = first_round(32);
    renewed(&round[..2]).report(&mut entries, at(11_500));
    assert_eq!(retries(&mut entries, 12_000), 30);
}

#[test]
fn g6_a_backlog_postpones_no_check_after_an_incident() {
    let (mut entries, round) = first_round(100);
    renewed(&round[..40]).report(&mut entries, at(11_500));
    entries.report_incident(at(11_600));
    assert_eq!(retries(&mut entries, 11_600), 100);
}

#[test]
fn g2_a_backlog_postpones_no_loss() {
    let (mut entries, round) = first_round(100);
    for (index, now) in (11_000..29_698).step_by(1_000).enumerate() {
        renewed(&round[index..=index]).report(&mut entries, at(now));
        entries.take_due_leases(at(now));
    }
    assert_eq!(entries.take_due_leases(at(29_698)).lost.len(), 81);
}
