//! Reports about locks for people and tools. No decision about a lock depends on them.

pub(crate) mod deadlock;
pub(crate) mod describe;
pub(crate) mod guarantees;
pub(crate) mod info;
pub(crate) mod stats;
