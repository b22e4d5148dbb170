//! A lease travels through a queue that delivers its string twice, late or never (G12).

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::{Rc, Weak};
use std::time::Duration;

use fencelock::{Client, ErrorKind, Lease, Lock, LockOptions};
use futures_util::future::join_all;

use crate::executor::{Process, Time, cancel_after, chance, now, pick, sleep, up_to};
use crate::faults::{self, Fault};
use crate::network::{self, TCP_TIMEOUT};
use crate::workload::{self, FOREVER, random_duration};
use crate::world::{World, trace};

const NAME: &str = "travel";
const MAX_JOBS: usize = 4;
/// The faults that lose no data. With `replicas`, a failover is one too.
const FAULTS: [Fault; 10] = [
    Fault::CutLink,
    Fault::DelayRequests,
    Fault::DelayReplies,
    Fault::Reset,
    Fault::LoseReplies,
    Fault::PauseClient,
    Fault::FreezeServer,
    Fault::Restart,
    Fault::FlushScripts,
    Fault::OutOfMemory,
];

struct Trip {
    world: Rc<World>,
    clients: Vec<(Process, Client)>,
    /// True if there are random faults and cancelled calls. Otherwise, resumes only lose replies.
    is_storm: bool,
    leases: RefCell<Vec<(Process, Weak<Lease>)>>,
    last_token: Cell<u64>,
    jobs: RefCell<Vec<Rc<Job>>>,
    running_tasks: Cell<usize>,
}

/// One detached lease.
struct Job {
    text: String,
    /// The time until which the server must keep the lease.
    kept_until: Time,
    first_delivery: Cell<Time>,
    has_run: Cell<bool>,
}

/// Lets one lease travel between three clients, while a rival waits for the lock.
pub(crate) async fn run(world: &Rc<World>) {
    trace!(world, "TRAVEL");
    let trip = Rc::new(Trip {
        world: world.clone(),
        clients: connect(world).await,
        is_storm: chance(0.5),
        leases: RefCell::default(),
        last_token: Cell::new(0),
        jobs: RefCell::default(),
        running_tasks: Cell::new(0),
    });
    world.clients.replace(trip.clients.iter().map(|(process, _)| *process).collect());
    trip.spawn(async |trip, client| {
        if let Ok(lease) = trip.lock(&client).acquire().await {
            trip.spawn(async |trip, client| trip.wait_as_rival(&client).await);
            trip.hold(lease).await;
        }
    });
    let (plan, mut injected) = (&world.plan, Vec::new());
    let limit = now() + plan.ttl * 100 + TCP_TIMEOUT * 10;
    while trip.running_tasks.get() > 0 {
        assert!(now() < limit, "travel: a call hangs");
        cancel_after(plan.ttl, world.request_served.notified()).await;
        if trip.is_storm && injected.len() < 8 && chance(0.2) {
            let has_failover = plan.waits_for_replica && chance(0.2);
            let fault = if has_failover { Fault::Failover } else { pick(&FAULTS) };
            injected.push(Process::default().spawn(faults::inject(world.clone(), fault)));
        }
    }
    join_all(injected).await;
    for job in trip.jobs.borrow().iter().filter(|job| !trip.is_storm && !job.has_run.get()) {
        let is_late = job.kept_until < job.first_delivery.get() + plan.prompt();
        assert!(is_late, "travel: no resume of {} succeeded", job.text);
    }
    for (process, client) in trip.clients.clone() {
        process.spawn(async move { client.close().await }).await;
    }
}

async fn connect(world: &Rc<World>) -> Vec<(Process, Client)> {
    let clients = Rc::new(RefCell::new(Vec::new()));
    for _ in 0..3 {
        let (world, clients) = (world.clone(), clients.clone());
        let connect = async move {
            let client = workload::connect(&world, chance(0.2)).await.expect("all servers are up");
            clients.borrow_mut().push((Process::current(), client));
        };
        Process::new(1.0).spawn(connect).await;
    }
    clients.take()
}

