//! Tests of the sentinels' opinion, with the words of their replies as input.

use super::*;

const NOW: Instant = Instant::from_nanos(10_000_000_000);

fn address(port: u16) -> ConnectionAddr {
    ConnectionAddr::Tcp("db".into(), port)
}

fn words(text: &str) -> Value {
    Value::Array(text.split_whitespace().map(|word| Value::BulkString(word.into())).collect())
}

fn list(entries: impl IntoIterator<Item = String>) -> Option<Value> {
    Some(Value::Array(entries.into_iter().map(|entry| words(&entry)).collect()))
}

/// Returns the view of a sentinel that only replies to SENTINEL MASTER, with the words of `state`.
fn view(primary: u16, state: &str) -> View {
    let replies = Replies { state: Some(words(state)), ..Replies::default() };
    View::new(address(0), NOW, address(primary), replies, None)
}

/// Returns the view of the sentinel with this id, which is also its port. A negative peer is dead.
fn member(id: u16, primary: u16, state: &str, peers: &[i32]) -> View {
    let flags = |peer: i32| if peer < 0 { "s_down,sentinel" } else { "sentinel" };
    let peers = peers.iter().map(|&it| format!("runid {} flags {}", it.abs(), flags(it)));
    let replies = Replies {
        id: Some(Value::BulkString(id.to_string().into())),
        state: Some(words(&format!("config-epoch 4 {state}"))),
        lists: Some([list(peers), None]),
    };
    View::new(address(id), NOW, address(primary), replies, None)
}

/// Returns the opinion of the primary on port 1.
fn opinion(views: impl IntoIterator<Item = View>, listed: usize) -> (Opinion, Option<String>) {
    let all = views.into_iter().map(Arc::new).collect();
    Views { all, listed, voters: listed }.opinion(&address(1), NOW)
}

#[test]
fn g1_a_majority_must_name_the_primary_and_be_in_touch_with_it() {
    let bare = |asked_at| View::new(address(0), asked_at, address(1), Replies::default(), None);
    for (second, expected) in [
        (view(1, "last-ok-ping-reply 2499"), Backing::Majority),
        (bare(NOW), Backing::Majority),
        (view(1, "last-ok-ping-reply 2500"), Backing::Minority),
        (view(2, ""), Backing::Minority),
        (bare(NOW.minus(MAX_AGE)), Backing::Minority),
    ] {
        assert_eq!(opinion([view(1, ""), second], 3).0.backing, expected);
    }
}

#[test]
fn g1_one_sentinel_behind_two_addresses_has_one_vote() {
    let views = [member(7, 1, "", &[8, 9]), member(7, 1, "", &[8, 9])];
    assert_eq!(opinion(views, 3).0.backing, Backing::Minority);
}

#[test]
fn g4_one_of_two_sentinels_is_enough() {
    assert_eq!(opinion([view(1, "")], 2).0.backing, Backing::Majority);
}

#[test]
fn g4_a_failover_that_hangs_only_counts_for_three_seconds() {
    let mut last = None;
    for (seconds, is_promoting) in [(0, true), (2, true), (3, false), (12, false), (22, true)] {
        let state = Some(words("failover-state wait_promotion"));
        let (now, replies) =
            (NOW.plus(Duration::from_secs(seconds)), Replies { state, ..Replies::default() });
        let view = View::new(address(0), now, address(1), replies, last.as_ref());
        assert_eq!(last.insert(view).is_promoting(), is_promoting, "{seconds} s");
    }
}

#[test]
fn g1_g4_the_leader_of_a_failover_outweighs_the_others_but_a_stale_sentinel_does_not() {
    let (replacing, naming) = (Some("is replacing db:1"), Some("names db:2"));
    for (primary, state, expected) in [
        (1, "failover-state wait_promotion", replacing),
        (1, "failover-state wait_start", replacing),
        (1, "flags master,s_down,o_down", replacing),
        (2, "config-epoch 5", naming),
        (2, "config-epoch 5 last-ok-ping-reply 9000 failover-state reconf_slaves", naming),
        (2, "config-epoch 5 last-ok-ping-reply 2500", None),
        (1, "flags master,s_down", None),
        (1, "failover-state reconf_slaves", None),
        (2, "config-epoch 3 failover-state wait_promotion", None),
    ] {
        let views = [member(7, 1, "", &[]), member(8, 1, "", &[]), member(9, primary, state, &[])];
        let (Opinion { backing, .. }, reason) = opinion(views, 3);
        assert_eq!(reason, expected.map(|it| format!("the sentinel at db:9 {it}")), "{state}");
        assert_eq!(backing, expected.map_or(Backing::Majority, |_| Backing::Failover), "{state}");
    }
}

