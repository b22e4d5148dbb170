//! The exit of a JVM, for Java and Kotlin.
//!
//! In an orderly exit, HotSpot stops all Java threads, and then runs the exit handlers on a thread
//! that isn't one of them. Up to Java 17, `-XX:+ExitOnOutOfMemoryError` runs them on the Java thread
//! that ran out of memory, and the other threads continue under their locks. That can also happen
//! during the shutdown hooks, when the handler is already registered.

use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::OnceLock;

use crate::exit;

const JNI_OK: i32 = 0;
const JNI_VERSION_1_8: i32 = 0x0001_0008;

/// JNI's `JavaVM *`.
type JavaVm = *const *const InvokeInterface;

/// The start of JNI's `JNIInvokeInterface`.
#[repr(C)]
struct InvokeInterface {
    _unused: [*const c_void; 6],
    get_env: unsafe extern "system" fn(JavaVm, *mut *mut c_void, i32) -> i32,
}

/// JNI's `JNI_GetCreatedJavaVMs`.
type GetCreatedVms = unsafe extern "system" fn(*mut JavaVm, i32, *mut i32) -> i32;

static GET_CREATED_VMS: OnceLock<GetCreatedVms> = OnceLock::new();

/// Works like [`exit::release_at_exit`], unless the exit leaves the Java threads running.
///
/// `vm_name` is the system property `java.vm.name`. Only HotSpot's exits can be told apart, because
/// other JVMs may also run an orderly exit on a Java thread.
pub fn release_at_exit(vm_name: &str) {
    let is_hotspot = vm_name.starts_with("OpenJDK") || vm_name.contains("HotSpot");
    if is_hotspot && let Some(function) = find_get_created_vms() {
        let _ = GET_CREATED_VMS.set(function);
    }
    exit::register(close_all_if_orderly);
}

extern "C" fn close_all_if_orderly() {
    if !is_java_thread() {
        exit::close_all();
    }
}

fn is_java_thread() -> bool {
    let Some(get_created_vms) = GET_CREATED_VMS.get() else { return false };
    let (mut vm, mut count, mut env) = (std::ptr::null(), 0, null_mut());
    // SAFETY: JNI allows both calls on any thread, and HotSpot is never unloaded. `vm` is only read
    // after the first call has written it.
    unsafe {
        get_created_vms(&raw mut vm, 1, &raw mut count) == JNI_OK
            && count > 0
            && ((**vm).get_env)(vm, &raw mut env, JNI_VERSION_1_8) == JNI_OK
    }
}

#[cfg(unix)]
fn find_get_created_vms() -> Option<GetCreatedVms> {
    // SAFETY: the name ends with NUL, and the result is null or a function of this type.
    unsafe {
        let address = libc::dlsym(libc::RTLD_DEFAULT, c"JNI_GetCreatedJavaVMs".as_ptr());
        std::mem::transmute::<*mut c_void, Option<GetCreatedVms>>(address)
    }
}

#[cfg(windows)]
fn find_get_created_vms() -> Option<GetCreatedVms> {
    use windows_sys::Win32::System::LibraryLoader::{GetModuleHandleA, GetProcAddress};

    type Unknown = unsafe extern "system" fn() -> isize;
    // SAFETY: both names end with NUL, and the function has this type.
    unsafe {
        let library = GetModuleHandleA(c"jvm.dll".as_ptr().cast());
        let function = GetProcAddress(library, c"JNI_GetCreatedJavaVMs".as_ptr().cast())?;
        Some(std::mem::transmute::<Unknown, GetCreatedVms>(function))
    }
}
