//! Tests of a lease's states, with plain numbers as instants. The tests of the registry have the
//! times of its requests.

use super::State::*;
use super::*;
use crate::name::Name;
use crate::protocol::owner::OwnerId;

const RENEWING: Limits = Limits { renew: true, max_hold: None, min_hold: Duration::ZERO };
const RENEWED: RenewReply = RenewReply::Renewed(Validity::FullTtl);
const DEADLINE: u64 = 29_698;

pub(crate) const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Returns an instant that the real clock never reaches, so that only the test can end a lease.
pub(crate) fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(ms(1_000_000_000_000 + millis))
}

pub(crate) fn owner(number: u64) -> OwnerId {
    format!("{number:024x}00000000").parse().unwrap()
}

/// Returns a lease of 30 s, whose request was `sent` and whose grant arrives `now`.
pub(crate) fn machine(
    owner: OwnerId,
    limits: Limits,
    is_in_session: bool,
    sent: u64,
    now: u64,
) -> LeaseMachine {
    let waiter = LockRequest {
        owner,
        name: Name::new("a").unwrap(),
        ttl: ms(30_000),
        limit: 1,
        metadata: "".into(),
        missed_claim: false,
        history: Default::default(),
    };
    let grant =
        Grant { token: Token::new(1).unwrap(), sent: at(sent), deadline: at(sent + DEADLINE) };
    LeaseMachine::new(waiter.into(), grant, limits, ms(2_000), is_in_session, at(now))
}

/// Returns a lease that has reached `state` at 1 s.
fn lease_in(state: State) -> LeaseMachine {
    let events: &[Event<'_>] = match state {
        Held => &[],
        RunningOut => &[Event::OtherNameLost { is_kept: false }],
        Kept => &[Event::Forgotten],
        Clearing => &[Event::Revoked],
        Releasing => &[Event::Release],
        Lost => &[Event::Revoked, Event::CleanUp],
        Released => &[Event::Release, Event::ReleaseReply(ReleaseReply::Released)],
        Detached => &[Event::Detach],
    };
    let mut lease = machine(owner(1), RENEWING, false, 0, 0);
    events.iter().for_each(|event| _ = lease.handle(*event, at(1_000)));
    assert_eq!(lease.state(), state);
    lease
}

/// Handles an event, and lists everything that it has done.
fn effects(lease: &mut LeaseMachine, event: Event<'_>, now: u64) -> String {
    let (state, deadline) = (lease.state, lease.deadline.get());
    let (due, step) = (lease.due, lease.handle(event, at(now)));
    let action = step.action.map(|action| match action {
        Action::Send(Request { purpose: Purpose::Renew(_), .. }, _) => "renew".into(),
        Action::Send(request, _) => format!("{:?}", request.purpose).to_lowercase(),
        Action::Release { is_stored } => if is_stored { "release" } else { "try" }.into(),
    });
    let effects = [
        (lease.state != state).then(|| format!("{:?}", lease.state)),
        (lease.deadline.get() > deadline).then(|| "longer".into()),
        (lease.deadline.get() < deadline).then(|| "shorter".into()),
        (lease.state == state && lease.due == at(now) && due > at(now)).then(|| "ask".into()),
        step.report.map(|report| if report == Report::Loss { "log" } else { "warn" }.into()),
        action,
    ];
    effects.into_iter().flatten().collect::<Vec<String>>().join(" ")
}

