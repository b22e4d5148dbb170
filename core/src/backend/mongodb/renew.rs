//! Renewals: many leases in one command.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use mongodb::bson::raw::CString;
use mongodb::bson::{RawArrayBuf, RawDocumentBuf, rawdoc};

use super::document::LAYOUT;
use super::{Shared, pipeline};
use crate::error::Result;
use crate::protocol::messages::{LockRequest, RenewReply, Renewal};
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The maximum number of leases in one command.
pub(super) const BATCH: usize = 500;
/// The maximum number of simultaneous commands in one renewal. It leaves connections free for
/// acquires.
const UNDER_WAY: usize = 16;
/// The number of smaller batches that follow a batch with a lost lease.
const PARTS: usize = 8;

type Renewing = Pin<Box<dyn Future<Output = Vec<Result<RenewReply>>> + Send>>;

impl Shared {
    /// Renews the leases, and returns a result for each.
    ///
    /// The server only reports the number of leases that it found. If some are missing, smaller
    /// batches follow, down to single leases. Renewing a lease twice does no harm.
    pub(super) fn renew(self: Arc<Self>, leases: Vec<Renewal>) -> Renewing {
        Box::pin(async move {
            if leases.len() > BATCH {
                return self.renew_parts(&leases, BATCH).await;
            }
            let statements: RawArrayBuf = leases.iter().map(statement).collect();
            let shortest = leases.iter().map(|lease| lease.waiter.ttl).min().unwrap_or_default();
            match self.store.update(statements, self.limit(shortest)).await {
                Ok(found) if found >= leases.len() => {
                    leases.iter().map(|_| Ok(RenewReply::Renewed(Validity::FullTtl))).collect()
                }
                Ok(_) if leases.len() == 1 => vec![Ok(RenewReply::Lost)],
                Ok(_) => self.renew_parts(&leases, leases.len().div_ceil(PARTS)).await,
                Err(fault) => leases.iter().map(|_| Err(self.store.explain(&fault))).collect(),
            }
        })
    }

    async fn renew_parts(
        self: Arc<Self>,
        leases: &[Renewal],
        size: usize,
    ) -> Vec<Result<RenewReply>> {
        let parts: Vec<_> = leases.chunks(size).map(<[Renewal]>::to_vec).collect();
        let results = stream::iter(parts).map(|part| self.clone().renew(part)).buffered(UNDER_WAY);
        results.flat_map(stream::iter).collect().await
    }
}

/// Returns the update for one lease. It changes nothing if the lease has ended.
fn statement(lease: &Renewal) -> RawDocumentBuf {
    let Renewal { waiter, token, ttl } = lease;
    rawdoc! { "q": of_lease(waiter, *token), "u": pipeline::renew(waiter.owner, *ttl) }
}

/// Returns the filter for the document that has this lease.
pub(super) fn of_lease(waiter: &LockRequest, token: Token) -> RawDocumentBuf {
    let lease = format!("h.{}", pipeline::key(waiter.owner));
    let mut filter = rawdoc! {
        "_id": waiter.name.as_str(),
        "v": LAYOUT,
        "$expr": { "$gt": [format!("${lease}.u"), "$$NOW"] },
    };
    if let Ok(path) = CString::try_from(format!("{lease}.t")) {
        filter.append(path, token.get() as i64);
    }
    filter
}
