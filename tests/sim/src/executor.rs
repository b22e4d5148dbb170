//! Runs tasks on one thread and on virtual time. The seed decides the order of ready tasks.
//!
//! Time only advances when no task is ready, and then jumps to the next timer. Each task belongs to
//! a [`Process`], which has its own clock, and which can pause or crash.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::sync::oneshot;

/// The true time since the start of a history. No process can read it.
pub(crate) type Time = Duration;

/// A history that needs more polls than this is taken to be in an endless loop.
const MAX_POLLS: u64 = 5_000_000;

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

#[derive(Default)]
struct State {
    now: Time,
    random: fastrand::Rng,
    /// The tasks by id. An id is never used twice.
    tasks: Vec<Task>,
    ready: Vec<usize>,
    timers: BTreeMap<(Time, u64), Waker>,
    timer_count: u64,
    processes: Vec<ProcessState>,
    current: Process,
}

struct Task {
    /// The future, unless it has ended or is being polled.
    future: Option<(LocalBoxFuture<'static, ()>, Waker)>,
    process: Process,
    is_ready: bool,
}

struct ProcessState {
    clock_rate: f64,
    paused_until: Time,
    has_crashed: bool,
}

/// A client's process, or a server's. The default is the simulator's own, whose clock is true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process(pub(crate) usize);

impl Process {
    /// Creates a process whose clock advances by `clock_rate` seconds in a true second.
    pub(crate) fn new(clock_rate: f64) -> Self {
        STATE.with_borrow_mut(|state| {
            let process = ProcessState { clock_rate, paused_until: Time::ZERO, has_crashed: false };
            state.processes.push(process);
            Process(state.processes.len() - 1)
        })
    }

    pub(crate) fn current() -> Self {
        STATE.with_borrow(|state| state.current)
    }

    /// Starts a task. The returned future completes when the task has ended or crashed.
    pub(crate) fn spawn<F: Future + 'static>(self, work: F) -> impl Future<Output = ()> + use<F> {
        let (guard, ended) = oneshot::channel::<()>();
        self.spawn_boxed(Box::pin(work.map(|_| drop(guard))));
        ended.map(drop)
    }

    pub(crate) fn spawn_boxed(self, future: LocalBoxFuture<'static, ()>) {
        STATE.with_borrow_mut(|state| {
            let id = state.tasks.len();
            let future = Some((future, Waker::from(Arc::new(TaskWaker(id)))));
            state.tasks.push(Task { future, process: self, is_ready: true });
            state.ready.push(id);
        });
    }

    /// Runs `work` with the clock of this process.
    pub(crate) fn enter<T>(self, work: impl FnOnce() -> T) -> T {
        let previous = STATE.with_borrow_mut(|state| std::mem::replace(&mut state.current, self));
        let output = work();
        STATE.with_borrow_mut(|state| state.current = previous);
        output
    }

    /// Stops all tasks of the process until `time`. Its clock keeps running.
    pub(crate) fn pause_until(self, time: Time) {
        self.with(|process| process.paused_until = process.paused_until.max(time));
    }

    /// Returns the end of the last pause.
    pub(crate) fn paused_until(self) -> Time {
        self.with(|process| process.paused_until)
    }

    /// Drops all tasks of the process, and those that their destructors spawn, without a poll.
    pub(crate) fn crash(self) {
        self.with(|process| process.has_crashed = true);
        self.task_ids().into_iter().for_each(wake);
    }

    pub(crate) fn has_crashed(self) -> bool {
        self.with(|process| process.has_crashed)
    }

    /// Returns the tasks that haven't ended.
    pub(crate) fn task_ids(self) -> Vec<usize> {
        STATE.with_borrow(|state| {
            let is_mine = |task: &Task| task.process == self && task.future.is_some();
            (0..state.tasks.len()).filter(|id| is_mine(&state.tasks[*id])).collect()
        })
    }

    pub(crate) fn read_clock(self) -> Duration {
        now().mul_f64(self.with(|process| process.clock_rate))
    }

    /// Converts a duration on the clock of this process to true time.
    pub(crate) fn to_true_duration(self, duration: Duration) -> Duration {
        let seconds = duration.as_secs_f64() / self.with(|process| process.clock_rate);
        Duration::from_secs_f64(seconds.min(1e12))
    }

    fn with<T>(self, work: impl FnOnce(&mut ProcessState) -> T) -> T {
        STATE.with_borrow_mut(|state| work(&mut state.processes[self.0]))
    }
}

struct TaskWaker(usize);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        wake(self.0);
    }
}