/// Returns each event with its effects at 2 s, in the states from `Held` to `Releasing`. It has no
/// effect in the three final states.
#[rustfmt::skip]
fn table(error: &Error) -> Vec<(Event<'_>, [&'static str; 5])> {
    let request = |purpose| Request { purpose, number: 0, sent: at(1_500) };
    let [renewal, check, restore] = [Purpose::Renew(ms(30_000)), Purpose::Check, Purpose::Restore].map(request);
    let other_name_lost = |is_kept| Event::OtherNameLost { is_kept };
    let short = Limits { max_hold: Some(ms(5_000)), ..RENEWING };
    let session = Event::SessionExtended { until: at(60_000), has_recovered: true };
    let release_reply = Event::ReleaseReply;
    vec![
        (Event::Clock,                                      ["", "", "", "", ""]),
        (Event::Timer,                                      ["renew", "", "restore", "", ""]),
        (Event::Reply(renewal, Ok(RENEWED)),                ["longer", "", "", "", ""]),
        (Event::Reply(check, Ok(RENEWED)),                  ["", "", "", "", ""]),
        (Event::Reply(renewal, Ok(RenewReply::Lost)),       ["Clearing", "Clearing", "", "", ""]),
        (Event::Reply(check, Ok(RenewReply::Forgotten)),    ["Kept", "Kept", "", "", ""]),
        (Event::Reply(renewal, Ok(RenewReply::Kept)),       ["Kept", "Kept", "", "", ""]),
        (Event::Reply(restore, Ok(RenewReply::Forgotten)),  ["", "", "", "", ""]),
        (Event::Reply(restore, Ok(RenewReply::Kept)),       ["", "", "longer", "", ""]),
        (Event::Reply(restore, Ok(RenewReply::Lost)),       ["", "", "Clearing", "", ""]),
        (Event::Reply(renewal, Err(error)),                 ["warn", "warn", "", "", ""]),
        (Event::Reply(restore, Err(error)),                 ["", "", "", "", ""]),
        (Event::Renewed(ms(30_000), at(1_500), Validity::FullTtl), ["longer", "", "longer", "", ""]),
        (Event::Failed(error),                              ["", "", "", "", ""]),
        (session,                                           ["longer", "", "longer", "", ""]),
        (Event::SessionFailed(error),                       ["warn", "warn", "", "", ""]),
        (Event::Hint,                                       ["ask", "ask", "", "", ""]),
        (Event::Incident { ask_at: at(2_000) },             ["ask", "ask", "", "", ""]),
        (Event::Revoked,                                    ["Clearing", "Clearing", "Clearing", "", ""]),
        (Event::Forgotten,                                  ["Kept", "Kept", "", "", ""]),
        (Event::Flushed,                                    ["Kept", "Kept", "", "", ""]),
        (Event::AllTaken(short),                            ["shorter", "", "", "", ""]),
        (other_name_lost(false),                            ["RunningOut", "", "", "", ""]),
        (other_name_lost(true),                             ["RunningOut", "", "", "", ""]),
        (Event::Told,                                       ["", "", "", "", ""]),
        (Event::Closed { is_exit: false },                  ["Clearing", "Clearing", "Clearing", "", ""]),
        (Event::Closed { is_exit: true },                   ["Clearing", "Clearing", "Clearing", "", ""]),
        (Event::Detach,                                     ["Detached", "Detached", "", "", ""]),
        (Event::Release,                                    ["Releasing", "Releasing", "Clearing", "", ""]),
        (release_reply(ReleaseReply::Released),             ["", "", "", "", "Released"]),
        (release_reply(ReleaseReply::Lost),                 ["", "", "", "", "Lost log"]),
        (release_reply(ReleaseReply::Unknown),              ["", "", "", "", "Lost log"]),
        (Event::CleanUp,                                    ["", "", "log", "Lost log try", ""]),
    ]
}

#[test]
fn g6_each_event_has_its_effect_in_each_state() {
    for (event, expected) in table(&Error::unavailable("down")) {
        let seen = State::ALL.map(|state| effects(&mut lease_in(state), event, 2_000));
        assert_eq!(seen[..5], expected, "{event:?}");
        assert_eq!(seen[5..], ["", "", ""], "{event:?}");
    }
}

#[test]
fn g2_no_event_after_the_deadline_keeps_the_lock() {
    for (event, _) in table(&Error::unavailable("down")) {
        for state in [Held, RunningOut, Kept] {
            let mut lease = lease_in(state);
            let step = lease.handle(event, at(DEADLINE));
            assert_eq!((step.found, lease.deadline.get()), (Clearing, at(DEADLINE)), "{event:?}");
            assert!(matches!(lease.state(), Clearing | Lost), "{state:?} {event:?}");
        }
    }
}

#[test]
fn g6_no_two_events_lead_back_to_an_earlier_state() {
    let error = Error::unavailable("down");
    let events = Vec::from_iter(table(&error).into_iter().map(|(event, _)| event));
    for (number, state) in State::ALL.into_iter().enumerate() {
        assert_eq!(state as usize, number);
        for (first, second) in events.iter().flat_map(|a| events.iter().map(move |b| (*a, *b))) {
            let mut lease = lease_in(state);
            lease.handle(first, at(2_000));
            let between = lease.state();
            lease.handle(second, at(3_000));
            assert!(lease.state() as u8 >= between as u8, "{state:?} {first:?} {second:?}");
            assert!(lease.state().is_lost() || !between.is_lost());
        }
    }
}

