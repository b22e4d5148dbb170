//! Limits a client's concurrent updates of one lock.
//!
//! The server repeats an update each time that another one changes the document first. So the work
//! grows with the square of the number of concurrent updates.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::name::Name;

/// The most updates of one lock in flight. A single one would leave a distant server idle.
const MAX_IN_FLIGHT: usize = 4;

/// A semaphore for each lock name in use.
#[derive(Default)]
pub(super) struct Throttle(Mutex<HashMap<Name, Weak<Semaphore>>>);

impl Throttle {
    /// Waits for a permit, which lasts until the result is dropped.
    pub(super) async fn permit(&self, name: &Name) -> Option<OwnedSemaphorePermit> {
        self.semaphore(name).acquire_owned().await.ok()
    }

    fn semaphore(&self, name: &Name) -> Arc<Semaphore> {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        names.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            if names.len() == names.capacity() {
                names.retain(|_, semaphore| semaphore.strong_count() > 0);
            }
            let semaphore = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
            names.insert(name.clone(), Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_name_has_four_turns_and_unused_names_are_forgotten() {
        let throttle = Throttle::default();
        let permit = |name: &str| throttle.permit(&Name::new(name).unwrap()).now_or_never();
        let permits = [0; 4].map(|_| permit("a").unwrap());
        assert!((0..1_000).all(|number| permit(&number.to_string()).is_some()));
        assert!(throttle.0.lock().unwrap().len() < 10);
        assert!(permit("a").is_none());
        drop(permits);
        assert!(permit("a").is_some());
    }
}
