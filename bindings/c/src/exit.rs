//! Releases all leases at the exit of the process, after the program's own exit functions.
//!
//! Exit functions and the destructors of C++ run in the reverse order of their registration, so
//! the older ones run after fencelock's. Such a function may join a thread that works under a lock.

use fencelock_shared::exit;

/// Runs after all exit functions. A priority above the default puts it before the destructor of
/// the TLS library, at least with lld, so that a release can still open a connection.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(link_section = ".fini_array.65537")]
static DESTRUCTOR: extern "C" fn() = exit::close_all;

pub(crate) fn release_at_exit() {
    #[cfg(target_os = "linux")]
    {
        // Without a reference, the linker would leave the destructor out of a static program.
        std::hint::black_box(&DESTRUCTOR);
        exit::register(exit::begin_exit);
    }
    #[cfg(not(target_os = "linux"))]
    exit::release_at_exit();
}
