//! Finds threads or tasks that wait for each other, in any language.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};

/// Threads or tasks that wait for each other. They stay blocked until one of them gives up.
///
/// A lease counts as held by the thread or task that acquired it. If you pass a lease to another
/// one, the cycle may end by itself. Permits of a semaphore are often passed on, so they are never
/// part of a cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deadlock {
    /// The edges of the cycle. Each edge's holder is the next edge's waiter, and the last edge
    /// leads back to the first.
    pub cycle: Vec<WaitEdge>,
}

/// One edge of a [`Deadlock`] cycle: a waiter that is blocked by a holder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitEdge {
    /// The blocked waiter.
    pub waiter: WaiterInfo,
    /// The name of the lock that the waiter wants.
    pub name: String,
    /// The holder that blocks the waiter.
    pub holder: HolderInfo,
}

impl fmt::Display for Deadlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, WaitEdge { waiter, name, holder }) in self.cycle.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            write!(f, "{separator}{waiter} waits for {name:?}, which ")?;
            match self.cycle.len() {
                1 => f.write_str("it holds itself")?,
                _ => write!(f, "{holder} holds")?,
            }
        }
        Ok(())
    }
}

impl Deadlock {
    /// Keeps the `candidates` whose edges all still exist in `later`, a second listing of all
    /// locks.
    ///
    /// A listing isn't atomic, so it can show a cycle whose edges never existed at the same time.
    /// Owner ids are never reused, so an edge in both listings existed throughout the time between
    /// them.
    pub(crate) fn retain_confirmed_deadlocks(
        candidates: Vec<Deadlock>,
        later: &[LockInfo],
    ) -> Vec<Deadlock> {
        let still_exists = |WaitEdge { waiter, name, holder }: &WaitEdge| {
            later.iter().any(|info| {
                info.name == *name
                    && info.holders.iter().any(|other| other.owner == holder.owner)
                    && info.queue.iter().any(|other| other.owner == waiter.owner)
            })
        };
        candidates.into_iter().filter(|deadlock| deadlock.cycle.iter().all(still_exists)).collect()
    }

