//! The signals that this process gets, in order, each with its sender.

use std::io;
use std::mem::MaybeUninit;
use std::thread;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::{Cause, Origin};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::END_REQUESTS;

/// The time in which a repeated request to end counts as one. timeout(1) signals fencelock and then
/// its group, and many programs skip their cleanup at a second signal.
const REPEAT_WINDOW: Duration = Duration::from_millis(20);

/// The handled signals, besides CHLD. By default, all but the last three end the process.
const HANDLED_SIGNALS: [Signal; 10] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::WINCH,
    Signal::TSTP,
    Signal::CONT,
];

/// A signal that arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedSignal {
    pub(crate) signal: Signal,
    /// The process that sent it. `None` if the kernel did, which is mostly for a terminal.
    pub(crate) sender: Option<i32>,
}

/// The stream of all signals that this process gets.
pub(crate) struct Signals(UnboundedReceiver<ReceivedSignal>);

impl Signals {
    /// Starts to handle signals. An ignored signal stays ignored, here and in the command, because
    /// nohup(1) and the background jobs of a script rely on it.
    pub(crate) fn listen() -> io::Result<Self> {
        let handled =
            HANDLED_SIGNALS.iter().map(|signal| signal.as_raw()).filter(|&raw| !is_ignored(raw));
        // Handle CHLD even if it was ignored. Otherwise the system discards the child's exit code.
        let handled = handled.chain([Signal::CHILD.as_raw()]);
        let mut signals = SignalsInfo::<WithOrigin>::new(handled)?;
        let (sender, receiver) = unbounded_channel();
        thread::Builder::new().name("signals".to_owned()).spawn(move || {
            unblock_sigchld();
            while !sender.is_closed() {
                forward_in_order(&mut signals, |received| {
                    let _ = sender.send(received);
                });
            }
        })?;
        Ok(Signals(receiver))
    }

    /// Returns the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> ReceivedSignal {
        match self.0.recv().await {
            Some(received) => received,
            None => std::future::pending().await,
        }
    }

    /// Returns all signals that have arrived until now.
    pub(crate) async fn arrived(&mut self) -> Vec<ReceivedSignal> {
        // All pending signals arrive before this CHLD. If another CHLD is pending too, the two
        // arrive as one.
        let _ = kill_process(getpid(), Signal::CHILD);
        let mut arrived = Vec::new();
        loop {
            let received = self.next().await;
            arrived.push(received);
            if received.signal == Signal::CHILD {
                return arrived;
            }
        }
    }

    /// Returns a signal that has already arrived and must end this process.
    pub(crate) async fn arrived_fatal(&mut self) -> Option<Signal> {
        self.arrived().await.into_iter().find_map(ReceivedSignal::into_fatal)
    }

    /// Returns the next signal that must end this process, while there is no command that could get
    /// it. Cancel-safe.
    pub(crate) async fn next_fatal(&mut self) -> Signal {
        loop {
            if let Some(signal) = self.next().await.into_fatal() {
                return signal;
            }
        }
    }
}

impl ReceivedSignal {
    /// Handles a signal while there is no command. Returns it if it must end this process.
    fn into_fatal(self) -> Option<Signal> {
        match self.signal {
            Signal::TSTP => stop(),
            Signal::CONT | Signal::WINCH | Signal::CHILD => {}
            signal => return Some(signal),
        }
        None
    }

    fn from_origin(origin: &Origin) -> Option<Self> {
        let signal = Signal::from_named_raw(origin.signal)?;
        let sender = match origin.cause {
            Cause::Kernel => None,
            _ => origin.process.map(|process| process.pid),
        };
        Some(ReceivedSignal { signal, sender })
    }
}

/// Waits for signals and passes them on, each CHLD after all signals that came before it.
///
/// The signals are read in the order of their numbers. An INT may arrive just after the INTs were
/// read, and before a CHLD that is then read first. A second pass finds the INT.
fn forward_in_order(signals: &mut SignalsInfo<WithOrigin>, forward: impl FnMut(ReceivedSignal)) {
    let (mut others, mut children) = (Vec::new(), Vec::new());
    let mut batch = signals.wait();
    loop {
        let known = children.len();
        for received in batch.by_ref().filter_map(|origin| ReceivedSignal::from_origin(&origin)) {
            match received.signal {
                Signal::CHILD => children.push(received),
                signal if !END_REQUESTS.contains(&signal) => others.push(received),
                _ if others.contains(&received) => {}
                _ => {
                    others.push(received);
                    // The batch also yields the repeats that arrive meanwhile.
                    thread::sleep(REPEAT_WINDOW);
                }
            }
        }
        if children.len() == known {
            break;
        }
        batch = signals.pending();
    }
    others.into_iter().chain(children).for_each(forward);
}

/// Stops this process until another process continues it, as TSTP does without a handler. The
/// system ignores the stop if there is no shell that could continue the process.
pub(crate) fn stop() {
    let mut previous = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: `previous` has room for the present action, which is restored afterwards. Zeroes are
    // the default action. The signal goes to this thread, so it takes effect before the call
    // returns.
    unsafe {
        let default = MaybeUninit::<libc::sigaction>::zeroed();
        if libc::sigaction(libc::SIGTSTP, default.as_ptr(), previous.as_mut_ptr()) == 0 {
            libc::raise(libc::SIGTSTP);
            libc::sigaction(libc::SIGTSTP, previous.as_ptr(), std::ptr::null_mut());
        }
    }
}

/// Unblocks CHLD in this thread. The program that started fencelock may have blocked it, and
/// fencelock would then miss the end of the command.
fn unblock_sigchld() {
    let mut set = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: the set is initialised before it is used, and null asks for no old set.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        libc::sigaddset(set.as_mut_ptr(), libc::SIGCHLD);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, set.as_ptr(), std::ptr::null_mut());
    }
}

fn is_ignored(signal: i32) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: the call reads the present action and changes nothing. `action` has room for it, and
    // zeroes are a valid action if the call fails.
    unsafe {
        libc::sigaction(signal, std::ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}