#[test]
fn g7_only_a_lease_that_the_server_still_has_gets_a_release_with_retries() {
    let (close, exit) = (Event::Closed { is_exit: false }, Event::Closed { is_exit: true });
    for (state, event, expected) in [
        (Held, close, "Lost log release"),
        (Held, exit, "Lost release"),
        (RunningOut, close, "Lost release"),
        (RunningOut, Event::Revoked, "Lost try"),
        (Kept, exit, "Lost log release"),
        (Kept, Event::Release, "Lost log release"),
        (Kept, Event::Revoked, "Lost log try"),
        (Clearing, exit, "Lost log try"),
    ] {
        let mut lease = lease_in(state);
        lease.handle(event, at(2_000));
        assert_eq!(effects(&mut lease, Event::CleanUp, 2_000), expected, "{state:?} {event:?}");
    }
}

#[test]
fn g6_a_loss_is_logged_once() {
    let mut lease = lease_in(Kept);
    let events = [Event::CleanUp, Event::CleanUp, Event::Release, Event::CleanUp];
    assert_eq!(
        events.map(|it| effects(&mut lease, it, 2_000)),
        ["log", "", "Clearing", "Lost release"]
    );
}

#[test]
fn g1_a_name_that_runs_out_is_still_checked() {
    let mut lease = lease_in(RunningOut);
    assert_eq!(
        [Event::Hint, Event::Timer].map(|it| effects(&mut lease, it, 2_000)),
        ["ask", "check"]
    );
}

#[test]
fn g6_a_successor_finds_out_that_its_grant_has_ended_since_the_release() {
    for (event, is_forgotten) in [(Event::Revoked, false), (Event::Forgotten, true)] {
        let mut lease = lease_in(Releasing);
        assert!(!lease.is_revoked);
        lease.handle(event, at(2_000));
        assert_eq!((lease.is_revoked, lease.waiter.history.is_forgotten()), (true, is_forgotten));
    }
}

#[test]
fn g5_min_hold_counts_from_the_last_name_unless_it_is_skipped() {
    let mut lease = lease_in(Held);
    lease.handle(Event::AllTaken(Limits { min_hold: ms(5_000), ..RENEWING }), at(1_000));
    assert_eq!(lease.deadline.limits(at(2_000)).min_hold, ms(4_000));
    lease.deadline.skip_min_hold();
    assert_eq!(lease.deadline.limits(at(2_000)).min_hold, Duration::ZERO);
}

#[test]
fn g7_no_event_makes_a_lease_without_its_lock_ask_the_server() {
    for (event, _) in table(&Error::unavailable("down")) {
        for state in State::ALL.into_iter().filter(|state| !state.has_lock()) {
            let mut lease = lease_in(state);
            let due = lease.due;
            lease.handle(event, at(2_000));
            let is_idle = lease.check.is_none() && (lease.due == due || lease.state != state);
            assert!(is_idle, "{state:?} {event:?}");
        }
    }
}

#[test]
fn g1_neither_a_hint_nor_the_reply_to_a_renewal_overtakes_or_ends_a_restore() {
    let mut lease = lease_in(Kept);
    let restore = send(&mut lease, 2_000);
    let renewal = Request { purpose: Purpose::Check, ..restore };
    lease.handle(Event::Hint, at(2_001));
    lease.handle(Event::Reply(renewal, Ok(RENEWED)), at(2_002));
    lease.handle(Event::Forgotten, at(2_002));
    assert_eq!(lease.due, at(4_000));
    lease.handle(Event::Reply(restore, Ok(RenewReply::Kept)), at(2_003));
    assert_eq!(effects(&mut lease, Event::Timer, 2_003), "renew");
}

fn send(lease: &mut LeaseMachine, now: u64) -> Request {
    let Some(Action::Send(request, _)) = lease.handle(Event::Timer, at(now)).action else {
        panic!("no request is due")
    };
    request
}

