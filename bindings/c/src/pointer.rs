//! Handles in the form of C pointers, and output parameters.

use std::ptr;
use std::sync::Arc;

use fencelock::{Error, ErrorKind, Result};
use fencelock_shared::handles::{self, HandleTarget};

const _: () = assert!(usize::BITS == 64, "a handle needs the 64 bits of a pointer");

/// A type that C sees only as a pointer, which is never dereferenced.
pub(crate) trait Opaque {
    /// The type of the value behind the pointer.
    type Value: HandleTarget;
}

/// Returns the value behind a pointer.
pub(crate) fn get<T: Opaque>(pointer: *const T) -> Result<Arc<T::Value>> {
    handles::get(pointer.addr() as u64)
}

/// Removes and returns the value behind a pointer, which is invalid from then on.
pub(crate) fn take<T: Opaque>(pointer: *const T) -> Result<Arc<T::Value>> {
    handles::take(pointer.addr() as u64)
}

/// Creates a pointer to a value.
pub(crate) fn new<T: Opaque>(value: T::Value) -> Result<*mut T> {
    from_arc(Arc::new(value))
}

/// Creates a pointer to a value that has other owners too.
pub(crate) fn from_arc<T: Opaque>(value: Arc<T::Value>) -> Result<*mut T> {
    Ok(ptr::without_provenance_mut(handles::add(value)? as usize))
}

/// An output parameter: the address of the caller's variable for a result, or null.
pub(crate) struct OutPtr<T>(*mut T);

impl<T> OutPtr<T> {
    /// # Safety
    ///
    /// While the returned value is used, `pointer` is null, or only this thread writes to it.
    pub(crate) unsafe fn new(pointer: *mut T) -> Self {
        OutPtr(pointer)
    }

    /// Rejects null, and writes `on_failure`, which the caller sees if the call fails.
    ///
    /// # Errors
    ///
    /// `InvalidArgument` if the pointer is null.
    pub(crate) fn required(self, what: &str, on_failure: T) -> Result<Self> {
        if self.0.is_null() {
            return Err(Error::new(
                ErrorKind::InvalidArgument,
                format!("{what} is NULL; pass the address of a variable for the result"),
            ));
        }
        self.write(on_failure);
        Ok(self)
    }

    pub(crate) fn is_null(&self) -> bool {
        self.0.is_null()
    }

    /// Writes a value, unless the pointer is null.
    pub(crate) fn write(&self, value: T) {
        if !self.0.is_null() {
            // SAFETY: the caller of `new` promised that it may be written. It need not be
            // initialised.
            unsafe { self.0.write(value) }
        }
    }
}

impl<T: Opaque> OutPtr<*mut T> {
    pub(crate) fn write_object(&self, value: T::Value) -> Result<()> {
        self.write(new(value)?);
        Ok(())
    }
}
