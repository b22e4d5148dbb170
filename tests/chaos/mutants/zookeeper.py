"""Of the nodes of ZooKeeper. Each is a name, then file, old text, new text, and so on."""

ZOOKEEPER = "core/src/backend/zookeeper/"

MUTANTS = [
    # Session deadlines.
    ("zookeeper: the deadline is renewed by reads", ZOOKEEPER + "session.rs",
           "self.connection().client.list_children(path).await",
           "let sent = Instant::now();\n"
           "let reply = self.connection().client.list_children(path).await;\n"
           "*lock_mutex(&READ) = Some(sent);\nreply",
           ZOOKEEPER + "session.rs", "const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);\n",
           "const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);\n"
           "pub(super) static READ: std::sync::Mutex<Option<Instant>> = std::sync::Mutex::new(None);\n",
           ZOOKEEPER + "heartbeat.rs", "        lock_mutex(&self.tracker).deadline()\n",
           "        let mut tracker = lock_mutex(&self.tracker);\n"
           "        if let Some(read) = *lock_mutex(&super::session::READ) {\n            tracker.record_write(read);\n        }\n"
           "        tracker.deadline()\n"),
    ("zookeeper: the deadline is renewed by sync", ZOOKEEPER + "session.rs",
           "self.connection().client.sync(path).await",
           "let sent = Instant::now();\n"
           "let reply = self.connection().client.sync(path).await;\n"
           "*lock_mutex(&SYNCED) = Some(sent);\nreply",
           ZOOKEEPER + "session.rs", "const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);\n",
           "const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);\n"
           "pub(super) static SYNCED: std::sync::Mutex<Option<Instant>> = std::sync::Mutex::new(None);\n",
           ZOOKEEPER + "heartbeat.rs", "        lock_mutex(&self.tracker).deadline()\n",
           "        let mut tracker = lock_mutex(&self.tracker);\n"
           "        if let Some(read) = *lock_mutex(&super::session::SYNCED) {\n            tracker.record_write(read);\n        }\n"
           "        tracker.deadline()\n"),
    ("zookeeper: a heartbeat is a sync", ZOOKEEPER + "heartbeat.rs",
           "match self.session.delete(&missing_node).await {", "match self.session.sync(&missing_node).await {",
           ZOOKEEPER + "heartbeat.rs", "match self.session.check_nodes_exist(&paths).await {",
           "match self.session.sync(paths[0]).await.map_err(|error| (None, error)) {"),
    ("zookeeper: the deadline counts from the last write", ZOOKEEPER + "deadline.rs",
           "deadline(self.timeout_start, self.timeout).min(deadline(self.last_write, self.ttl))",
           "deadline(self.last_write.max(self.timeout_start), self.timeout).min(deadline(self.last_write, self.ttl))"),
    ("zookeeper: two writes may be close together", ZOOKEEPER + "deadline.rs",
           "self.timeout / 4\n    }\n\n    /// Records an", "self.timeout / 64\n    }\n\n    /// Records an"),
    ("zookeeper: a ttl shorter than the session does not count", ZOOKEEPER + "deadline.rs",
           "deadline(self.timeout_start, self.timeout).min(deadline(self.last_write, self.ttl))",
           "deadline(self.timeout_start, self.timeout)"),
    ("zookeeper: a session counts from its reply", ZOOKEEPER + "session.rs",
           "let session = Session { connection, state, requested_at, acls };",
           "let _ = requested_at;\n        let session = Session { connection, state, requested_at: Instant::now(), acls };"),
    ("zookeeper: a write counts from its reply", ZOOKEEPER + "heartbeat.rs",
           "lock_mutex(&self.tracker).record_write(sent);",
           "let _ = sent;\n        lock_mutex(&self.tracker).record_write(Instant::now());"),
    ("zookeeper: a write whose reply was lost counts", ZOOKEEPER + "error.rs",
           "matches!(self, RequestError::NoNode | RequestError::NodeExists | RequestError::NoAuth)",
           "matches!(self, RequestError::NoNode | RequestError::NodeExists | RequestError::NoAuth | RequestError::ReplyLost)"),
    ("zookeeper: granted without checking the deadline", ZOOKEEPER + "heartbeat.rs",
           "if Instant::now().until(deadline) >= needed {", "if needed >= Duration::ZERO {"),
    ("zookeeper: no heartbeats", ZOOKEEPER + "heartbeat.rs",
           "() = tokio::time::sleep(wait), if is_up => true,",
           "() = tokio::time::sleep(wait * 1_000), if is_up => true,"),
    ("zookeeper: a heartbeat does not extend the leases", ZOOKEEPER + "heartbeat.rs",
           "            self.events.on_lease_extended(node.owner(), deadline);\n", "            let _ = (node, deadline);\n"),
    ("zookeeper: an externally deleted node is not reported", ZOOKEEPER + "heartbeat.rs",
           "                    if error == RequestError::NoNode {\n                        self.revoke_lease_of_deleted_node(node);\n                    }\n",
           "                    let _ = (error, node);\n"),
    ("zookeeper: one deleted node fails the whole heartbeat", ZOOKEEPER + "heartbeat.rs",
           "Err((Some(index), error)) if index < nodes.len() => {",
           "Err((Some(index), error)) if index > nodes.len() => {"),
    # Node ownership and queue order.
    ("zookeeper: an owner id is carried to a new session", ZOOKEEPER + "create.rs",
           "Some(stat) if stat.ephemeral_owner == session.id() =>",
           "Some(stat) if stat.ephemeral_owner != 0 =>"),
    ("zookeeper: a created node's session is not checked", ZOOKEEPER + "create.rs",
           "if stat.ephemeral_owner != session.id() {", "if stat.ephemeral_owner == 0 {"),
    ("zookeeper: another session after a reconnect is accepted", ZOOKEEPER + "connection.rs",
           "connection.client.session_id() != id =>", "connection.client.session_id() != id && id.0 == 0 =>"),
    ("zookeeper: the list is sent before the create", ZOOKEEPER + "create.rs",
           "            let created = session.create(&prefix, &data);\n"
           "            let (created, listed) = join(created, session.list(self.directory)).await;\n",
           "            let listing = session.list(self.directory);\n"
           "            let (created, listed) = join(session.create(&prefix, &data), listing).await;\n"
           "            let listed = match (&created, listed) {\n"
           "                (Ok((path, _)), Ok(mut children)) => {\n"
           "                    children.extend(path.rsplit('/').next().map(str::to_owned));\n"
           "                    Ok(children)\n                }\n"
           "                (_, listed) => listed,\n            };\n"),
    ("zookeeper: granted as soon as the predecessor is deleted", ZOOKEEPER + "node.rs",
           "                        return WaitOutcome::Rejected(error);\n                    }\n                    // List the children",
           "                        return WaitOutcome::Rejected(error);\n                    }\n"
           "                    if !path.is_empty() {\n                        return WaitOutcome::Granted;\n                    }\n"
           "                    // List the children"),
    ("zookeeper: waiters are ordered by name", ZOOKEEPER + "sequence.rs",
           "Some((sequence_number(&child)?, child))", "Some((sequence_number(&child)?.min(0), child))"),
    ("zookeeper: a number close to the end of the counter holds", ZOOKEEPER + "sequence.rs",
           "SEQUENCE_LIMIT: u32 = 2_000_000_000", "SEQUENCE_LIMIT: u32 = u32::MAX"),
    ("zookeeper: the sequence is the token", ZOOKEEPER + "node.rs",
           "stat.token()",
           "super::sequence::sequence_number(&path).and_then(|n| u64::try_from(n).ok()).map(|n| n + 1).and_then(Token::new)"),
    ("zookeeper: children that are not waiters count", ZOOKEEPER + "sequence.rs",
           "Some((sequence_number(&child)?, child))", "Some((sequence_number(&child).unwrap_or(0), child))"),
    ("zookeeper: a try stays in the queue", ZOOKEEPER + "node.rs",
           "QueuePosition::BlockedBy(_) if self.mode == AcquireMode::Try =>",
           "QueuePosition::BlockedBy(_) if self.mode == AcquireMode::Try && path.is_empty() =>"),
    # Leftovers of lost or cancelled requests.
    ("zookeeper: a cancel deletes nothing", ZOOKEEPER + "node.rs",
           "        let release_result = self.delete_node(&path).await;\n",
           "        let release_result = match &final_state {\n            None if !self.node.is_granted() => Ok(ReleaseReply::Lost),\n            _ => self.delete_node(&path).await,\n        };\n"),
    ("zookeeper: a cancelled create is forgotten", ZOOKEEPER + "create.rs",
           "            let (created, listed) = join(created, session.list(self.directory)).await;\n",
           "            let both = join(created, session.list(self.directory));\n"
           "            let (created, listed) = tokio::select! {\n"
           "                both = both => both,\n"
           "                () = async { while !self.node.is_releasing() { self.wait_before_retry().await } } => return Ok(None),\n            };\n"),
    ("zookeeper: a lost create is not searched for", ZOOKEEPER + "create.rs",
           "Err(RequestError::ReplyLost) => match self.find_created_node(&name).await? {",
           "Err(RequestError::ReplyLost) => match Some(NodeSearchResult::NotFound).map_or(self.find_created_node(&name).await?, |f| f) {"),
    ("zookeeper: a lost create ends the wait", ZOOKEEPER + "create.rs",
           "                    NodeSearchResult::NotFound => {}\n", "                    NodeSearchResult::NotFound => return Ok(None),\n"),
    ("zookeeper: a lost create is searched for without a sync", ZOOKEEPER + "connection.rs",
           'drop(connection.client.sync("/"));', ""),
    ("zookeeper: a release is not repeated after a lost reply", ZOOKEEPER + "node.rs",
           "Err(RequestError::ReplyLost) => self.wait_before_retry().await,\n                Err(RequestError::SessionEnded)",
           "Err(RequestError::ReplyLost) => return Ok(ReleaseReply::Released),\n                Err(RequestError::SessionEnded)"),
    ("zookeeper: a repeated release says lost", ZOOKEEPER + "node.rs",
           "self.node.delete_sent_before_deadline.fetch_or(in_time, Ordering::AcqRel);", "in_time && false;"),
    ("zookeeper: a release of a node that is gone says released", ZOOKEEPER + "node.rs",
           "return Ok(if tried_before {", "return Ok(if tried_before || !path.is_empty() {"),
    # Wake-ups.
    ("zookeeper: a predecessor that is already gone is waited for", ZOOKEEPER + "node.rs",
           "                Ok((false, _)) => return Ok(()),\n", "                Ok((false, watch)) => watch,\n"),
    ("zookeeper: no new watch on the predecessor after a reconnect", ZOOKEEPER + "connection.rs",
           "None => Poll::Ready(false),", "None => Poll::Pending,"),
    ("zookeeper: heartbeats are too rare for an outage of half the ttl", ZOOKEEPER + "deadline.rs",
           "self.timeout.min(self.ttl) / 11", "self.timeout.min(self.ttl) / 4"),
    ("zookeeper: a grant is not reported", ZOOKEEPER + "node.rs",
           "        if should_wake {\n            events.on_lock_changed(self.owner());\n        }\n", "        let _ = (should_wake, events);\n"),
    ("zookeeper: the end of the session is not reported to the holder", ZOOKEEPER + "node.rs",
           "                events.on_revoked(node.owner());\n            }\n            node.set_state(NodeState::Gone, events);",
           "            }\n            node.set_state(NodeState::Gone, events);"),
    # Nodes.
    ("zookeeper: the lock directory is not created again", ZOOKEEPER + "create.rs",
           "MAX_CREATE_DIRECTORY_RETRIES: u32 = 5", "MAX_CREATE_DIRECTORY_RETRIES: u32 = 1"),
    ("zookeeper: the permission to delete is not checked", ZOOKEEPER + "create.rs",
           "if !self.heartbeat.has_cached_delete_permission(self.directory) {", "if self.directory.is_empty() {"),
    ("zookeeper: emoji are not escaped", ZOOKEEPER + "escape.rs", "0xd800..=0xf8ff | 0xfff0..)", "0xd800..=0xf8ff | 0xfff0..=0xffff)"),
    # Leases next to each other.
    ("zookeeper: limits: only the nearest node is watched", ZOOKEEPER + "sequence.rs",
     "saturating_sub(min_limit as usize)", "saturating_sub(1)"),
    ("zookeeper: limits: one watch less than needed", ZOOKEEPER + "sequence.rs",
     "saturating_sub(min_limit as usize)", "saturating_sub((min_limit as usize - 1).max(1))"),
    ("zookeeper: limits: the smallest one is not watched", ZOOKEEPER + "sequence.rs",
     "if min_limit < own_limit\n", "if min_limit > own_limit\n"),
    ("zookeeper: limits: those of the others are ignored", ZOOKEEPER + "sequence.rs",
     "min_limit = min_limit.min(parse_limit(child));", "min_limit = parse_limit(child);"),
    ("zookeeper: limits: a reader passes a writer that waits", ZOOKEEPER + "sequence.rs",
     "        min_limit = min_limit.min(parse_limit(child));\n        *before < min_limit as usize\n",
     "        let holds = *before < min_limit.min(parse_limit(child)) as usize;\n"
     "        min_limit = if holds { min_limit.min(parse_limit(child)) } else { min_limit };\n        holds\n",
     ZOOKEEPER + "sequence.rs", "take_while(holds)", "filter(holds)"),
    ("zookeeper: limits: a name without a limit tag is unlimited", ZOOKEEPER + "layout.rs",
     "        None => 1,\n", "        None => NO_LIMIT,\n"),
    ("zookeeper: long timeouts don't wait for a stalled server",
     ZOOKEEPER + "session.rs", ".max(self.server_reply_timeout)", ""),
]
