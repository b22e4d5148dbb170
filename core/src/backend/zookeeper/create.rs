//! Creates a waiter's node and any missing parents. If the reply is lost, searches for the node.

use std::future::pending;

use futures_util::future::{OptionFuture, join, join_all};

use super::error::RequestError;
use super::heartbeat::NONEXISTENT_NODE;
use super::layout::{NodeData, node_name};
use super::node::{NodeState, NodeTask};
use super::sequence::{NextNumber, sequence_number};
use super::session::{NodeStat, Operation};
use crate::options::NodeLayout;
use crate::runtime::clock::Instant;

/// The maximum number of attempts to create missing parent nodes. One may not be enough, because
/// the servers and other clients can remove an empty container at any moment.
const MAX_CREATE_DIRECTORY_RETRIES: u32 = 5;

/// The result of searching for a node after the reply to its create request was lost.
enum NodeSearchResult {
    Found(String, NodeStat),
    NotFound,
    /// The node exists but belongs to another session. This session's heartbeat can't keep it
    /// alive.
    InOtherSession,
}

/// A new node's path and stat and, if known, the lock directory's children after the create.
pub(super) type CreatedNode = (String, NodeStat, Option<Vec<String>>);

/// The state of a waiter's node when its task starts.
pub(super) enum Creation {
    /// The node doesn't exist.
    NotCreated,
    /// A request may have created the node.
    Unknown,
    Created(CreatedNode),
}

