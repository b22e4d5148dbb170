//! Another process that holds locks and waits for them. A test can stop and kill it.
//!
//! It runs this test program again, with only the test [`another_process_answers`].

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fencelock::LockOptions;
use fencelock::blocking::{Client, Lease};
use rustix::process::{Pid, Signal, kill_process};
#[cfg(target_os = "linux")]
use rustix::process::{Resource, Rlimit, prlimit};

use crate::freeze::freeze;

/// The variable with the URL for the other process.
const URL: &str = "FENCELOCK_TEST_OTHER_PROCESS_URL";
/// The start of each answer. It separates answers from the lines of the test harness.
const ANSWER: &str = "answer: ";

/// A running process. It is killed when it is dropped.
pub(crate) struct OtherProcess {
    child: Child,
    questions: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl OtherProcess {
    pub(crate) fn start(url: &str) -> Self {
        let (_, module) = module_path!().split_once("::").unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &format!("{module}::another_process_answers"), "--nocapture"])
            .env(URL, url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let questions = child.stdin.take().unwrap();
        let answers = BufReader::new(child.stdout.take().unwrap());
        OtherProcess { child, questions, answers }
    }

    /// Acquires the lock and keeps it.
    pub(crate) fn acquire(&mut self, name: &str, ttl: Duration) {
        assert_eq!(self.ask("acquire", ttl, name), "OK");
    }

    /// Begins to wait for the lock. Returns when the waiter is in the queue.
    pub(crate) fn queue_up(&mut self, name: &str, ttl: Duration) {
        assert_eq!(self.ask("queue", ttl, name), "OK");
    }

    /// Returns the token of the lease, if it is held now.
    pub(crate) fn token(&mut self, name: &str) -> Option<u64> {
        self.ask("token", Duration::ZERO, name).parse().ok()
    }

    /// Renews the lease. Returns the code of its error, or `OK`.
    pub(crate) fn renew(&mut self, name: &str) -> String {
        self.ask("renew", Duration::ZERO, name)
    }

    /// Releases the lease. Returns the code of its error, or `OK`.
    pub(crate) fn release(&mut self, name: &str) -> String {
        self.ask("release", Duration::ZERO, name)
    }

    /// Drops the lease as the last action of the process.
    pub(crate) fn drop_and_exit(mut self, name: &str) {
        self.tell("exit", Duration::ZERO, name);
        assert!(self.child.wait().unwrap().success());
    }

    /// Returns the number of voluntary context switches in 1,000 cycles of acquire and release.
    ///
    /// A thread makes such a switch when it waits.
    #[cfg(target_os = "linux")]
    pub(crate) fn switches_in_1000_cycles(&mut self, name: &str) -> u64 {
        self.ask("cycles", Duration::from_secs(30), name).parse().unwrap()
    }

    /// Stops the process for this long. Returns the first state that the lease then reports.
    pub(crate) fn stop_for(&mut self, name: &str, time: Duration) -> String {
        self.tell("watch", time / 2, name);
        assert_eq!(self.answer(), "watching");
        freeze(&self.child);
        std::thread::sleep(time);
        self.go_on();
        self.answer()
    }

    /// Stops the process.
    pub(crate) fn freeze(&self) {
        freeze(&self.child);
    }

    /// Takes away the process's right to open new descriptors.
    #[cfg(target_os = "linux")]
    pub(crate) fn exhaust_descriptors(&self) {
        let none = Rlimit { current: Some(0), maximum: Some(0) };
        prlimit(Some(Pid::from_child(&self.child)), Resource::Nofile, none).unwrap();
    }

    /// Lets a stopped process continue.
    pub(crate) fn go_on(&self) {
        kill_process(Pid::from_child(&self.child), Signal::CONT).unwrap();
    }

    fn ask(&mut self, what: &str, time: Duration, name: &str) -> String {
        self.tell(what, time, name);
        self.answer()
    }

    fn tell(&mut self, what: &str, time: Duration, name: &str) {
        writeln!(self.questions, "{what} {} {name}", time.as_millis()).unwrap();
    }

    fn answer(&mut self) -> String {
        loop {
            let mut line = String::new();
            assert_ne!(self.answers.read_line(&mut line).unwrap(), 0, "the other process ended");
            if let Some((_, answer)) = line.split_once(ANSWER) {
                return answer.trim_end().to_owned();
            }
        }
    }
}

