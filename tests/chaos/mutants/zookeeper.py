"""Of the nodes of ZooKeeper. Each is a name, then file, old text, new text, and so on."""

ZOOKEEPER = "core/src/backend/zookeeper/"

MUTANTS = [
    # ZooKeeper: until when a session lives.
    ("zookeeper: the deadline is renewed by reads", ZOOKEEPER + "session.rs",
           "        self.client.list_children(path).map(|result| Ok(result?)).boxed()",
           "        let sent = Instant::now();\n"
           "        self.client.list_children(path).map(move |result| {\n"
           "            *READ.lock().map_err(|_| Fault::Ended)? = Some(sent);\n            Ok(result?)\n        }).boxed()",
           ZOOKEEPER + "session.rs", "    (Duration::from_millis(200), Duration::from_secs(2));\n",
           "    (Duration::from_millis(200), Duration::from_secs(2));\n"
           "pub(super) static READ: std::sync::Mutex<Option<Instant>> = std::sync::Mutex::new(None);\n",
           ZOOKEEPER + "heartbeat.rs", "        locked(&self.stamps).deadline()\n",
           "        let mut stamps = locked(&self.stamps);\n"
           "        if let Some(read) = *locked(&super::session::READ) {\n            stamps.answered(read);\n        }\n"
           "        stamps.deadline()\n"),
    ("zookeeper: the deadline is renewed by sync", ZOOKEEPER + "session.rs",
           "        self.client.sync(path).map(|result| Ok(result?)).boxed()",
           "        let sent = Instant::now();\n"
           "        self.client.sync(path).map(move |result| {\n"
           "            *SYNCED.lock().map_err(|_| Fault::Ended)? = Some(sent);\n            Ok(result?)\n        }).boxed()",
           ZOOKEEPER + "session.rs", "    (Duration::from_millis(200), Duration::from_secs(2));\n",
           "    (Duration::from_millis(200), Duration::from_secs(2));\n"
           "pub(super) static SYNCED: std::sync::Mutex<Option<Instant>> = std::sync::Mutex::new(None);\n",
           ZOOKEEPER + "heartbeat.rs", "        locked(&self.stamps).deadline()\n",
           "        let mut stamps = locked(&self.stamps);\n"
           "        if let Some(read) = *locked(&super::session::SYNCED) {\n            stamps.answered(read);\n        }\n"
           "        stamps.deadline()\n"),
    ("zookeeper: a beat is a sync", ZOOKEEPER + "heartbeat.rs",
           "match self.session.delete(&nobody).await {", "match self.session.sync(&nobody).await {",
           ZOOKEEPER + "heartbeat.rs", "match self.session.check(&paths).await {",
           "match self.session.sync(paths[0]).await.map_err(|fault| (None, fault)) {"),
    ("zookeeper: the deadline counts from the last write", ZOOKEEPER + "deadline.rs",
           "deadline(self.base, self.timeout).min(deadline(self.last, self.ttl))",
           "deadline(self.last.max(self.base), self.timeout).min(deadline(self.last, self.ttl))"),
    ("zookeeper: two stamps may be close together", ZOOKEEPER + "deadline.rs",
           "self.timeout / 4\n    }\n\n    /// Records the answer", "self.timeout / 64\n    }\n\n    /// Records the answer"),
    ("zookeeper: a ttl shorter than the session does not count", ZOOKEEPER + "deadline.rs",
           "deadline(self.base, self.timeout).min(deadline(self.last, self.ttl))",
           "deadline(self.base, self.timeout)"),
    ("zookeeper: a session lives from its answer", ZOOKEEPER + "session.rs",
           "let session = Session { client, opened, acls };",
           "let _ = opened;\n        let session = Session { client, opened: Instant::now(), acls };"),
    ("zookeeper: a write counts from its answer", ZOOKEEPER + "heartbeat.rs",
           "locked(&self.stamps).answered(sent);",
           "let _ = sent;\n        locked(&self.stamps).answered(Instant::now());"),
    ("zookeeper: a write whose reply was lost counts", ZOOKEEPER + "error.rs",
           "matches!(self, Fault::NoNode | Fault::NodeExists | Fault::NoAuth)",
           "matches!(self, Fault::NoNode | Fault::NodeExists | Fault::NoAuth | Fault::ReplyLost)"),
    ("zookeeper: granted without a look at the deadline", ZOOKEEPER + "heartbeat.rs",
           "if Instant::now().until(deadline) >= period {", "if period >= Duration::ZERO {"),
    ("zookeeper: no beats", ZOOKEEPER + "heartbeat.rs",
           "() = tokio::time::sleep(wait), if is_up => true,",
           "() = tokio::time::sleep(wait * 1_000), if is_up => true,"),
    ("zookeeper: a beat does not extend the leases", ZOOKEEPER + "heartbeat.rs",
           "            self.events.extended(seat.owner(), deadline);\n", "            let _ = (seat, deadline);\n"),
    ("zookeeper: a node that somebody deleted is not told", ZOOKEEPER + "heartbeat.rs",
           "                    if fault == Fault::NoNode {\n                        self.vanished(seat);\n                    }\n",
           "                    let _ = (fault, seat);\n"),
    ("zookeeper: one deleted node ends the whole beat", ZOOKEEPER + "heartbeat.rs",
           "Err((Some(index), fault)) if index < seats.len() => {",
           "Err((Some(index), fault)) if index > seats.len() => {"),
    # Whose node it is, and whose turn.
    ("zookeeper: an owner id is carried to a new session", ZOOKEEPER + "create.rs",
           "                Some(node) if node.owner == session.id() => Found::Ours(path, node),",
           "                Some(node) if node.owner != 0 => Found::Ours(path, node),"),
    ("zookeeper: a created node's session is not checked", ZOOKEEPER + "create.rs",
           "if node.owner != session.id() {", "if node.owner == 0 {"),
    ("zookeeper: another session after a reconnect is accepted", ZOOKEEPER + "heartbeat.rs",
           "if present.is_empty() && !missing.is_empty() {", "if present.is_empty() && missing.len() > 9_999 {",
           ZOOKEEPER + "heartbeat.rs", "        missing.into_iter().for_each(|seat| self.vanished(seat));\n", ""),
    ("zookeeper: the list is sent before the create", ZOOKEEPER + "create.rs",
           "            let created = session.create(&prefix, &note);\n"
           "            let (created, listed) = join(created, session.list(self.directory)).await;\n",
           "            let listing = session.list(self.directory);\n"
           "            let (created, listed) = join(session.create(&prefix, &note), listing).await;\n"
           "            let listed = match (&created, listed) {\n"
           "                (Ok((path, _)), Ok(mut children)) => {\n"
           "                    children.extend(path.rsplit('/').next().map(str::to_owned));\n"
           "                    Ok(children)\n                }\n"
           "                (_, listed) => listed,\n            };\n"),
    ("zookeeper: granted when the predecessor vanished, whatever its rank", ZOOKEEPER + "node.rs",
           "                        return Turn::Refused(fault);\n                    }\n                    // A deleted node",
           "                        return Turn::Refused(fault);\n                    }\n"
           "                    if !path.is_empty() {\n                        return Turn::Granted;\n                    }\n"
           "                    // A deleted node"),
    ("zookeeper: turns go by name", ZOOKEEPER + "sequence.rs",
           "Some((sequence(&child)?, child))", "Some((sequence(&child)?.min(0), child))"),
    ("zookeeper: a number close to the end of the counter holds", ZOOKEEPER + "sequence.rs",
           "END: u32 = 2_000_000_000", "END: u32 = u32::MAX"),
    ("zookeeper: the sequence is the token", ZOOKEEPER + "node.rs",
           "u64::try_from(node.created).ok().and_then(Token::new)",
           "super::sequence::sequence(&path).and_then(|n| u64::try_from(n).ok()).map(|n| n + 1).and_then(Token::new)"),
    ("zookeeper: children that are no waiters count", ZOOKEEPER + "sequence.rs",
           "Some((sequence(&child)?, child))", "Some((sequence(&child).unwrap_or(0), child))"),
    ("zookeeper: a try stays in the queue", ZOOKEEPER + "node.rs",
           "Rank::Behind(_) if self.mode == AcquireMode::Try => return Turn::Busy,",
           "Rank::Behind(_) if self.mode == AcquireMode::Try && path.is_empty() => return Turn::Busy,"),
    # What a lost or cancelled request leaves behind.
    ("zookeeper: a cancel deletes nothing", ZOOKEEPER + "node.rs",
           "        let outcome = self.leave(&path).await;\n",
           "        let outcome = match &after {\n            None if !self.seat.is_granted() => Ok(ReleaseReply::Lost),\n            _ => self.leave(&path).await,\n        };\n"),
    ("zookeeper: a cancelled create is forgotten", ZOOKEEPER + "create.rs",
           "            let (created, listed) = join(created, session.list(self.directory)).await;\n",
           "            let both = join(created, session.list(self.directory));\n"
           "            let (created, listed) = tokio::select! {\n"
           "                both = both => both,\n"
           "                () = async { while !self.seat.is_leaving() { self.pause().await } } => return Ok(None),\n            };\n"),
    ("zookeeper: a lost create is not looked for", ZOOKEEPER + "create.rs",
           "Err(Fault::ReplyLost) => match self.find(&name).await? {",
           "Err(Fault::ReplyLost) => match Some(Found::Nothing).map_or(self.find(&name).await?, |f| f) {"),
    ("zookeeper: a lost create ends the wait", ZOOKEEPER + "create.rs",
           "                    Found::Nothing => {}\n", "                    Found::Nothing => return Ok(None),\n"),
    ("zookeeper: looked for without sync", ZOOKEEPER + "create.rs",
           "            let synced = session.sync(self.directory);\n"
           "            let (synced, listed) = join(synced, session.list(self.directory)).await;\n",
           "            let (synced, listed) = (Ok(()), session.list(self.directory).await);\n"),
    ("zookeeper: a release is not repeated after a lost reply", ZOOKEEPER + "node.rs",
           "Err(Fault::ReplyLost) => self.pause().await,\n                Err(Fault::Ended)",
           "Err(Fault::ReplyLost) => return Ok(ReleaseReply::Released),\n                Err(Fault::Ended)"),
    ("zookeeper: a repeated release says lost", ZOOKEEPER + "node.rs",
           "self.seat.tried_in_time.fetch_or(in_time, Ordering::AcqRel);", "in_time && false;"),
    ("zookeeper: a release of a node that is gone says released", ZOOKEEPER + "node.rs",
           "return Ok(if tried_before { ReleaseReply::Released } else { ReleaseReply::Lost });",
           "let _ = tried_before;\n                    return Ok(ReleaseReply::Released);"),
    # Wake-ups.
    ("zookeeper: the predecessor is found gone, and waited for all the same", ZOOKEEPER + "node.rs",
           "                Ok((false, _)) => return Ok(()),\n", "                Ok((false, watch)) => watch,\n"),
    ("zookeeper: no new look at the predecessor after a reconnect", ZOOKEEPER + "node.rs",
           "_ = reconnects.changed() => false,", "_ = reconnects.changed(), if path.is_empty() => false,"),
    ("zookeeper: a grant is not told", ZOOKEEPER + "node.rs",
           "        if is_news {\n            events.changed(self.owner());\n        }\n", "        let _ = (is_news, events);\n"),
    ("zookeeper: the end of the session is not told to the holder", ZOOKEEPER + "node.rs",
           "                events.revoked(seat.owner());\n            }\n            seat.stand(Standing::Gone, events);",
           "            }\n            seat.stand(Standing::Gone, events);"),
    # Nodes.
    ("zookeeper: the lock's node is not made anew", ZOOKEEPER + "create.rs",
           "ROUNDS: u32 = 5", "ROUNDS: u32 = 1"),
    ("zookeeper: the right to delete is not looked for", ZOOKEEPER + "create.rs",
           "if !self.keeper.may_delete_in(self.directory) {", "if self.directory.is_empty() {"),
    ("zookeeper: emoji are not escaped", ZOOKEEPER + "escape.rs", "0xd800..=0xf8ff | 0xfff0..)", "0xd800..=0xf8ff | 0xfff0..=0xffff)"),
    # Leases next to each other.
    ("zookeeper: limits: only the nearest node is watched", ZOOKEEPER + "sequence.rs",
     "saturating_sub(least as usize)", "saturating_sub(1)"),
    ("zookeeper: limits: one watch less than needed", ZOOKEEPER + "sequence.rs",
     "saturating_sub(least as usize)", "saturating_sub((least as usize - 1).max(1))"),
    ("zookeeper: limits: the smallest one is not watched", ZOOKEEPER + "sequence.rs",
     "if least < mine\n", "if least > mine\n"),
    ("zookeeper: limits: those of the others are ignored", ZOOKEEPER + "sequence.rs",
     "least = least.min(limit(child));", "least = limit(child);"),
    ("zookeeper: limits: a reader passes a writer that waits", ZOOKEEPER + "sequence.rs",
     "        least = least.min(limit(child));\n        *before < least as usize\n",
     "        let holds = *before < least.min(limit(child)) as usize;\n"
     "        least = if holds { least.min(limit(child)) } else { least };\n        holds\n",
     ZOOKEEPER + "sequence.rs", "take_while(holds)", "filter(holds)"),
    ("zookeeper: limits: a name without a mark has none", ZOOKEEPER + "layout.rs",
     "        None => 1,\n", "        None => NO_LIMIT,\n"),
    ("zookeeper: long timeouts don't wait for a stalled server",
     "core/src/backend/zookeeper/session.rs", "most.max(self.patience)", "most"),
]