impl NodeTask<'_> {
    /// Returns the waiter's node, and creates it if it is missing. Returns `None` if the waiter
    /// withdrew before the request was sent, or is a follower without a node.
    pub(super) async fn create_node(
        &self,
        creation: Creation,
    ) -> Result<Option<CreatedNode>, RequestError> {
        let mut may_exist = match creation {
            Creation::Created(created) => return Ok(Some(created)),
            Creation::Unknown => true,
            Creation::NotCreated => false,
        };
        let session = self.session();
        let name = self.node.name_prefix(self.layout.naming);
        let prefix = format!("{}/{name}", self.directory);
        let data = self.node.data();
        let mut retries = 0;
        loop {
            if std::mem::take(&mut may_exist) {
                match self.find_created_node(&name).await? {
                    NodeSearchResult::Found(path, stat) => return Ok(Some((path, stat, None))),
                    NodeSearchResult::NotFound => {}
                    NodeSearchResult::InOtherSession => {
                        self.set_state(NodeState::Gone);
                        return pending().await;
                    }
                }
            }
            if self.node.is_follower {
                return Ok(None);
            }
            self.wait_until_connected().await;
            if self.node.is_releasing() {
                return Ok(None);
            }
            if !self.heartbeat.has_cached_delete_permission(self.directory) {
                match self.check_directory().await {
                    Err(RequestError::ReplyLost) => {
                        self.wait_before_retry().await;
                        continue;
                    }
                    Err(RequestError::SessionEnded) => return pending().await,
                    Err(RequestError::NoNode) => {
                        self.create_directory(&mut retries).await?;
                        continue;
                    }
                    result => result?,
                }
            }
            let next = self.heartbeat.take_next_number(self.directory);
            let sent = Instant::now();
            let created = session.create(&prefix, &data);
            // The node's number probably makes a listing needless, which saves a round trip.
            let listing = OptionFuture::from(next.is_none().then(|| session.list(self.directory)));
            let (created, listed) = join(created, listing).await;
            match created {
                Ok((path, stat)) => {
                    self.heartbeat.record_write(sent);
                    self.heartbeat.record_leader_time(stat, sent);
                    if stat.ephemeral_owner != session.id() {
                        self.heartbeat.abandon_session("its node belongs to another session");
                        return pending().await;
                    }
                    let children = match next {
                        Some(next) if next.proves_first(&path, stat.czxid) => {
                            Some(vec![node_name(&path).to_owned()])
                        }
                        _ => listed.and_then(Result::ok),
                    };
                    return Ok(Some((path, stat, children)));
                }
                Err(RequestError::NoNode) => {
                    self.heartbeat.record_write(sent);
                    self.create_directory(&mut retries).await?;
                }
                Err(RequestError::ReplyLost) => may_exist = true,
                Err(RequestError::SessionEnded) => return pending().await,
                Err(error) => {
                    if error.was_processed_by_leader() {
                        self.heartbeat.record_write(sent);
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Checks that the lock directory exists, and that this client may delete nodes in it. Without
    /// this check, a client could acquire a lock that it can't release.
    async fn check_directory(&self) -> Result<(), RequestError> {
        let missing_node = format!("{}/{NONEXISTENT_NODE}", self.directory);
        let operations = [Operation::Check(self.directory), Operation::Delete(missing_node)];
        let sent = Instant::now();
        match self.session().commit(&operations).await {
            Ok(_) | Err((Some(1), RequestError::NoNode)) => {
                self.heartbeat.record_write(sent);
                self.heartbeat.cache_directory(self.directory, None);
                Ok(())
            }
            Err((_, error)) => Err(error),
        }
    }

    /// Creates the lock directory. If its parent is missing, also creates its ancestors, topmost
    /// first, without waiting between requests.
    async fn create_directory(&self, retries: &mut u32) -> Result<(), RequestError> {
        *retries += 1;
        if *retries > MAX_CREATE_DIRECTORY_RETRIES {
            return Err(RequestError::NoNode);
        }
        let sent = Instant::now();
        let session = self.session();
        let mut results = vec![session.create_container(self.directory).await];
        if results == [Err(RequestError::NoNode)] {
            let mut paths = self.layout.root.path_with_ancestors();
            paths.push(self.directory.to_owned());
            // Each call sends its request at once. `join_all` only waits for the replies.
            results = join_all(paths.iter().map(|path| session.create_container(path))).await;
        }
        if results.iter().any(|result| match result {
            Ok(_) => true,
            Err(error) => error.was_processed_by_leader(),
        }) {
            self.heartbeat.record_write(sent);
        }
        let denied = results.contains(&Err(RequestError::NoAuth));
        match results.into_iter().next_back() {
            // `NoAuth` on an ancestor matters only if the lock directory couldn't be created.
            Some(Err(RequestError::NoNode | RequestError::NoAuth)) if denied => {
                Err(RequestError::NoAuth)
            }
            Some(Err(
                RequestError::NoNode
                | RequestError::NodeExists
                | RequestError::ReplyLost
                | RequestError::SessionEnded,
            )) => Ok(()),
            Some(Err(error)) => Err(error),
            None => Ok(()),
            Some(Ok(stat)) => {
                self.containers.record_creation(self.directory, stat.czxid);
                self.heartbeat.cache_directory(self.directory, Some(NextNumber::FIRST));
                Ok(())
            }
        }
    }

    /// Searches for the waiter's node after the reply to the create request was lost.
    ///
    /// Each new connection begins with a sync. A node that is missing after the sync can't appear
    /// later, because the leader rejects requests from the session's old connection.
    async fn find_created_node(&self, name: &str) -> Result<NodeSearchResult, RequestError> {
        let session = self.session();
        loop {
            self.wait_until_connected().await;
            let found = match session.list(self.directory).await {
                Ok(children) => self.find_own_node_in_children(name, children).await,
                Err(RequestError::NoNode) => Ok(NodeSearchResult::NotFound),
                Err(error) => Err(error),
            };
            match found {
                Err(RequestError::ReplyLost | RequestError::Busy(_)) => {
                    self.wait_before_retry().await
                }
                Err(RequestError::SessionEnded) => return pending().await,
                found => return found,
            }
        }
    }

    async fn find_own_node_in_children(
        &self,
        name: &str,
        children: Vec<String>,
    ) -> Result<NodeSearchResult, RequestError> {
        let session = self.session();
        let is_own = |child: &String| child.starts_with(name) && sequence_number(child).is_some();
        for child in children.into_iter().filter(is_own) {
            let path = format!("{}/{child}", self.directory);
            if self.layout.naming == NodeLayout::Plain {
                // In the plain layout, a node's name has no owner id, so read the id from the
                // node's data.
                match session.read(&path).await {
                    Ok((bytes, _)) => {
                        let data = NodeData::parse(&bytes);
                        if data.is_none_or(|data| data.owner != self.node.owner()) {
                            continue;
                        }
                    }
                    Err(RequestError::NoNode | RequestError::NoAuth) => continue,
                    Err(error) => return Err(error),
                }
            }
            return Ok(match session.exists(&path).await? {
                Some(stat) if stat.ephemeral_owner == session.id() => {
                    NodeSearchResult::Found(path, stat)
                }
                Some(_) => NodeSearchResult::InOtherSession,
                None => continue,
            });
        }
        Ok(NodeSearchResult::NotFound)
    }
}