impl Drop for OtherProcess {
    /// Kills the process, as `kill -9` does. Its locks aren't released.
    fn drop(&mut self) {
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }
}

#[test]
fn another_process_answers() {
    if let Ok(url) = std::env::var(URL) {
        return serve(&url);
    }
    let mut other = OtherProcess::start("memory:");
    other.acquire("a", Duration::from_secs(30));
    other.queue_up("a", Duration::from_secs(30));
    assert_eq!(other.stop_for("a", Duration::from_millis(300)), "held");
    assert_eq!(other.renew("a"), "OK");
    assert!(other.token("a").is_some());
    assert_eq!(other.release("a"), "OK");
}

/// Carries out each line of the standard input until the input ends.
fn serve(url: &str) {
    let client = Client::connect(url).unwrap();
    let leases: Arc<Mutex<HashMap<String, Arc<Lease>>>> = Arc::default();
    let lease = |name: &str| leases.lock().unwrap().get(name).cloned();
    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let words: Vec<_> = line.splitn(3, ' ').collect();
        let (what, name) = (words[0], words[2]);
        let time = Duration::from_millis(words[1].parse().unwrap());
        let acquire = {
            let (client, leases, name) = (client.clone(), leases.clone(), name.to_owned());
            move || -> fencelock::Result<()> {
                let lock = client.lock_with(&name, LockOptions::new().ttl(time))?;
                let lease = Arc::new(lock.acquire()?);
                drop(leases.lock().unwrap().insert(name, lease));
                Ok(())
            }
        };
        let code = |done: fencelock::Result<()>| match done {
            Ok(()) => "OK",
            Err(error) => error.kind().code(),
        };
        let answer = match what {
            "acquire" => code(acquire()).to_owned(),
            "queue" => {
                let waiting = || client.inspect(name).unwrap().queue.len();
                let before = waiting();
                let waiter = std::thread::spawn(acquire);
                while waiting() == before {
                    assert!(!waiter.is_finished(), "it didn't have to wait");
                    std::thread::sleep(Duration::from_millis(1));
                }
                "OK".to_owned()
            }
            "token" => match lease(name).filter(|lease| lease.is_held()) {
                Some(lease) => lease.token().to_string(),
                None => "none".to_owned(),
            },
            "renew" => code(lease(name).unwrap().renew()).to_owned(),
            "release" => code(lease(name).unwrap().release()).to_owned(),
            "exit" => {
                leases.lock().unwrap().remove(name);
                std::process::exit(0);
            }
            #[cfg(target_os = "linux")]
            "cycles" => {
                let lock = client.lock_with(name, LockOptions::new().ttl(time)).unwrap();
                let cycles =
                    |count| (0..count).for_each(|_| lock.acquire().unwrap().release().unwrap());
                // At first, the engine's thread reads answers too.
                cycles(100);
                let before = voluntary_switches();
                cycles(1_000);
                (voluntary_switches() - before).to_string()
            }
            "watch" => after_a_stop(&lease(name).unwrap(), time).to_owned(),
            _ => panic!("unknown: {line}"),
        };
        println!("{ANSWER}{answer}");
    }
}

/// Returns the number of voluntary context switches of all threads of this process.
#[cfg(target_os = "linux")]
fn voluntary_switches() -> u64 {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let statuses = tasks.map(|task| std::fs::read_to_string(task.unwrap().path().join("status")));
    let count = |status: String| -> u64 {
        let line = status.lines().find(|line| line.starts_with("voluntary_ctxt_switches")).unwrap();
        line.split_whitespace().last().unwrap().parse().unwrap()
    };
    statuses.map(|status| count(status.unwrap())).sum()
}

/// Returns the state that the lease reports right after this process stood still for at least
/// `time`.
fn after_a_stop(lease: &Lease, time: Duration) -> &'static str {
    // The time is taken before the answer, because the stop may follow at once.
    let mut last = Instant::now();
    println!("{ANSWER}watching");
    loop {
        std::thread::sleep(Duration::from_millis(1));
        let now = Instant::now();
        if now.duration_since(last) >= time {
            return if lease.is_held() { "held" } else { "lost" };
        }
        last = now;
    }
}
