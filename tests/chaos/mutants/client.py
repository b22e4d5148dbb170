"""Of the client's side, which all backends share. Each is a name, then file, old text, new text, and so on."""

CORE = "core/src/"

MUTANTS = [
    # The client's side.
    (
        "client: deadline of a grant from its reply",
        CORE + "protocol/waiter.rs",
        "validity.deadline(sent, self.config.ttl);",
        "validity.deadline(now, self.config.ttl);",
    ),
    (
        "client: a grant past its deadline is a lease",
        CORE + "protocol/waiter.rs",
        "if !left.is_zero() {",
        "if true {",
    ),
    (
        "client: deadline from the arrival of the push",
        CORE + "protocol/waiter.rs",
        "let deadline = deadline(sent, window);",
        "let deadline = deadline(now, window);",
    ),
    (
        "client: deadline from an unanswered attempt",
        CORE + "protocol/waiter.rs",
        "            self.owner.in_flight = Some((mode, now));\n",
        "            self.owner.in_flight = Some((mode, now));\n"
        "            if let Some(queued) = &mut self.owner.queued {\n"
        "                queued.0 = now;\n            }\n",
    ),
    (
        "client: a push counts for the ttl",
        CORE + "protocol/waiter.rs",
        "let window = claim_window(self.config.ttl);",
        "let window = self.config.ttl;",
    ),
    (
        "client: a push below min_token counts",
        CORE + "protocol/waiter.rs",
        ".filter(|token| token.get() >= queued.min_token)",
        "",
    ),
    (
        "client: a claim is returned however little is left",
        CORE + "protocol/waiter.rs",
        "if now.until(deadline) < window / 3 {",
        "if now >= deadline {",
    ),
    (
        "client: no poll",
        CORE + "protocol/waiter.rs",
        "_ => interval + self.owner.jitter,",
        "_ => Duration::from_secs(3600),",
    ),
    (
        "client: no margin",
        CORE + "protocol/timing.rs",
        "period / 100 + Duration::from_millis(2)",
        "period - period",
    ),
    (
        "client: deadline of a renewal from its reply",
        CORE + "leases/registry.rs",
        "held.extend(held.waiter.ttl, sent, validity, now);",
        "held.extend(held.waiter.ttl, now, validity, now);",
    ),
    (
        "client: a short renewal does not cover the deadline",
        CORE + "leases/held_lease.rs",
        "if is_deadline_later { ttl_until(self.deadline()) } else { ttl }",
        "ttl",
    ),
    (
        "client: work continues after the loss",
        CORE + "lease.rs",
        "() = lease.lost() => Err(lease.0.lost_error().into()),",
        "() = std::future::pending() => Err(lease.0.lost_error().into()),",
    ),
    (
        "client: a late renewal revives",
        CORE + "leases/held_lease.rs",
        "if self.state_at(now) == LeaseState::Held {\n            self.deadline.fetch_max",
        "if self.state.swap(0, Ordering::AcqRel) < 9 {\n            self.deadline.fetch_max",
    ),
    (
        "client: the reply Lost does not end the lease",
        CORE + "leases/registry.rs",
        "                held.mark_lost(LossReason::Revoked);\n                now\n",
        "                now\n",
    ),
    (
        "client: no tombstone after an unanswered request",
        CORE + "protocol/waiter.rs",
        "        if mode != AcquireMode::Poll {\n            self.owner.leftover = Leftover::Unanswered;\n        }\n",
        "",
        CORE + "leases/release.rs",
        "let tombstone = tombstone || !has_reply;",
        "let _ = has_reply;",
    ),
    (
        "client: a cancelled wait withdraws nothing",
        CORE + "leases/release.rs",
        "let reply = release_loop.run(&client, &LastError::default()).await;",
        "let _ = release_loop;\n            let reply = Ok(ReleaseReply::Lost);",
    ),
    (
        "client: the other names stay held when one is lost",
        CORE + "leases/lease_set.rs",
        "if leases.ended().await == LeaseEnd::Lost {",
        "if leases.ended().await == LeaseEnd::Released {",
    ),
    (
        "client: a lease over several names is held while one of them is",
        CORE + "leases/lease_set.rs",
        "self.0.iter().all(|held| held.is_held())",
        "self.0.iter().any(|held| held.is_held())",
    ),
    (
        "client: min_hold counts from the release",
        CORE + "leases/held_lease.rs",
        "self.min_hold_expiry.load(Ordering::Acquire)",
        "now.plus(Duration::from_secs(9)).as_nanos()",
    ),
    (
        "client: an attempt at several names starts a cooldown of the first ones",
        CORE + "leases/acquire.rs",
        ".max_hold(None).min_hold(None)",
        ".max_hold(None)",
    ),
    ("client: each renewal adds a margin", CORE + "leases/held_lease.rs", ".min(wanted)", ""),
    (
        "client: a renewal asks for time beyond max_hold",
        CORE + "leases/held_lease.rs",
        "ttl_until(self.max_hold_expiry)",
        "ttl",
    ),
    (
        "client: a late request shortens a lease in the table",
        CORE + "protocol/table.rs",
        "holder.until.max(now.plus(requester.ttl))",
        "now.plus(requester.ttl)",
    ),
    (
        "client: min_hold in a file ignores a reboot",
        CORE + "backend/file/text.rs",
        "now.rebase_cooldowns(&mut record, written);",
        "let _ = written;",
    ),
]
