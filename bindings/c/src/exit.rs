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
static RELEASE: extern "C" fn() = exit::close_all;

/// Registers the release while the library loads, because other systems have no later destructors.
/// On Windows, this section also precedes the C++ constructors of a static program.
#[cfg(any(target_vendor = "apple", windows))]
#[used]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func,mod_init_funcs"))]
#[cfg_attr(windows, unsafe(link_section = ".CRT$XCL"))]
static RELEASE: extern "C" fn() = exit::release_after_later_handlers;

pub(crate) fn release_at_exit() {
    // Without a reference, the linker would leave the pointer out of a static program.
    std::hint::black_box(&RELEASE);
    exit::register(exit::begin_exit);
}