    /// Finds the deadlocks in a list of all locks. Each task appears in at most one deadlock.
    ///
    /// A waiter may still get its lock if any holder can make progress. So a waiter is stuck only
    /// if all holders of its lock are stuck.
    pub(crate) fn find_cycles(infos: &[LockInfo]) -> Vec<Deadlock> {
        let mut waits: BTreeMap<&str, Vec<(&LockInfo, &WaiterInfo)>> = BTreeMap::new();
        for info in infos {
            for waiter in &info.queue {
                if let Some(task) = &waiter.task_id {
                    waits.entry(task).or_default().push((info, waiter));
                }
            }
        }
        let mut stuck: BTreeSet<&str> = waits.keys().copied().collect();
        let all_holders_stuck = |stuck: &BTreeSet<&str>, info: &LockInfo| {
            let is_stuck = |holder: &HolderInfo| {
                let is_permit = holder.limit.is_some_and(|limit| limit > 1);
                holder.state == LockState::Held
                    && !is_permit
                    && holder.task_id.as_deref().is_some_and(|task| stuck.contains(task))
            };
            !info.holders.is_empty() && info.holders.iter().all(is_stuck)
        };
        loop {
            let remaining: BTreeSet<_> = stuck
                .iter()
                .copied()
                .filter(|task| waits[task].iter().any(|(info, _)| all_holders_stuck(&stuck, info)))
                .collect();
            if remaining.len() == stuck.len() {
                break;
            }
            stuck = remaining;
        }
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        for task in &stuck {
            // Each stuck task waits for another stuck task, so following the holders always leads
            // to a cycle.
            let mut path: Vec<(&str, WaitEdge)> = Vec::new();
            let mut task = *task;
            while seen.insert(task) {
                let Some((info, waiter)) =
                    waits[task].iter().find(|(info, _)| all_holders_stuck(&stuck, info))
                else {
                    break;
                };
                let holder = &info.holders[0];
                path.push((
                    task,
                    WaitEdge {
                        waiter: (*waiter).clone(),
                        name: info.name.clone(),
                        holder: holder.clone(),
                    },
                ));
                task = holder.task_id.as_deref().unwrap_or_default();
            }
            if let Some(start) = path.iter().position(|(visited, _)| *visited == task) {
                let cycle = path.split_off(start).into_iter().map(|(_, edge)| edge);
                found.push(Deadlock { cycle: cycle.collect() });
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(name: &str, holders: &[&str], queue: &[&str]) -> LockInfo {
        let holder = |task: &&str| HolderInfo {
            state: LockState::Held,
            owner: format!("{task} holds {name}"),
            task_id: Some((*task).to_owned()),
            metadata: Some((*task).to_owned()),
            ..HolderInfo::default()
        };
        let waiter = |task: &&str| WaiterInfo {
            owner: format!("{task} waits for {name}"),
            task_id: Some((*task).to_owned()),
            metadata: Some((*task).to_owned()),
            ..WaiterInfo::default()
        };
        let (holders, queue) = (holders.iter().map(holder), queue.iter().map(waiter));
        LockInfo::new(name, holders.collect(), queue.collect())
    }

    fn cycles(infos: &[LockInfo]) -> Vec<String> {
        let names = |deadlock: &Deadlock| {
            let names: Vec<_> = deadlock.cycle.iter().map(|s| s.name.as_str()).collect();
            names.join(" ")
        };
        Deadlock::find_cycles(infos).iter().map(names).collect()
    }

    #[test]
    fn only_tasks_that_wait_for_each_other_are_a_deadlock() {
        for (what, infos, expected) in [
            ("a wait", vec![info("x", &["a"], &["b"])], vec![]),
            (
                "a cycle of two, and a task that only waits for it",
                vec![info("x", &["a"], &["b", "c"]), info("y", &["b"], &["a"])],
                vec!["y x"],
            ),
            (
                "a cycle of three",
                vec![
                    info("x", &["a"], &["c"]),
                    info("y", &["b"], &["a"]),
                    info("z", &["c"], &["b"]),
                ],
                vec!["y z x"],
            ),
            ("a task that waits for itself", vec![info("x", &["a"], &["a"])], vec!["x"]),
            (
                "a reader that can continue",
                vec![info("x", &["a", "d"], &["b"]), info("y", &["b"], &["a"])],
                vec![],
            ),
            (
                "two readers that can't",
                vec![info("x", &["a", "d"], &["b"]), info("y", &["b"], &["a", "d"])],
                vec!["y x"],
            ),
            (
                "two cycles",
                vec![
                    info("x", &["a"], &["b"]),
                    info("y", &["b"], &["a"]),
                    info("u", &["c"], &["d"]),
                    info("v", &["d"], &["c"]),
                ],
                vec!["y x", "v u"],
            ),
        ] {
            assert_eq!(cycles(&infos), expected, "{what}");
        }
    }

    #[test]
    fn a_dispatcher_that_waits_for_another_permit_is_no_deadlock() {
        for (limit, expected) in [(Some(2), vec![]), (Some(1), vec!["x"]), (None, vec!["x"])] {
            let mut lock = info("x", &["a", "a"], &["a"]);
            lock.holders.iter_mut().for_each(|holder| holder.limit = limit);
            assert_eq!(cycles(&[lock]), expected, "{limit:?}");
        }
    }

    #[test]
    fn a_second_list_must_confirm_a_deadlock() {
        let first = [info("x", &["a"], &["b"]), info("y", &["b"], &["a"])];
        let found = Deadlock::find_cycles(&first);
        assert_eq!(
            found[0].to_string(),
            "\"a\" waits for \"y\", which \"b\" holds; \"b\" waits for \"x\", which \"a\" holds"
        );
        assert_eq!(Deadlock::retain_confirmed_deadlocks(found.clone(), &first), found);
        let later = [info("x", &["a"], &[]), info("y", &["b"], &["a"])];
        assert_eq!(Deadlock::retain_confirmed_deadlocks(found, &later), []);
    }
}
