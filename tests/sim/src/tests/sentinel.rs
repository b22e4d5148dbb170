//! Sentinels that are unlisted, slow or stale.

use std::cell::RefCell;

use futures_util::future::join_all;

use super::*;
use crate::executor::{Time, random, sleep_until};
use crate::sentinels::{Announced, DOWN_AFTER, LAST, Listing, Permissions, Quirk, SENTINELS};

const MILLISECOND: Duration = Duration::from_millis(1);
/// The time that counts as "at once" on these fast links.
const PROMPT: Duration = Duration::from_millis(150);
/// The longest pause while a sentinel is unheard: 3 s of doubt, and the delay before a retry.
const PAUSE: Duration = Duration::from_secs(4);

const NO_PAUSES: [Duration; 0] = [];

const ONE_ADDRESS: Layout = Layout { listing: Listing::First, ..Layout::PLAIN };
/// The layouts in which a client hears each live sentinel.
const HEARD: [Layout; 5] = [
    Layout::PLAIN,
    ONE_ADDRESS,
    Layout { announced: Announced::Alias, has_dead_members: true, ..ONE_ADDRESS },
    Layout { listing: Listing::Service, announced: Announced::Alias, ..Layout::PLAIN },
    Layout { announced: Announced::Silent, ..Layout::PLAIN },
];
/// The layouts in which a client doesn't hear the sentinel [`LAST`] in time.
const UNHEARD: [Layout; 4] = [
    Layout { announced: Announced::Silent, ..ONE_ADDRESS },
    Layout { listing: Listing::FirstTwo, announced: Announced::Refusing, ..Layout::PLAIN },
    Layout { permissions: Permissions::State, ..ONE_ADDRESS },
    Layout { quirk: Some(Quirk::Slow(Duration::from_secs(5))), ..Layout::PLAIN },
];

/// Runs `test` in one process for each layout. All clients have the default options.
fn run(layouts: &[Layout], test: impl AsyncFnOnce(Rc<World>) + Copy + 'static) {
    let failures = layouts.iter().filter_map(|layout| {
        let adjust = |plan: &mut Plan| (plan.sentinels, plan.round_trip) = (*layout, MILLISECOND);
        let story = |world: Rc<World>| async move {
            (0..world.plan.servers).for_each(|index| servers::start(&world, index));
            let program = Process::new(1.0).spawn(async move {
                // The first client of a new server waits for its grace period.
                connect("redis://s0/").await.close().await;
                test(world).await;
            });
            program.await;
        };
        Some(format!("{layout:?}: {}", run_in_world(6, Mode::Quiet, adjust, story).err()?))
    });
    assert_eq!(Vec::from_iter(failures), [""; 0]);
}

/// Returns a client that has used a lock.
async fn connect(url: &str) -> Client {
    let client = Client::connect(url).await.unwrap();
    time_to_acquire(&client).await;
    client
}

/// Acquires and releases a free lock.
async fn time_to_acquire(client: &Client) -> Duration {
    let (began, name) = (now(), random(|random| random.u64(..)).to_string());
    let lease = client.lock(&name).unwrap().acquire().await.unwrap();
    let took = now() - began;
    lease.release().await.unwrap();
    took
}

/// Takes a lock five times a second until `end`, and returns the times of the slow acquires.
async fn pauses_until(client: &Client, end: Time) -> Vec<Duration> {
    let mut pauses = Vec::new();
    while now() < end {
        pauses.extend(Some(time_to_acquire(client).await).filter(|took| *took > PROMPT));
        sleep(SECOND / 5).await;
    }
    pauses
}

