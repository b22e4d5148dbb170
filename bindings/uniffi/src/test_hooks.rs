//! Failures that tests request by inspecting special names. An optimised build doesn't have them.
//!
//! The hooks export nothing, so the Kotlin code that one build generates fits every other build.

use fencelock::{Error, ErrorKind};

use crate::call::run;
use crate::error::FencelockError;

/// Panics for the name `fail_for_test/panic`. For `fail_for_test/INDEX`, fails with the kind of
/// error that has this index, and with the kind's code as the message.
pub(crate) async fn fail_on_request(name: &str) -> Result<(), FencelockError> {
    let Some(request) = name.strip_prefix("fail_for_test/") else { return Ok(()) };
    if request == "panic" {
        return run(async { panic!("asked for by a test") }).await;
    }
    match request.parse().ok().and_then(|index: usize| ErrorKind::ALL.get(index)) {
        Some(kind) => Err(Error::new(*kind, kind.code()).into()),
        None => Ok(()),
    }
}
