//! Detaches a lease, and prepares its resume (guarantee G12).
//!
//! A detach is a renewal, after which the client forgets the lease. So a detach that fails changes
//! nothing. A resume is an acquire whose request is a transfer, with the same retries and cleanup.

use super::acquire::LockSpec;
use super::guard::LeaseGuard;
use crate::config::settings::{BackendKind, Settings};
use crate::config::slips::trim_blanks;
use crate::error::{Error, ErrorKind, Result};
use crate::limits::{MAX_DETACHED_BYTES, check_size};
use crate::options::LockOptions;
use crate::protocol::detached::{DetachedLease, checksum};
use crate::protocol::lease::{Event, Limits};
use crate::protocol::messages::{LockRequest, Predecessor};
use crate::runtime::clock::Instant;

impl LeaseGuard {
    pub(crate) async fn detach(&self) -> Result<String> {
        let held = self.leases.first();
        let LockRequest { owner, ref name, ttl, .. } = *held.waiter;
        self.client.check_not_forked()?;
        let scope = scope(&self.client.settings).map_err(|e| e.for_lock(name))?;
        self.check_detachable().map_err(|e| e.for_lock(name))?;
        self.renew_for(ttl).await?;
        // A transaction may have begun during the renewal.
        self.check_detachable().map_err(|e| e.for_lock(name))?;
        if !held.handle(Event::Detach, Instant::now()).found.is_held() {
            return self.check().and(Err(self.lost_error()));
        }
        self.client.registry.unregister(owner);
        // The renewal has confirmed the earlier callers, so a quick resume can't look like a loss.
        if let Some(confirmations) = held.confirmations.get() {
            confirmations.confirm(held.fencing_token);
        }
        let lease = Predecessor { owner, token: held.token, needs_tombstone: held.needs_tombstone };
        let Limits { renew, max_hold, min_hold } = held.machine().deadline.limits(Instant::now());
        let detached = DetachedLease {
            scope,
            lease,
            ttl,
            renew,
            max_hold,
            min_hold,
            group: held.group.clone(),
            name: name.clone(),
        };
        Ok(detached.encode())
    }

    fn check_detachable(&self) -> Result<()> {
        let held = self.leases.first();
        if held.waiter.limit > 1 || self.leases.iter().len() > 1 {
            let message = "only an exclusive lease of one name can be detached";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        if held.is_held() && held.is_pinned() {
            return Err(Error::invalid(
                "a fenced transaction needs the lease until its commit; acquire the lock, run the transaction on the lease, and then detach",
            ));
        }
        Ok(())
    }
}

impl LockSpec {
    /// Returns a lock whose acquire resumes the detached lease. No I/O.
    pub(crate) fn for_resume(text: &str, settings: &Settings) -> Result<Self> {
        let scope = scope(settings)?;
        check_size("the string of the detached lease", text.len(), MAX_DETACHED_BYTES)?;
        // The message leaves out the text, which may be any secret that was passed by mistake.
        let detached = DetachedLease::decode(trim_blanks(text)).ok_or_else(|| {
            Error::invalid("the string isn't a detached lease; pass the result of detach unchanged")
        })?;
        if detached.scope != scope {
            let message = "the lease was detached with another backend, prefix or collection; connect both clients with the same ones";
            return Err(Error::invalid(message).for_lock(&detached.name));
        }
        let mut options = LockOptions::new()
            .ttl(detached.ttl)
            .renew(detached.renew)
            .max_hold(detached.max_hold)
            .min_hold(detached.min_hold);
        options.group = detached.group;
        let mut spec = LockSpec::new([detached.name.as_str()], options, settings)?;
        spec.resumes = Some(detached.lease);
        Ok(spec)
    }
}

/// Returns a hash of the place of a client's locks, or `Unsupported` if its leases can't travel.
///
/// The URL doesn't count, because two clients can reach one server under different addresses.
fn scope(settings: &Settings) -> Result<u32> {
    match settings.backend_kind {
        BackendKind::Memory => Ok(checksum("memory")),
        BackendKind::Redis => Ok(checksum(&format!("redis {}", settings.prefix))),
        BackendKind::MongoDb => Ok(checksum(&format!("mongodb {}", settings.collection))),
        other => Err(Error::new(
            ErrorKind::Unsupported,
            format!("detach and resume are not supported by {other}; use Redis or MongoDB"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ClientOptions;

    /// A later version must resume the strings that still wait in a queue.
    #[test]
    fn g12_the_scope_is_stable() {
        for (kind, options, expected) in [
            (BackendKind::Redis, ClientOptions::new(), 0x9208_08f0),
            (BackendKind::Redis, ClientOptions::new().prefix("shop:"), 0x1802_d27e),
            (BackendKind::MongoDb, ClientOptions::new(), 0x755a_8751),
            (BackendKind::MongoDb, ClientOptions::new().collection("shop.leases"), 0xa635_32cc),
        ] {
            assert_eq!(scope(&options.into_settings(kind).unwrap()).unwrap(), expected, "{kind}");
        }
    }
}