/// Lets the sentinel [`LAST`] lead a failover, while one client asks the old primary for a lock and
/// another the new primary. Each works for a second.
async fn contend_in_failover(world: &World, connected: Option<Client>) {
    world.servers().nodes[LAST].sentinel.is_promoting = true;
    world.servers().promote_replica();
    let holder = RefCell::new(None);
    let work = async |client: Client| {
        let _lease = client.lock("a").unwrap().acquire().await.unwrap();
        assert_eq!(holder.replace(Some(now())), None, "a second holder has entered");
        let is_kept = world.servers().nodes[1].redis.data.contains_key("fencelock:a");
        assert!(is_kept, "the new primary lacks a grant");
        sleep(SECOND).await;
        holder.take();
    };
    let on_old_primary = async {
        sleep(SECOND / 5).await;
        match connected {
            Some(client) => work(client).await,
            None => work(Client::connect(&world.plan.url()).await.unwrap()).await,
        }
    };
    let on_new_primary = async {
        sleep(SECOND / 2).await;
        work(Client::connect("redis://s1/").await.unwrap()).await;
    };
    let announce = async {
        sleep(SECOND).await;
        world.servers().announce_primary(LAST);
        // The other sentinels get the leader's next hello message.
        sleep(SECOND * 19 / 10).await;
        SENTINELS.for_each(|sentinel| world.servers().announce_primary(sentinel));
    };
    tokio::join!(biased; on_old_primary, on_new_primary, announce);
}

#[test]
fn g1_a_new_client_is_no_second_holder_whichever_sentinel_leads_the_failover() {
    run(&[&HEARD[..], &UNHEARD].concat(), async |world| contend_in_failover(&world, None).await);
}

#[test]
fn g1_a_busy_or_idle_client_is_no_second_holder_whichever_sentinel_leads_the_failover() {
    let without_state = Layout { permissions: Permissions::Address, ..Layout::PLAIN };
    let layouts = [&HEARD[..], &UNHEARD, &[without_state]].concat();
    run(&layouts, async |world| {
        contend_in_failover(&world, Some(connect(&world.plan.url()).await)).await;
    });
    run(&layouts, async |world| {
        let client = connect(&world.plan.url()).await;
        sleep(SECOND * 60).await;
        contend_in_failover(&world, Some(client)).await;
    });
}

#[test]
fn g4_a_replica_that_restarts_pauses_no_grant_while_all_sentinels_are_heard() {
    run(&HEARD, async |world| {
        let client = connect(&world.plan.url()).await;
        world.servers().detach_replica();
        assert_eq!(pauses_until(&client, now() + SECOND).await, NO_PAUSES);
        let newcomer = Client::connect(&world.plan.url()).await.unwrap();
        assert_eq!(pauses_until(&newcomer, now() + DOWN_AFTER * 2).await, NO_PAUSES);
    });
}

#[test]
fn g4_a_missing_replica_pauses_each_client_once_while_a_sentinel_is_unheard() {
    run(&UNHEARD, async |world| {
        let connected = connect(&world.plan.url()).await;
        world.servers().detach_replica();
        sleep(SECOND / 5).await;
        let clients = [connected, Client::connect(&world.plan.url()).await.unwrap()];
        let end = now() + SECOND * 30;
        for pauses in join_all(clients.iter().map(|client| pauses_until(client, end))).await {
            assert!(matches!(*pauses, [pause] if pause < PAUSE), "{pauses:?}");
        }
    });
}

#[test]
fn g4_a_replica_that_left_long_ago_pauses_no_idle_client() {
    let can_list =
        Vec::from_iter(UNHEARD.into_iter().filter(|it| it.permissions == Permissions::All));
    run(&[&HEARD[..], &can_list].concat(), async |world| {
        let client = connect(&world.plan.url()).await;
        world.servers().detach_replica();
        sleep(SECOND * 60).await;
        assert_eq!(pauses_until(&client, now() + SECOND * 5).await, NO_PAUSES);
    });
}

#[test]
fn g4_a_stale_sentinel_stops_no_grant() {
    run(&[Layout { quirk: Some(Quirk::Stale), ..Layout::PLAIN }], async |world| {
        let client = Client::connect(&world.plan.url()).await.unwrap();
        assert_eq!(pauses_until(&client, now() + SECOND * 10).await, NO_PAUSES);
    });
}

/// Stops these servers under a holder, which then exits. Returns the time that the exit takes.
async fn time_to_exit(world: &World, stopped: &[usize]) -> Duration {
    let client = connect(&world.plan.url()).await;
    let _lease = client.lock("a").unwrap().acquire().await.unwrap();
    stopped.iter().for_each(|server| servers::stop(world, *server));
    let began = now();
    client.close_at_exit().await;
    now() - began
}