#[test]
fn g1_g4_the_sentinels_are_only_calm_if_each_live_one_is_heard() {
    let of = |id, peers: &[i32]| member(id, 1, "", peers);
    let counting = |others| view(1, &format!("config-epoch 4 num-other-sentinels {others}"));
    let nameless = |port, peers| View { id: None, ..of(port, peers) };
    let hanging = View { step: Some(("wait_promotion".into(), NOW.minus(DOUBT))), ..of(8, &[7]) };
    for (case, views, listed, is_calm) in [
        ("all", vec![of(7, &[8]), of(8, &[7])], 1, true),
        ("one unheard", vec![of(7, &[8, 9]), of(8, &[7])], 1, false),
        ("one dead", vec![of(7, &[8, -9]), of(8, &[7, -9])], 3, true),
        ("one dead for only one", vec![of(7, &[8, -9]), of(8, &[7, 9])], 1, false),
        ("one twice", vec![of(7, &[8]), of(7, &[8])], 1, false),
        ("one silent that none has met", vec![of(7, &[8]), of(8, &[7])], 3, false),
        (
            "one old",
            vec![of(7, &[8]), View { asked_at: NOW.minus(MAX_AGE), ..of(8, &[7]) }],
            1,
            false,
        ),
        ("one without its state", vec![of(7, &[8]), View { epoch: None, ..of(8, &[7]) }], 1, false),
        ("a hanging failover", vec![of(7, &[8]), hanging], 1, false),
        ("all, without ids", vec![nameless(7, &[8]), nameless(8, &[7])], 2, true),
        ("one unheard, without ids", vec![nameless(7, &[8])], 1, false),
        ("all, by their number", vec![counting(1), counting(1)], 2, true),
        ("one unheard, by their number", vec![counting(2), counting(2)], 2, false),
    ] {
        assert_eq!(opinion(views, listed).0.calm_at, is_calm.then_some(NOW), "{case}");
    }
}

#[test]
fn g1_the_calm_is_as_old_as_the_oldest_answer() {
    let asked_at = NOW.minus(Duration::from_millis(200));
    let views = [member(7, 1, "", &[8]), View { asked_at, ..member(8, 1, "", &[7]) }];
    assert_eq!(opinion(views, 1).0.calm_at, Some(asked_at));
}

#[test]
fn g4_no_dead_or_detached_replica_is_expected() {
    let replicas = ["slave master-link-status ok", "slave,disconnected master-link-status ok"];
    let others = ["s_down,slave master-link-status ok", "slave master-link-status err"];
    let replicas = list([replicas, others].concat().iter().map(|it| format!("flags {it}")));
    for (replicas, expected) in [(replicas, 2), (None, 4)] {
        let (state, lists) = (Some(words("num-slaves 4")), Some([None, replicas]));
        let replies = Replies { id: None, state, lists };
        let view = View::new(address(7), NOW, address(1), replies, None);
        assert_eq!(opinion([view], 1).0.replicas, Some(expected));
    }
}

#[test]
fn g4_a_new_primary_need_not_have_the_replicas_of_the_old_one() {
    let listed = |state| {
        let replies = Replies { id: None, state: Some(words(state)), lists: Some([None, None]) };
        View::new(address(7), NOW, address(1), replies, None)
    };
    let (old, later) = (listed("num-slaves 2"), NOW.plus(Duration::from_millis(100)));
    let next = |port| View::new(address(7), later, address(port), Replies::default(), Some(&old));
    assert_eq!([next(1).replicas, next(2).replicas], [Some(2), Some(0)]);
    assert_eq!(listed("num-slaves 2 failover-state reconf_slaves").replicas, Some(0));
}

#[test]
fn g1_the_only_sentinel_in_reach_is_no_majority_once_it_has_lost_a_quorum_of_others() {
    for (peers, expected) in [
        (&[-8, -9][..], Backing::Minority),
        (&[8, -9, -10], Backing::Majority),
        (&[-8], Backing::Majority),
    ] {
        assert_eq!(opinion([member(7, 1, "quorum 2", peers)], 1).0.backing, expected, "{peers:?}");
    }
}

#[test]
fn g1_g4_without_a_majority_only_an_outdated_sentinel_is_overruled() {
    let disagreement = "the sentinel at db:7 names db:1, but the sentinel at db:8 names db:2";
    for (state, peers, expected) in [
        ("config-epoch 3 last-ok-ping-reply 2500", &[8], Ok(Some(address(1)))),
        ("config-epoch 5 last-ok-ping-reply 2500", &[9], Ok(Some(address(1)))),
        ("config-epoch 5 last-ok-ping-reply 2500", &[-8], Err(disagreement.to_owned())),
        ("config-epoch 3", &[9], Err(disagreement.to_owned())),
    ] {
        let views = [member(7, 1, "", peers), member(8, 2, state, &[7])];
        assert_eq!(settle(&views.map(Arc::new)), expected, "{state}");
    }
}