fn wake(id: usize) {
    STATE.with_borrow_mut(|state| {
        if !std::mem::replace(&mut state.tasks[id].is_ready, true) {
            state.ready.push(id);
        }
    });
}

/// Starts a history on this thread.
pub(crate) fn start(seed: u64) {
    random(|random| random.seed(seed));
    Process::new(1.0);
}

/// Forgets the history of this thread.
pub(crate) fn clear() {
    let state = STATE.take();
    // Tasks only remain after a failure. Their destructors would need the old state.
    if state.tasks.iter().any(|task| task.future.is_some()) {
        std::mem::forget(state);
    }
}

/// Runs `main` to its end, and calls `check` after each poll of any task. Then ends all processes.
pub(crate) fn run(main: impl Future<Output = ()> + 'static, mut check: impl FnMut()) {
    let mut ended = Box::pin(Process::default().spawn(main));
    for polls in 0.. {
        assert!(polls < MAX_POLLS, "liveness: the history is in an endless loop");
        if !poll_one() {
            if ended.as_mut().now_or_never().is_some() {
                break;
            }
            fire_next_timers();
        }
        check();
    }
    (0..STATE.with_borrow(|state| state.processes.len())).for_each(|id| Process(id).crash());
    while poll_one() {}
}

/// Polls a random task that is ready. Returns false if there is none.
fn poll_one() -> bool {
    let Some((id, process, future)) = STATE.with_borrow_mut(|state| {
        let index = state.random.choice(0..state.ready.len())?;
        let id = state.ready.swap_remove(index);
        let task = &mut state.tasks[id];
        task.is_ready = false;
        Some((id, task.process, task.future.take()))
    }) else {
        return false;
    };
    let Some((mut future, waker)) = future else { return true };
    process.enter(|| {
        if process.has_crashed() {
            return drop(future);
        }
        if process.paused_until() > now() {
            wake_at(process.paused_until(), waker.clone());
        } else if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return drop(future);
        }
        STATE.with_borrow_mut(|state| state.tasks[id].future = Some((future, waker)));
    });
    true
}

/// Advances the time to the next timer, and wakes all tasks that wait for that time.
fn fire_next_timers() {
    STATE.with_borrow_mut(|state| {
        let ((time, _), _) = state.timers.first_key_value().expect("liveness: all tasks hang");
        state.now = state.now.max(*time);
    });
    let next_due = |state: &mut State| {
        state.timers.first_entry().filter(|timer| timer.key().0 <= state.now).map(|t| t.remove())
    };
    while let Some(waker) = STATE.with_borrow_mut(next_due) {
        waker.wake();
    }
}

pub(crate) fn now() -> Time {
    STATE.with_borrow(|state| state.now)
}

/// Wakes `waker` at `time`. Returns the key of the timer.
pub(crate) fn wake_at(time: Time, waker: Waker) -> (Time, u64) {
    STATE.with_borrow_mut(|state| {
        state.timer_count += 1;
        state.timers.insert((time, state.timer_count), waker);
        (time, state.timer_count)
    })
}

/// Waits for `duration` of true time.
pub(crate) fn sleep(duration: Duration) -> Sleep {
    sleep_until(now() + duration)
}

pub(crate) fn sleep_until(time: Time) -> Sleep {
    Sleep { time, timer: None }
}

/// The future of [`sleep`].
pub(crate) struct Sleep {
    time: Time,
    timer: Option<(Time, u64)>,
}

impl Sleep {
    fn cancel_timer(&mut self) {
        if let Some(key) = self.timer.take() {
            drop(STATE.with_borrow_mut(|state| state.timers.remove(&key)));
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.cancel_timer();
        if now() >= self.time {
            return Poll::Ready(());
        }
        self.timer = Some(wake_at(self.time, cx.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.cancel_timer();
    }
}

/// Runs `work` for up to `duration`, and then drops it.
pub(crate) async fn cancel_after<F: Future>(duration: Duration, work: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = sleep(duration) => None,
    }
}

/// Draws from the history's only source of randomness.
pub(crate) fn random<T>(draw: impl FnOnce(&mut fastrand::Rng) -> T) -> T {
    STATE.with_borrow_mut(|state| draw(&mut state.random))
}

/// Returns true with this probability.
pub(crate) fn chance(probability: f64) -> bool {
    random(|random| random.f64()) < probability
}

/// Returns one of `options`, which must not be empty.
pub(crate) fn pick<T: Clone>(options: &[T]) -> T {
    options[random(|random| random.usize(..options.len()))].clone()
}

/// Returns a duration between zero and `max`.
pub(crate) fn up_to(max: Duration) -> Duration {
    max.mul_f64(random(|random| random.f64()))
}
