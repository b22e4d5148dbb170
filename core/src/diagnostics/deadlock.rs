//! Finds units of work that wait for each other, in any language.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};

/// Units of work that wait for each other. None of them can continue until another one gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deadlock {
    /// The waits that form the circle. Each holder is the next waiter, and the last holder is the
    /// first waiter.
    pub circle: Vec<WaitEdge>,
}

/// One wait of a [`Deadlock`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitEdge {
    /// The waiter that waits.
    pub waiter: WaiterInfo,
    /// The lock that it waits for.
    pub name: String,
    /// The holder of that lock.
    pub holder: HolderInfo,
}

impl fmt::Display for Deadlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, WaitEdge { waiter, name, holder }) in self.circle.iter().enumerate() {
            let sign = if number == 0 { "" } else { "; " };
            write!(f, "{sign}{waiter} waits for {name:?}, which ")?;
            match self.circle.len() {
                1 => f.write_str("it holds itself")?,
                _ => write!(f, "{holder} holds")?,
            }
        }
        Ok(())
    }
}

impl Deadlock {
    /// Returns the deadlocks that are also in `later`, a second list of all locks.
    ///
    /// Reading a list takes time, so it can show states that never existed together. But an owner
    /// id that has ended never comes back. So a wait in both lists also existed at the moment
    /// between them.
    pub(crate) fn confirmed(found: Vec<Deadlock>, later: &[LockInfo]) -> Vec<Deadlock> {
        let is_still = |WaitEdge { waiter, name, holder }: &WaitEdge| {
            later.iter().any(|info| {
                info.name == *name
                    && info.holders.iter().any(|other| other.owner == holder.owner)
                    && info.queue.iter().any(|other| other.owner == waiter.owner)
            })
        };
        found.into_iter().filter(|deadlock| deadlock.circle.iter().all(is_still)).collect()
    }

    /// Returns true if this unit is part of the deadlock.
    pub(crate) fn concerns(&self, unit: &str) -> bool {
        self.circle.iter().any(|standstill| standstill.waiter.task_id.as_deref() == Some(unit))
    }

    /// Finds the deadlocks in a list of all locks. Each unit is in at most one of them.
    ///
    /// A wait may end as long as one of the holders can continue. So a wait counts only if all
    /// holders are stuck.
    pub(crate) fn find(infos: &[LockInfo]) -> Vec<Deadlock> {
        let mut waits: BTreeMap<&str, Vec<(&LockInfo, &WaiterInfo)>> = BTreeMap::new();
        for info in infos {
            for waiter in &info.queue {
                if let Some(unit) = &waiter.task_id {
                    waits.entry(unit).or_default().push((info, waiter));
                }
            }
        }
        let mut still: BTreeSet<&str> = waits.keys().copied().collect();
        let stands = |still: &BTreeSet<&str>, info: &LockInfo| {
            let is_still = |holder: &HolderInfo| {
                holder.state == LockState::Held
                    && holder.task_id.as_deref().is_some_and(|unit| still.contains(unit))
            };
            !info.holders.is_empty() && info.holders.iter().all(is_still)
        };
        loop {
            let left: BTreeSet<_> = still
                .iter()
                .copied()
                .filter(|unit| waits[unit].iter().any(|(info, _)| stands(&still, info)))
                .collect();
            if left.len() == still.len() {
                break;
            }
            still = left;
        }
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        for unit in &still {
            // Each stuck unit waits for another stuck unit. So the path from holder to holder ends
            // in a circle.
            let mut way: Vec<(&str, WaitEdge)> = Vec::new();
            let mut unit = *unit;
            while seen.insert(unit) {
                let Some((info, waiter)) =
                    waits[unit].iter().find(|(info, _)| stands(&still, info))
                else {
                    break;
                };
                let holder = &info.holders[0];
                way.push((
                    unit,
                    WaitEdge {
                        waiter: (*waiter).clone(),
                        name: info.name.clone(),
                        holder: holder.clone(),
                    },
                ));
                unit = holder.task_id.as_deref().unwrap_or_default();
            }
            if let Some(begin) = way.iter().position(|(known, _)| *known == unit) {
                let circle = way.split_off(begin).into_iter().map(|(_, standstill)| standstill);
                found.push(Deadlock { circle: circle.collect() });
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(name: &str, holders: &[&str], queue: &[&str]) -> LockInfo {
        let holder = |unit: &&str| HolderInfo {
            state: LockState::Held,
            owner: format!("{unit} holds {name}"),
            task_id: Some((*unit).to_owned()),
            metadata: Some((*unit).to_owned()),
            ..HolderInfo::default()
        };
        let waiter = |unit: &&str| WaiterInfo {
            owner: format!("{unit} waits for {name}"),
            task_id: Some((*unit).to_owned()),
            metadata: Some((*unit).to_owned()),
            ..WaiterInfo::default()
        };
        let (holders, queue) = (holders.iter().map(holder), queue.iter().map(waiter));
        LockInfo::new(name, holders.collect(), queue.collect())
    }

    fn circles(infos: &[LockInfo]) -> Vec<String> {
        let names = |deadlock: &Deadlock| {
            let names: Vec<_> = deadlock.circle.iter().map(|s| s.name.as_str()).collect();
            names.join(" ")
        };
        Deadlock::find(infos).iter().map(names).collect()
    }

    #[test]
    fn units_that_wait_for_each_other_are_found_and_no_others() {
        for (what, infos, expected) in [
            ("a wait", vec![info("x", &["a"], &["b"])], vec![]),
            (
                "a circle of two, and one who only waits for it",
                vec![info("x", &["a"], &["b", "c"]), info("y", &["b"], &["a"])],
                vec!["y x"],
            ),
            (
                "a circle of three",
                vec![
                    info("x", &["a"], &["c"]),
                    info("y", &["b"], &["a"]),
                    info("z", &["c"], &["b"]),
                ],
                vec!["y z x"],
            ),
            ("a unit that waits for itself", vec![info("x", &["a"], &["a"])], vec!["x"]),
            (
                "a reader that can go on",
                vec![info("x", &["a", "d"], &["b"]), info("y", &["b"], &["a"])],
                vec![],
            ),
            (
                "two readers that can't",
                vec![info("x", &["a", "d"], &["b"]), info("y", &["b"], &["a", "d"])],
                vec!["y x"],
            ),
            (
                "two circles",
                vec![
                    info("x", &["a"], &["b"]),
                    info("y", &["b"], &["a"]),
                    info("u", &["c"], &["d"]),
                    info("v", &["d"], &["c"]),
                ],
                vec!["y x", "v u"],
            ),
        ] {
            assert_eq!(circles(&infos), expected, "{what}");
        }
    }

    #[test]
    fn what_a_second_list_does_not_show_is_no_deadlock() {
        let first = [info("x", &["a"], &["b"]), info("y", &["b"], &["a"])];
        let found = Deadlock::find(&first);
        assert_eq!(
            found[0].to_string(),
            "\"a\" waits for \"y\", which \"b\" holds; \"b\" waits for \"x\", which \"a\" holds"
        );
        assert_eq!(Deadlock::confirmed(found.clone(), &first), found);
        let later = [info("x", &["a"], &[]), info("y", &["b"], &["a"])];
        assert_eq!(Deadlock::confirmed(found, &later), []);
    }
}