/// Lets the server keep a lease after these events, and returns the time at which its lock ends.
fn end_of_lock(limits: Limits, events: &[Event<'_>]) -> Instant {
    let mut lease = machine(owner(1), limits, false, 0, 0);
    lease.is_in_block = false;
    events.iter().for_each(|event| _ = lease.handle(*event, at(1_000)));
    while lease.state().has_lock() && lease.due < at(200_000) {
        let now = lease.due;
        if let Some(Action::Send(request, _)) = lease.handle(Event::Timer, now).action {
            let reply = if lease.state() == Kept { RenewReply::Kept } else { RENEWED };
            lease.handle(Event::Reply(request, Ok(reply)), now);
        }
    }
    lease.deadline.get().min(at(200_000))
}

#[test]
fn g1_a_lost_lease_is_only_renewed_while_its_holder_may_work_and_its_options_allow_it() {
    let (forgotten, abandoned) = (Event::Forgotten, Event::Told);
    let other = |is_kept| Event::OtherNameLost { is_kept };
    for (limits, events, end) in [
        (RENEWING, &[forgotten][..], 200_000),
        (RENEWING, &[other(true)], 200_000),
        (RENEWING, &[other(true), forgotten], 200_000),
        (Limits { max_hold: Some(ms(70_000)), ..RENEWING }, &[forgotten], 70_000),
        (Limits { renew: false, ..RENEWING }, &[forgotten], DEADLINE),
        (RENEWING, &[forgotten, abandoned], DEADLINE),
        (RENEWING, &[abandoned, other(true)], DEADLINE),
        (RENEWING, &[other(false)], DEADLINE),
        (RENEWING, &[other(false), forgotten], DEADLINE),
    ] {
        assert_eq!(end_of_lock(limits, events), at(end), "{limits:?} {events:?}");
    }
}

#[test]
fn g1_only_a_block_keeps_its_key_after_a_flush_or_after_it_was_told() {
    for (is_in_block, after_flush, request) in [(true, Kept, "renew"), (false, Clearing, "")] {
        let (mut flushed, mut told) = (lease_in(Held), lease_in(RunningOut));
        (flushed.is_in_block, told.is_in_block) = (is_in_block, is_in_block);
        flushed.handle(Event::of_loss(RenewReply::Flushed), at(2_000));
        assert_eq!(flushed.state(), after_flush);
        told.outlasts_loss = true;
        told.handle(Event::Told, at(2_000));
        assert_eq!(effects(&mut told, Event::Timer, 10_000), request);
    }
}

#[test]
fn a_postponed_retry_only_schedules_a_lease_that_has_its_lock() {
    for state in [Held, Kept, Releasing, Released] {
        let mut lease = lease_in(state);
        lease.handle(Event::RetryPostponed(at(4_321)), at(2_000));
        assert_eq!(lease.due == at(4_321), state.has_lock(), "{state:?}");
    }
}

/// Returns a lease on Redis whose outage has lasted for this long, and its next request.
fn after_outage(limits: Limits, millis: u64) -> (LeaseMachine, Option<(Request, Renewal)>) {
    let mut lease = machine(owner(1), limits, false, 0, 0);
    lease.outlasts_outage = true;
    while lease.state().has_lock() {
        let now = lease.due;
        if let Some(Action::Send(request, renewal)) = lease.handle(Event::Timer, now).action
            && now >= at(millis)
        {
            return (lease, Some((request, renewal)));
        }
    }
    (lease, None)
}

#[test]
fn g1_the_first_reply_after_a_long_outage_decides_if_the_key_returns() {
    for (reply, state) in
        [(RenewReply::Kept, Kept), (RenewReply::Forgotten, Clearing), (RenewReply::Lost, Clearing)]
    {
        let (mut lease, next) = after_outage(RENEWING, 100_000);
        let (request, renewal) = next.unwrap();
        assert!(request.purpose == Purpose::Restore && renewal.is_late && lease.state().is_lost());
        assert_eq!(renewal.ttl, ms(30_000));
        lease.handle(Event::Reply(request, Ok(reply)), request.sent);
        assert_eq!(lease.state(), state, "{reply:?}");
    }
}

#[test]
fn g4_a_late_lease_stops_asking_at_its_limits_and_once_a_holder_outside_a_block_was_told() {
    for limits in
        [Limits { renew: false, ..RENEWING }, Limits { max_hold: Some(ms(70_000)), ..RENEWING }]
    {
        assert_eq!(after_outage(limits, 70_000).0.state(), Clearing, "{limits:?}");
    }
    for (is_in_block, state) in [(true, Kept), (false, Clearing)] {
        let mut lease = after_outage(RENEWING, 40_000).0;
        lease.is_in_block = is_in_block;
        [Event::Told, Event::Timer].into_iter().for_each(|it| _ = lease.handle(it, at(43_000)));
        assert_eq!(lease.state(), state);
    }
}

/// Returns a lease of 3 s, whose delays aren't at their upper limits.
fn short_lease() -> LeaseMachine {
    let mut waiter = Arc::into_inner(lease_in(Held).waiter).unwrap();
    waiter.ttl = ms(3_000);
    let grant = Grant { token: Token::new(1).unwrap(), sent: at(150), deadline: at(3_118) };
    LeaseMachine::new(waiter.into(), grant, RENEWING, ms(2_000), false, at(150))
}

#[test]
fn g2_the_delays_of_a_short_lease_are_parts_of_its_ttl() {
    let (mut lease, error) = (short_lease(), Error::unavailable("down"));
    assert_eq!(lease.due, at(1_100));
    let Some(Action::Send(request, _)) = lease.handle(Event::Timer, at(1_100)).action else {
        panic!()
    };
    lease.handle(Event::Reply(request, Err(&error)), at(1_101));
    assert_eq!(lease.due, at(1_201));
    for (renew, due) in [(true, 1_100), (false, 500)] {
        let mut lease = short_lease();
        lease.handle(Event::AllTaken(Limits { renew, ..RENEWING }), at(200));
        assert_eq!(lease.due, at(due));
    }
}

#[test]
fn g2_only_a_lease_that_has_gone_half_its_ttl_without_a_renewal_retries_early() {
    let delays = |limits, now| {
        let mut lease = machine(owner(1), limits, false, 0, 0);
        let delays = Vec::from_iter((0..50).map(|_| {
            lease.handle(Event::Timer, at(now));
            at(now).until(lease.due)
        }));
        (*delays.iter().min().unwrap(), *delays.iter().max().unwrap())
    };
    assert_eq!(delays(RENEWING, DEADLINE - 15_000), (ms(2_000), ms(2_000)));
    let capped = Limits { max_hold: Some(ms(DEADLINE)), ..RENEWING };
    assert_eq!(delays(capped, 20_000), (ms(2_000), ms(2_000)));
    let (least, most) = delays(RENEWING, DEADLINE - 14_999);
    assert!((ms(1_000)..ms(1_200)).contains(&least) && (ms(1_800)..=ms(2_000)).contains(&most));
}

#[test]
fn g2_a_renewal_asks_for_two_margins_more_if_a_limit_or_the_deadline_decides() {
    let limits = Limits { max_hold: Some(ms(100_000)), ..RENEWING };
    let lease = machine(owner(1), limits, false, 0, 0);
    assert_eq!(lease.deadline.limits(at(0)).max_hold, limits.max_hold);
    assert_eq!(lease_in(Held).deadline.limits(at(0)).max_hold, None);
    assert_eq!(lease.renewal(ms(600_000), at(0)).ttl, ms(102_004));
    assert_eq!(lease.renewal(ms(30_000), at(0)).ttl, ms(30_000));
    assert_eq!(lease.renewal(ms(1_000), at(DEADLINE - 10_000)).ttl, ms(10_204));
}

#[test]
fn an_error_counts_from_the_last_renewal_until_the_deadline() {
    let error = Error::unavailable("down");
    for (now, is_kept) in [(DEADLINE - 1, true), (DEADLINE, false)] {
        let mut lease = lease_in(Releasing);
        lease.handle(Event::Failed(&error), at(now));
        assert_eq!(lease.history.last_error.is_some(), is_kept);
    }
    for has_recovered in [false, true] {
        let mut lease = machine(owner(1), RENEWING, true, 0, 0);
        let extended = |has_recovered| Event::SessionExtended { until: at(60_000), has_recovered };
        lease.handle(extended(true), at(1_000));
        assert_eq!(effects(&mut lease, Event::SessionFailed(&error), 1_000), "warn");
        lease.handle(extended(has_recovered), at(2_000));
        assert_eq!(lease.history.last_error.is_none(), has_recovered);
    }
}
