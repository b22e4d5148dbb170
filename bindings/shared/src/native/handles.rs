//! Integer handles to objects, for languages that cannot hold an `Arc`: C and JNI.
//!
//! A handle contains the index of a slot in a table, and the slot's generation, which counts its
//! reuses. So a lookup fails if the handle was freed, was invented or has another type. Closing
//! during a call, double free and use after free are errors and never crashes. A call clones the
//! `Arc` out of the table and works on the clone.
//!
//! The table belongs to one process, like the runtime. A thread of the parent may have been
//! changing the table during a fork. So a forked child never reads it, and reports `Forked` for
//! each handle of the parent (G9).

use std::any::Any;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use fencelock::engine::process_id;
use fencelock::{Error, ErrorKind, Result};

/// A type that a handle can refer to.
pub trait HandleTarget: Any + Send + Sync {
    /// The name of the type in errors, such as `"lease"`.
    const TYPE_NAME: &'static str;
}

/// The bits of a handle, from the lowest: shard, slot, generation, fork depth. The generation is
/// never 0, so no handle is 0.
const SHARD_BITS: u32 = 4;
const SLOT_BITS: u32 = 24;
const GENERATION_BITS: u32 = 24;

/// The number of shards. Each shard has its own mutex, and each thread adds its handles to one
/// shard. So threads that don't share a handle rarely wait for the same mutex.
const SHARD_COUNT: usize = 1 << SHARD_BITS;

/// The last generation of a slot. The slot is then retired, because a handle must never repeat.
const MAX_GENERATION: u32 = (1 << GENERATION_BITS) - 1;

static TABLE: AtomicPtr<Table> = AtomicPtr::new(ptr::null_mut());

/// Puts a value into the table and returns its handle. The handle is never 0, and never repeats an
/// earlier one.
///
/// # Errors
///
/// `Internal` when 16 million handles are open.
pub fn add<T: HandleTarget>(value: Arc<T>) -> Result<u64> {
    let table = Table::current();
    let index = shard_of_this_thread();
    let found = table.shards[index].lock().unwrap_or_else(PoisonError::into_inner).add(value);
    let (slot, generation) = found.ok_or_else(|| {
        Error::new(ErrorKind::Internal, "too many open handles; free the unused ones")
    })?;
    Ok(HandleFields { fork_depth: table.fork_depth, generation, slot, shard: index }.pack())
}

/// Returns the value of a handle. You can use the value even if another thread frees the handle
/// meanwhile.
///
/// # Errors
///
/// `InvalidArgument` when the handle is 0, was freed, or has another type. `Forked` in a child of
/// the process that made the handle.
pub fn get<T: HandleTarget>(handle: u64) -> Result<Arc<T>> {
    find::<T, _>(handle, |shard, slot, generation| shard.get(slot, generation).cloned())
}

/// Takes the value out of the table. The handle is invalid from then on.
///
/// # Errors
///
/// The errors of [`get`]. After an error, the table is unchanged.
pub fn take<T: HandleTarget>(handle: u64) -> Result<Arc<T>> {
    find::<T, _>(handle, |shard, slot, generation| match shard.get(slot, generation) {
        // A handle of another type stays where it is.
        Some(value) if !(**value).is::<T>() => Some(value.clone()),
        Some(_) => shard.take(slot),
        None => None,
    })
}

/// Returns the number of open handles in this process, for tests of leaks.
#[cfg(any(test, debug_assertions))]
pub fn open_count() -> usize {
    let count = |shard: &Shard| shard.slots.iter().filter(|slot| slot.value.is_some()).count();
    let shards = Table::current().shards.iter();
    shards.map(|shard| count(&shard.lock().unwrap_or_else(PoisonError::into_inner))).sum()
}

type AnyArc = Arc<dyn Any + Send + Sync>;

