//! Identifies the thread or task that acquires a lock, and its trace.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::protocol::owner::{ClientId, OwnerMetadata, TaskId};
use crate::runtime::fork::PerProcess;

/// The thread or task that an acquire belongs to, and its trace. For bindings.
///
/// A caller waits for one lock at a time. Deadlock detection looks for callers that wait for each
/// other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// Identifies the caller within its process. Threads get even numbers and tasks odd ones, so
    /// they never collide.
    task_number: Option<u64>,
    trace: Option<Arc<str>>,
}

/// A random prefix that distinguishes the task ids of this process from those of other processes.
static TASK_ID_PREFIX: PerProcess<ClientId> = PerProcess::new();

thread_local! {
    static THREAD_NUMBER: u64 = {
        static NEXT_THREAD_NUMBER: AtomicU64 = AtomicU64::new(0);
        NEXT_THREAD_NUMBER.fetch_add(1, Ordering::Relaxed)
    };
}

impl Caller {
    /// Returns the current tokio task, or the current thread outside a task.
    pub fn here() -> Self {
        match tokio::task::try_id() {
            Some(task) => Self::task(tokio_task_number(task)),
            None => Caller {
                task_number: THREAD_NUMBER.try_with(|thread| thread * 2).ok(),
                trace: None,
            },
        }
    }

    /// Returns the caller for a host-language task that the binding identifies by `number`.
    pub fn task(number: u64) -> Self {
        Caller { task_number: Some(number.wrapping_mul(2) | 1), trace: None }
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

    /// Combines `text` with this caller's task id and trace.
    pub(crate) fn metadata(&self, text: Arc<str>) -> OwnerMetadata {
        OwnerMetadata { text, task_id: self.task_id(), trace: self.trace.clone() }
    }

    fn task_id(&self) -> Option<TaskId> {
        let number = self.task_number?;
        let process = *TASK_ID_PREFIX.get_or_try_init(|| Ok::<_, ()>(ClientId::random())).ok()?;
        Some(TaskId { process, number })
    }
}

/// Returns the number inside a task id. tokio exposes it only through `Hash`.
fn tokio_task_number(task: tokio::task::Id) -> u64 {
    struct IdentityHasher(u64);
    impl Hasher for IdentityHasher {
        fn finish(&self) -> u64 {
            self.0
        }
        fn write(&mut self, bytes: &[u8]) {
            self.0 =
                bytes.iter().fold(self.0, |number, byte| number.rotate_left(8) ^ u64::from(*byte));
        }
    }
    let mut number = IdentityHasher(0);
    task.hash(&mut number);
    number.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostics::info::take_task_id_and_trace;

    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn a_caller_round_trips_through_the_stored_metadata() {
        let task_id = Caller::task(7).task_id().map(|id| id.to_string());
        for (caller, expected) in [
            (Caller::default(), (None, None)),
            (Caller::task(7), (task_id.clone(), None)),
            (Caller::task(7).in_trace(Some(TRACE)), (task_id, Some(TRACE.to_owned()))),
            (Caller::default().in_trace(Some(TRACE)), (None, Some(TRACE.to_owned()))),
            (Caller::default().in_trace(Some("00-x")), (None, None)),
        ] {
            let mut text = Some(caller.metadata("host=a pid=1".into()).to_string());
            assert_eq!(take_task_id_and_trace(&mut text).unwrap_or_default(), expected);
            assert_eq!(text.as_deref(), Some("host=a pid=1"));
        }
    }

    #[tokio::test]
    async fn each_thread_and_each_task_has_its_own_task_id() {
        let here = Caller::here();
        assert_eq!(Caller::here(), here);
        let tasks = [(); 2].map(|()| tokio::spawn(async { (Caller::here(), Caller::here()) }));
        let [a, b] = tasks;
        let ((a, also_a), (b, _)) = (a.await.unwrap(), b.await.unwrap());
        let thread = std::thread::spawn(Caller::here).join().unwrap();
        assert_eq!(a, also_a);
        let ids = [here, a, b, thread].map(|caller| caller.task_id().unwrap().to_string());
        let different: std::collections::HashSet<_> = ids.iter().collect();
        assert_eq!(different.len(), 4, "{ids:?}");
    }
}