impl Trip {
    /// Runs `work` in the process of a random client.
    fn spawn(self: &Rc<Self>, work: impl AsyncFnOnce(Rc<Trip>, Client) + 'static) {
        let (trip, (process, client)) = (self.clone(), pick(&self.clients));
        trip.running_tasks.update(|count| count + 1);
        drop(process.spawn(async move {
            work(trip.clone(), client).await;
            trip.running_tasks.update(|count| count - 1);
        }));
    }

    fn lock(&self, client: &Client) -> Lock {
        let lock = client.lock_with(NAME, LockOptions::new().ttl(self.world.plan.ttl));
        lock.expect("the options are valid")
    }

    /// Returns the time after which a call is cancelled.
    fn patience(&self) -> Duration {
        if self.is_storm && chance(0.2) { random_duration(&self.world) } else { FOREVER }
    }

    /// Checks a new lease against all earlier ones (G1, G3).
    fn check_grant(&self, lease: Lease) -> Rc<Lease> {
        trace!(self.world, "{:?} has {lease:?}", Process::current());
        let (lease, mut leases) = (Rc::new(lease), self.leases.borrow_mut());
        for (process, old) in leases.iter() {
            let is_held = old.upgrade().is_some_and(|old| process.enter(|| old.is_held()));
            assert!(!is_held, "travel: {process:?} still holds the lock");
        }
        let token = lease.token().get();
        assert!(self.last_token.replace(token) < token, "travel: token {token} didn't rise");
        leases.push((Process::current(), Rc::downgrade(&lease)));
        lease
    }

    async fn wait_as_rival(&self, client: &Client) {
        let Ok(lease) = self.lock(client).acquire().await else {
            return assert!(self.is_storm, "travel: the rival's acquire failed");
        };
        let _lease = self.check_grant(lease);
        for job in self.jobs.borrow().iter() {
            let was_delivered = job.first_delivery.get() <= now();
            assert!(
                was_delivered || job.kept_until <= now(),
                "travel: a detached lease ended early"
            );
        }
    }

    /// Works under a lease, and passes it on. The release must then have no effect.
    async fn hold(self: &Rc<Self>, lease: Lease) {
        let lease = self.check_grant(lease);
        sleep(random_duration(&self.world)).await;
        if self.jobs.borrow().len() < MAX_JOBS && chance(0.9) {
            let kept_until = now() + self.world.plan.ttl.mul_f64(0.98);
            match cancel_after(self.patience(), lease.detach()).await {
                Some(Ok(text)) => self.enqueue(text, kept_until),
                result => assert!(self.is_storm, "travel: detach returned {result:?}"),
            }
        }
        let result = lease.release().await;
        assert!(self.is_storm || result.is_ok(), "travel: release returned {result:?}");
    }

    fn enqueue(self: &Rc<Self>, text: String, kept_until: Time) {
        trace!(self.world, "{:?} has detached {text}", Process::current());
        let (first_delivery, has_run) = (Cell::new(FOREVER), Cell::new(false));
        let job = Rc::new(Job { text, kept_until, first_delivery, has_run });
        self.jobs.borrow_mut().push(job.clone());
        for job in vec![job; pick(&[0, 1, 2, 2, 3, 4])] {
            self.spawn(async move |trip, client| trip.deliver(&job, &client).await);
        }
    }

    async fn deliver(self: &Rc<Self>, job: &Job, client: &Client) {
        let world = &self.world;
        sleep(random_duration(world)).await;
        let is_first = job.first_delivery.get() == FOREVER;
        job.first_delivery.update(|first| first.min(now()));
        if is_first && chance(0.5) {
            // The request still arrives, before or after its retry.
            let (primary, delay) = (world.servers().primary, random_duration(world));
            network::with_link(Process::current(), primary, |link| {
                for connection in link.connections() {
                    connection.requests.stall_until(now() + delay);
                    connection.replies.lose_all_and_close_at(now() + up_to(world.plan.round_trip));
                }
            });
        }
        let resume = client.resume_unless(&job.text, None, pending());
        match cancel_after(self.patience(), resume).await {
            Some(Ok(lease)) => {
                assert!(!job.has_run.replace(true), "travel: {} was resumed twice", job.text);
                self.hold(lease).await;
            }
            Some(Err(error)) if error.kind() == ErrorKind::Lost => {}
            result => assert!(self.is_storm, "travel: resume returned {result:?}"),
        }
    }
}