fn find<T, F>(handle: u64, lookup: F) -> Result<Arc<T>>
where
    T: HandleTarget,
    F: FnOnce(&mut Shard, usize, u32) -> Option<AnyArc>,
{
    let type_name = T::TYPE_NAME;
    if handle == 0 {
        return Err(Error::new(ErrorKind::InvalidArgument, format!("no {type_name} was given")));
    }
    let fields = HandleFields::unpack(handle);
    let table = Table::current();
    if fields.fork_depth != table.fork_depth {
        return Err(Error::new(
            ErrorKind::Forked,
            format!(
                "this {type_name} belongs to the parent of this forked process; connect a new client here"
            ),
        ));
    }
    let shard = &table.shards[fields.shard];
    let mut shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
    let value = lookup(&mut shard, fields.slot, fields.generation);
    drop(shard);
    // The mutex is free again here, because dropping or formatting the value can run any code.
    value.and_then(|value| value.downcast::<T>().ok()).ok_or_else(|| {
        Error::new(
            ErrorKind::InvalidArgument,
            format!("invalid {type_name} handle: it was freed, or has another type"),
        )
    })
}

struct HandleFields {
    fork_depth: u32,
    generation: u32,
    slot: usize,
    shard: usize,
}

impl HandleFields {
    fn pack(&self) -> u64 {
        let above_slot =
            (u64::from(self.fork_depth) << GENERATION_BITS) | u64::from(self.generation);
        let above_shard = (above_slot << SLOT_BITS) | self.slot as u64;
        (above_shard << SHARD_BITS) | self.shard as u64
    }

    fn unpack(handle: u64) -> Self {
        let low = |value: u64, bits: u32| value & ((1 << bits) - 1);
        let above_shard = handle >> SHARD_BITS;
        let above_slot = above_shard >> SLOT_BITS;
        HandleFields {
            fork_depth: (above_slot >> GENERATION_BITS) as u32,
            generation: low(above_slot, GENERATION_BITS) as u32,
            slot: low(above_shard, SLOT_BITS) as usize,
            shard: low(handle, SHARD_BITS) as usize,
        }
    }
}

/// The handles of one process.
struct Table {
    pid: u32,
    /// The number of ancestor processes that had a table. It makes a child's handles differ from
    /// all inherited ones. It gets the bits that the other fields of a handle leave.
    fork_depth: u32,
    shards: [Mutex<Shard>; SHARD_COUNT],
}

impl Table {
    fn current() -> &'static Table {
        let pid = process_id();
        loop {
            let current = TABLE.load(Ordering::Acquire);
            // SAFETY: each pointer in `TABLE` came from a box that is never freed, in this process
            // or in one from which it was forked. Of a table from another process, only the two
            // numbers are read.
            let table = unsafe { current.as_ref() };
            let fork_depth = match table {
                Some(table) if table.pid == pid => return table,
                Some(table) => table.fork_depth.wrapping_add(1) & Self::MAX_FORK_DEPTH,
                None => 0,
            };
            let shards = std::array::from_fn(|_| Mutex::default());
            let new = Box::into_raw(Box::new(Table { pid, fork_depth, shards }));
            let swapped = TABLE.compare_exchange(current, new, Ordering::AcqRel, Ordering::Acquire);
            if swapped.is_err() {
                // SAFETY: another thread of this process was faster, and no other thread has seen
                // `new`.
                drop(unsafe { Box::from_raw(new) });
            }
        }
    }

    const MAX_FORK_DEPTH: u32 = (1 << (u64::BITS - GENERATION_BITS - SLOT_BITS - SHARD_BITS)) - 1;
}

#[derive(Default)]
struct Shard {
    slots: Vec<Slot>,
    free_slots: Vec<u32>,
}

struct Slot {
    generation: u32,
    value: Option<AnyArc>,
}

impl Shard {
    fn add(&mut self, value: AnyArc) -> Option<(usize, u32)> {
        let index = match self.free_slots.pop() {
            Some(index) => index as usize,
            None if self.slots.len() < 1 << SLOT_BITS => {
                self.slots.push(Slot { generation: 0, value: None });
                self.slots.len() - 1
            }
            None => return None,
        };
        let slot = &mut self.slots[index];
        slot.generation += 1;
        slot.value = Some(value);
        Some((index, slot.generation))
    }

    fn get(&self, slot: usize, generation: u32) -> Option<&AnyArc> {
        self.slots.get(slot).filter(|slot| slot.generation == generation)?.value.as_ref()
    }