#[test]
fn g13_an_exit_releases_its_lock_on_the_next_primary() {
    run(&[Layout::PLAIN, ONE_ADDRESS], async |world| {
        let fail_over = sleep_until(now() + SECOND * 7).map(|()| world.servers().switch_primary());
        let (took, ()) = join(time_to_exit(&world, &[0]), fail_over).await;
        assert!((SECOND * 6..SECOND * 8).contains(&took), "{took:?}");
        assert!(!world.servers().nodes[1].redis.data.contains_key("fencelock:a"));
    });
}

/// The release has failed for seconds, so its next attempt may end after a usual exit.
#[test]
fn g13_an_exit_just_after_a_failover_releases_its_lock() {
    for tenths in 50..60 {
        run(&[Layout::PLAIN], async move |world| {
            let client = connect(&world.plan.url()).await;
            let lease = client.lock("a").unwrap().acquire().await.unwrap();
            network::with_link(Process::current(), 1, |link| link.set_lag(MILLISECOND * 60));
            servers::stop(&world, 0);
            drop(lease);
            sleep_until(now() + SECOND * tenths / 10).await;
            world.servers().switch_primary();
            client.close_at_exit().await;
            assert!(!world.servers().nodes[1].redis.data.contains_key("fencelock:a"), "{tenths}");
        });
    }
}

#[test]
fn g13_an_exit_waits_for_eight_seconds_at_most() {
    run(&[Layout::PLAIN], async |world| {
        let took = time_to_exit(&world, &[0]).await;
        assert!((SECOND * 7..SECOND * 8 + PROMPT).contains(&took), "{took:?}");
    });
}

#[test]
fn g13_an_exit_does_not_wait_if_the_sentinels_are_gone_too_or_the_primary_replies() {
    run(&[Layout::PLAIN], async |world| {
        let took = time_to_exit(&world, &[0, 2, 3, 4]).await;
        assert!(took < SECOND / 2, "{took:?}");
    });
    run(&[Layout::PLAIN], async |world| {
        let client = connect(&world.plan.url()).await;
        let _lease = client.lock("a").unwrap().acquire().await.unwrap();
        world.servers().nodes[0].redis.denied_command = Some("EVAL");
        let began = now();
        client.close_at_exit().await;
        assert!(now() - began < SECOND / 2, "{:?}", now() - began);
    });
}

#[test]
fn an_acquire_and_a_release_take_one_round_trip_each_after_a_rest() {
    run(&[Layout::PLAIN, ONE_ADDRESS], async |world| {
        let (client, trip) = (connect(&world.plan.url()).await, MILLISECOND * 30);
        for server in 0..world.plan.servers {
            network::with_link(Process::current(), server, |link| link.set_lag(trip));
        }
        for rest in [150, 200, 1_500, 60_000].map(Duration::from_millis) {
            sleep(rest).await;
            let began = now();
            let lease = client.lock("a").unwrap().acquire().await.unwrap();
            assert!(now() - began < trip * 3 / 2, "an acquire took {:?}", now() - began);
            sleep(rest).await;
            let began = now();
            lease.release().await.unwrap();
            assert!(now() - began < trip * 3 / 2, "a release took {:?}", now() - began);
        }
    });
}

#[test]
fn g2_a_renewal_that_waits_for_a_replica_is_not_held_up_by_a_hanging_connect() {
    run(&[Layout::PLAIN], async |world| {
        let options = ClientOptions::new().replicas(1);
        let client = Client::connect_with(&world.plan.url(), options).await.unwrap();
        let lease = client.lock("a").unwrap().acquire().await.unwrap();
        crate::network::with_link(Process::current(), 0, |link| {
            // The acquire has opened the connection for `WAIT`.
            link.connections().last().unwrap().lose_all_and_close_at(now());
            link.swallow_connects_until(now() + SECOND * 10);
        });
        sleep(MILLISECOND * 10).await;
        let began = now();
        lease.renew().await.unwrap();
        assert!(now() - began < SECOND / 2, "the renewal took {:?}", now() - began);
    });
}
