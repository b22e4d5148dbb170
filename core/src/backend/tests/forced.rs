//! The forced releases of a sequence.

use super::{Lock, Outcome, Poll, Run, compare};

impl Run<'_> {
    pub(super) async fn force_release(&mut self, lock: usize) -> Outcome {
        let Lock { name, record, unclaimed, .. } = &mut self.locks[lock];
        self.calls.push(format!("{name}: force_release"));
        if self.differences.has_own_claim_rules {
            unclaimed.extend(record.holders.iter().filter(|h| h.is_reserved).map(|h| h.token));
        }
        if self.differences.revokes_expired_reservations {
            let shared = || record.holders.iter().filter(|h| h.owner.limit > 1);
            unclaimed.retain(|token| shared().all(|h| h.token != *token));
        }
        let expected = record.force_release(&mut self.context);
        compare(&[expected], self.clients[0].1.force_release(name, None).await)
    }

    /// Passes the token of a current lease, or of any lease that the lock has had.
    pub(super) async fn force_release_lease(&mut self, lock: usize) -> Outcome {
        let Lock { name, record, unclaimed, tokens, .. } = &mut self.locks[lock];
        let current =
            self.rng.choice(Vec::from_iter(record.holders.iter())).map(|holder| holder.token);
        let any = self.rng.choice(tokens.keys()).copied();
        let Some(token) = current.filter(|_| self.rng.bool()).or(any) else { return Ok(()) };
        let Some(&real) = tokens.get(&token) else { return Ok(()) };
        self.calls.push(format!("{name}: force_release of token {token}"));
        let holder = record.holders.iter().find(|holder| holder.token == token);
        let holder = holder.map(|holder| (holder.owner.id, holder.is_reserved));
        let expected = record.force_release_lease(token, &mut self.context);
        if let Some((owner, is_reserved)) = holder.filter(|_| expected) {
            unclaimed
                .extend((is_reserved && self.differences.has_own_claim_rules).then_some(token));
            // Redis leaves a tombstone, which would reject a repeated first request.
            self.waiters.entry(owner).and_modify(|waiter| waiter.mode = Poll);
        }
        compare(&[expected], self.clients[0].1.force_release(name, Some(real)).await)
    }
}