    fn take(&mut self, index: usize) -> Option<AnyArc> {
        let slot = &mut self.slots[index];
        let value = slot.value.take()?;
        if slot.generation < MAX_GENERATION {
            self.free_slots.push(index as u32);
        }
        Some(value)
    }
}

fn shard_of_this_thread() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static SHARD: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARD_COUNT);
    // A thread that is ending has no thread-locals any more.
    SHARD.try_with(|shard| *shard).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    struct Number(u32);
    impl HandleTarget for Number {
        const TYPE_NAME: &'static str = "number";
    }

    struct OtherType;
    impl HandleTarget for OtherType {
        const TYPE_NAME: &'static str = "other type";
    }

    fn error_message<T>(result: Result<T>) -> String {
        let error = result.err().expect("an error");
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
        error.to_string()
    }

    #[test]
    fn a_handle_finds_its_value_until_it_is_taken() {
        let handle = add(Arc::new(Number(7))).unwrap();
        let during_a_call = get::<Number>(handle).unwrap();
        assert_eq!(take::<Number>(handle).unwrap().0, 7);
        assert_eq!(during_a_call.0, 7);
        assert!(
            error_message(get::<Number>(handle)).contains("invalid number handle: it was freed")
        );
        error_message(take::<Number>(handle));
        let next = add(Arc::new(Number(8))).unwrap();
        assert_ne!(next, handle);
        error_message(get::<Number>(handle));
        assert_eq!(get::<Number>(next).unwrap().0, 8);
        take::<Number>(next).unwrap();
    }

    #[test]
    fn a_handle_of_another_type_is_rejected_and_stays_valid() {
        let handle = add(Arc::new(Number(1))).unwrap();
        assert!(error_message(get::<OtherType>(handle)).contains("another type"));
        error_message(take::<OtherType>(handle));
        assert_eq!(get::<Number>(handle).unwrap().0, 1);
        take::<Number>(handle).unwrap();
    }

    #[test]
    fn an_invented_handle_is_rejected() {
        assert_eq!(error_message(get::<Number>(0)), "no number was given");
        let own = Table::current().fork_depth;
        for invalid in [1, u64::from(u32::MAX), u64::MAX] {
            let fields = HandleFields { fork_depth: own, ..HandleFields::unpack(invalid) };
            error_message(get::<Number>(fields.pack()));
        }
    }

    #[test]
    fn unpacking_and_packing_keeps_all_bits() {
        for handle in [1, 0x1234_5678_9abc_def0, u64::MAX] {
            assert_eq!(HandleFields::unpack(handle).pack(), handle);
        }
    }

    #[test]
    fn a_slot_is_retired_after_its_last_generation() {
        let mut shard = Shard::default();
        let (slot, _) = shard.add(Arc::new(OtherType)).unwrap();
        shard.slots[slot].generation = MAX_GENERATION;
        assert!(shard.take(slot).is_some());
        let (next, generation) = shard.add(Arc::new(OtherType)).unwrap();
        assert_ne!(next, slot);
        assert_eq!(generation, 1);
    }

    #[test]
    fn concurrent_adds_are_unique_and_only_one_take_succeeds() {
        let threads: Vec<_> = (0..20)
            .map(|_| {
                std::thread::spawn(|| {
                    (0..500).map(|n| add(Arc::new(Number(n))).unwrap()).collect::<Vec<_>>()
                })
            })
            .collect();
        let handles: Vec<_> = threads.into_iter().flat_map(|t| t.join().unwrap()).collect();
        assert_eq!(handles.iter().collect::<HashSet<_>>().len(), 20 * 500);
        let handles = Arc::new(handles);
        let threads: Vec<_> = (0..8)
            .map(|_| {
                let handles = handles.clone();
                std::thread::spawn(move || {
                    handles.iter().filter(|handle| take::<Number>(**handle).is_ok()).count()
                })
            })
            .collect();
        let taken: usize = threads.into_iter().map(|t| t.join().unwrap()).sum();
        assert_eq!(taken, 20 * 500);
    }
}
