//! Tests of which reply counts, with plain numbers as instants. Each attempt's reply is a number.

use tokio::sync::oneshot::{self, Sender};

use super::*;
use crate::backend::ReplyFuture;
use crate::backend::testing::ms;
use crate::config::settings::BackendKind::{self, MongoDb, Quorum, Redis};
use crate::error::ErrorKind::{self, InvalidArgument, Unavailable};
use crate::options::ClientOptions;

type Request = Attempts<ReplyFuture<u32>>;

fn at(millis: u64) -> Instant {
    Instant::default().plus(ms(millis))
}

/// Sends an attempt at each of these instants, and returns the means to answer them. The retry
/// interval is 2 s.
fn send_at<const N: usize>(
    backend: BackendKind,
    instants: [u64; N],
) -> (Request, [Sender<Result<u32>>; N]) {
    let mut request = Request::new(&ClientOptions::new().into_settings(backend).unwrap());
    let senders = instants.map(|sent| {
        let (sender, reply) = oneshot::channel();
        request.push(at(sent), Box::pin(reply.map(Result::unwrap)));
        sender
    });
    (request, senders)
}

fn answer(attempt: Sender<Result<u32>>, reply: Result<u32, ErrorKind>) {
    attempt.send(reply.map_err(|kind| Error::new(kind, "staged"))).expect("it's still in flight");
}

fn next(request: &mut Request) -> Option<(Option<Instant>, Result<u32, ErrorKind>)> {
    let (sent, reply) = request.next_reply().now_or_never()?;
    Some((sent, reply.map_err(|error| error.kind())))
}

#[test]
fn the_newest_reply_wins_and_drops_the_earlier_attempts() {
    let (mut request, [first, second, third]) = send_at(MongoDb, [0, 2_000, 4_000]);
    assert_eq!(next(&mut request), None);
    answer(second, Ok(2));
    answer(third, Ok(3));
    assert_eq!(next(&mut request), Some((None, Ok(3))));
    assert!(first.is_closed());
    assert_eq!(next(&mut request), None);
}

#[test]
fn g2_a_late_reply_counts_from_its_own_request_even_after_a_newer_error() {
    let (mut request, [first, second]) = send_at(Redis, [100, 2_100]);
    answer(second, Err(Unavailable));
    assert_eq!(next(&mut request), Some((None, Err(Unavailable))));
    answer(first, Ok(1));
    assert_eq!(next(&mut request), Some((Some(at(100)), Ok(1))));
}

#[test]
fn a_late_reply_drops_earlier_attempts_and_makes_later_ones_late_too() {
    let (mut request, [first, second, third, fourth]) = send_at(MongoDb, [0, 2_000, 4_000, 6_000]);
    answer(first, Ok(1));
    answer(second, Ok(2));
    assert_eq!(next(&mut request), Some((Some(at(2_000)), Ok(2))));
    assert_eq!(next(&mut request), None);
    answer(fourth, Ok(4));
    assert_eq!(next(&mut request), Some((Some(at(6_000)), Ok(4))));
    assert!(third.is_closed());
}

#[test]
fn a_late_error_only_counts_if_it_is_permanent() {
    let (mut request, [first, second, _third]) = send_at(MongoDb, [0, 2_000, 4_000]);
    answer(second, Err(Unavailable));
    assert_eq!(next(&mut request), None);
    answer(first, Err(InvalidArgument));
    assert_eq!(next(&mut request), Some((Some(at(0)), Err(InvalidArgument))));
}

#[test]
fn only_the_latest_attempts_stay_in_flight() {
    for (backend, expected) in [(Quorum, 1), (Redis, 2), (MongoDb, 5)] {
        let (_request, attempts) = send_at(backend, [0, 2_000, 4_000, 6_000, 8_000, 10_000]);
        let in_flight = Vec::from_iter((0..6).filter(|&index| !attempts[index].is_closed()));
        assert_eq!(in_flight, Vec::from_iter(6 - expected..6), "{backend}");
    }
}

#[test]
fn an_attempt_that_times_out_before_the_retry_interval_is_dropped() {
    for (now, is_dropped) in [(1_999, true), (2_000, false)] {
        let (mut request, [attempt]) = send_at(Redis, [0]);
        request.time_out(at(now));
        assert_eq!(attempt.is_closed(), is_dropped);
        assert!(request.take_newest().is_none());
    }
}

#[test]
fn one_short_attempt_can_stay_in_flight_but_not_the_first_on_redis() {
    for (backend, expected) in [(Quorum, None), (Redis, Some(1)), (MongoDb, Some(0))] {
        let (mut request, []) = send_at(backend, []);
        let attempts = [0, 500, 1_000].map(|sent| {
            let (sender, reply) = oneshot::channel();
            request.push(at(sent), Box::pin(reply.map(Result::unwrap)));
            request.time_out_and_keep_one(at(sent + 500));
            sender
        });
        let in_flight = Vec::from_iter((0..3).filter(|&index| !attempts[index].is_closed()));
        assert_eq!(in_flight, Vec::from_iter(expected), "{backend}");
    }
}

#[test]
fn taking_the_newest_attempt_drops_the_others() {
    let (mut request, [first, second]) = send_at(Redis, [0, 2_000]);
    let newest = request.take_newest().unwrap();
    assert!(first.is_closed());
    answer(second, Ok(2));
    assert_eq!(newest.now_or_never().unwrap().unwrap(), 2);
}
