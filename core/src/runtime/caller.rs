//! The caller of a lock: a unit of work and its trace.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::protocol::owner::ClientId;
use crate::runtime::fork::PerProcess;

/// The unit of work that an acquire belongs to, and its trace. For bindings.
///
/// A unit is a thread or a task: it waits for one thing at a time. Two units that wait for each
/// other are a deadlock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    unit: Option<u64>,
    trace: Option<Arc<str>>,
}

/// A random prefix that distinguishes the units of this process from those of other processes.
static PROCESS: PerProcess<ClientId> = PerProcess::new();

thread_local! {
    static THREAD: u64 = {
        static THREADS: AtomicU64 = AtomicU64::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed)
    };
}

impl Caller {
    /// Returns the task that runs on this thread, or the thread itself if there is none.
    pub fn here() -> Self {
        match tokio::task::try_id() {
            Some(task) => Self::task(number_of(task)),
            None => Caller { unit: THREAD.try_with(|thread| thread * 2).ok(), trace: None },
        }
    }

    /// Returns the task with this number in the host's runtime.
    pub fn task(number: u64) -> Self {
        Caller { unit: Some(number.wrapping_mul(2) | 1), trace: None }
    }

    /// Adds the trace from a `traceparent` header. Ignores text in any other format.
    #[must_use]
    pub fn in_trace(mut self, traceparent: Option<&str>) -> Self {
        let is_trace = |text: &&str| {
            text.len() == 55 && text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-')
        };
        self.trace = traceparent.filter(is_trace).map(Arc::from);
        self
    }

    pub(crate) fn has_trace(&self) -> bool {
        self.trace.is_some()
    }

    /// Returns true if both belong to the same unit of this process.
    pub(crate) fn is_same_unit(&self, other: &Caller) -> bool {
        self.unit.is_some() && self.unit == other.unit
    }

    /// Returns the id of the unit, which is unique across processes.
    pub(crate) fn unit(&self) -> Option<String> {
        let process = PROCESS.get_or_try_make(|| Ok::<_, ()>(ClientId::random())).ok()?;
        self.unit.map(|unit| format!("{process}-{unit:x}"))
    }
}

/// Returns the number inside an id. tokio shows it only to a hasher.
fn number_of(task: tokio::task::Id) -> u64 {
    struct Number(u64);
    impl Hasher for Number {
        fn finish(&self) -> u64 {
            self.0
        }
        fn write(&mut self, bytes: &[u8]) {
            self.0 =
                bytes.iter().fold(self.0, |number, byte| number.rotate_left(8) ^ u64::from(*byte));
        }
    }
    let mut number = Number(0);
    task.hash(&mut number);
    number.finish()
}

/// The description of a waiter: a text for people, and its caller.
///
/// Backends store both as one text, with a line break before the caller. The text of a user never
/// contains a line break.
#[derive(Clone, Debug)]
pub(crate) struct OwnerMetadata {
    pub(crate) text: Arc<str>,
    pub(crate) caller: Caller,
}

impl fmt::Display for OwnerMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        let (unit, trace) = (self.caller.unit(), &self.caller.trace);
        if unit.is_some() || trace.is_some() {
            write!(f, "\n{}", unit.as_deref().unwrap_or("-"))?;
        }
        trace.as_ref().map_or(Ok(()), |trace| write!(f, " {trace}"))
    }
}

impl From<&str> for OwnerMetadata {
    fn from(text: &str) -> Self {
        OwnerMetadata { text: text.into(), caller: Caller::default() }
    }
}

/// Removes the caller from the text of an [`OwnerMetadata`]. Returns its unit and its trace, or `None` if
/// there is no caller.
pub(crate) fn split_caller(text: &mut Option<String>) -> Option<(Option<String>, Option<String>)> {
    let text = text.as_mut()?;
    let caller = text.split_off(text.find('\n')?);
    let mut fields = caller[1..].split(' ').map(str::to_owned);
    Some((fields.next().filter(|unit| unit != "-"), fields.next()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn a_caller_comes_back_from_the_text_that_backends_keep() {
        let unit = Caller::task(7).unit();
        for (caller, expected) in [
            (Caller::default(), (None, None)),
            (Caller::task(7), (unit.clone(), None)),
            (Caller::task(7).in_trace(Some(TRACE)), (unit, Some(TRACE.to_owned()))),
            (Caller::default().in_trace(Some(TRACE)), (None, Some(TRACE.to_owned()))),
            (Caller::default().in_trace(Some("00-x")), (None, None)),
        ] {
            let mut text = Some(OwnerMetadata { text: "host=a pid=1".into(), caller }.to_string());
            assert_eq!(split_caller(&mut text).unwrap_or_default(), expected);
            assert_eq!(text.as_deref(), Some("host=a pid=1"));
        }
    }

    #[tokio::test]
    async fn each_thread_and_each_task_is_a_unit_of_its_own() {
        let here = Caller::here();
        assert_eq!(Caller::here(), here);
        let tasks = [(); 2].map(|()| tokio::spawn(async { (Caller::here(), Caller::here()) }));
        let [a, b] = tasks;
        let ((a, also_a), (b, _)) = (a.await.unwrap(), b.await.unwrap());
        let thread = std::thread::spawn(Caller::here).join().unwrap();
        assert_eq!(a, also_a);
        let units = [here, a, b, thread].map(|caller| caller.unit().unwrap());
        let different: std::collections::HashSet<_> = units.iter().collect();
        assert_eq!(different.len(), 4, "{units:?}");
    }
}
