//! The WebAssembly module of the package. It runs the core on a JavaScript host, and decides
//! nothing. `lib/instance.js` is the other side of this interface.
//!
//! JavaScript writes its input to the memory that [`input`] returns, and then calls another export.
//! Calls and their results are JSON. An import never calls an export, so nothing is re-entered.
#![cfg(target_family = "wasm")]

mod calls;
mod executor;
mod host;
mod socket;

use std::cell::RefCell;

use fencelock::{Error, ErrorKind};
use fencelock_shared::model::to_float_millis;
use fencelock_shared::subscriber::{self, Severity};
use serde_json::{Value, json};

#[link(wasm_import_module = "host")]
unsafe extern "C" {
    /// Passes on the JSON result of the current export.
    safe fn reply(json: *const u8, length: usize);
    safe fn warn(is_bug: bool, text: *const u8, length: usize);
    /// Passes on the message of a panic. The instance traps right afterwards.
    safe fn panicked(text: *const u8, length: usize);
}

thread_local! {
    static INPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Prepares a new instance.
#[unsafe(no_mangle)]
extern "C" fn start() {
    fencelock::host::install(&host::JavaScript);
    subscriber::install(|severity, text| {
        warn(severity == Severity::Error, text.as_ptr(), text.len())
    });
    std::panic::set_hook(Box::new(|panic| {
        let text = panic.to_string();
        panicked(text.as_ptr(), text.len());
    }));
}

/// Returns room for the input of the next export.
#[unsafe(no_mangle)]
extern "C" fn input(length: usize) -> *mut u8 {
    INPUT.with_borrow_mut(|input| {
        *input = vec![0; length];
        input.as_mut_ptr()
    })
}

/// Makes the call in the input, and replies with `{value}` or `{error}`.
#[unsafe(no_mangle)]
extern "C" fn call() {
    let call = serde_json::from_slice(&INPUT.take())
        .map_err(|error| Error::new(ErrorKind::Internal, format!("a call is malformed: {error}")));
    send(&calls::outcome(call.and_then(calls::make)));
}

/// Passes an event to a socket. The input has its bytes or its error message.
#[unsafe(no_mangle)]
extern "C" fn socket_event(socket: u32, kind: u32) {
    socket::deliver(socket, kind, INPUT.take());
}

/// Runs all tasks that can continue. Replies with the calls that have ended, and with the
/// milliseconds until the next timer.
#[unsafe(no_mangle)]
extern "C" fn turn() {
    let delay = executor::run_until_stalled();
    send(&json!({ "ended": calls::take_ended(), "delay": delay.map(to_float_millis) }));
}

fn send(value: &Value) {
    let json = value.to_string();
    reply(json.as_ptr(), json.len());
}
