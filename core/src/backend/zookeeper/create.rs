//! Creates a waiter's node, and the parent nodes if they are missing. If the answer is lost, it
//! finds the node again.

use std::future::pending;

use futures_util::future::{join, join_all};

use super::error::Fault;
use super::heartbeat::NOBODY;
use super::layout::{self, Note};
use super::node::{Standing, Visit};
use super::sequence::sequence;
use super::session::Node;
use crate::options::NodeLayout;
use crate::runtime::clock::Instant;

/// The maximum number of times that the parent nodes are created again. The servers can remove
/// empty ones at any moment.
const ROUNDS: u32 = 5;

/// The result of searching for a node after a lost answer.
enum Found {
    Ours(String, Node),
    Nothing,
    /// A node with this owner id in another session. It ends with that session, so it can't be
    /// used.
    Elsewhere,
}

impl Visit<'_> {
    /// Creates the node. Also returns the children that were listed afterwards on the same
    /// connection. They include every node before the new one. Returns `None` if the waiter left
    /// before the request was sent.
    pub(super) async fn enter(&self) -> Result<Option<(String, Node, Option<Vec<String>>)>, Fault> {
        let session = self.session();
        let name = layout::prefix(self.layout.nodes, self.seat.owner(), self.seat.limit());
        let prefix = format!("{}/{name}", self.directory);
        let note = self.seat.note();
        let mut rounds = 0;
        loop {
            self.connected().await;
            if self.seat.is_leaving() {
                return Ok(None);
            }
            if !self.keeper.may_delete_in(self.directory) {
                match self.probe().await {
                    Err(Fault::ReplyLost) => {
                        self.pause().await;
                        continue;
                    }
                    Err(Fault::Ended) => return pending().await,
                    probed => probed?,
                }
            }
            let sent = Instant::now();
            let created = session.create(&prefix, &note);
            let (created, listed) = join(created, session.list(self.directory)).await;
            match created {
                Ok((path, node)) => {
                    self.keeper.written(sent);
                    self.keeper.created(node, sent);
                    if node.owner != session.id() {
                        self.keeper.abandon("its node belongs to another session");
                        return pending().await;
                    }
                    return Ok(Some((path, node, listed.ok())));
                }
                Err(Fault::NoNode) => {
                    self.keeper.written(sent);
                    rounds += 1;
                    if rounds > ROUNDS {
                        return Err(Fault::NoNode);
                    }
                    self.make_directory().await?;
                }
                Err(Fault::ReplyLost) => match self.find(&name).await? {
                    Found::Ours(path, node) => return Ok(Some((path, node, None))),
                    Found::Nothing => {}
                    Found::Elsewhere => {
                        self.stand(Standing::Gone);
                        return pending().await;
                    }
                },
                Err(Fault::Ended) => return pending().await,
                Err(fault) => {
                    if fault.is_answer_to_a_write() {
                        self.keeper.written(sent);
                    }
                    return Err(fault);
                }
            }
        }
    }

    /// Checks that this client may delete nodes here, because the parent node decides that. Without
    /// this check, a missing permission would only show at the release.
    async fn probe(&self) -> Result<(), Fault> {
        let nobody = format!("{}/{NOBODY}", self.directory);
        let sent = Instant::now();
        let probed = self.session().delete(&nobody).await;
        match probed {
            Ok(()) | Err(Fault::NoNode) => {
                self.keeper.written(sent);
                self.keeper.found_deletable(self.directory);
                Ok(())
            }
            Err(fault) => Err(fault),
        }
    }

    /// Creates the parent nodes, topmost first. Sends all requests at once.
    async fn make_directory(&self) -> Result<(), Fault> {
        let mut paths = self.layout.root.ancestors();
        paths.push(self.directory.to_owned());
        let sent = Instant::now();
        let session = self.session();
        // Each call sends its request at once. `join_all` only waits for the answers.
        let made: Vec<_> = paths.iter().map(|path| session.create_container(path)).collect();
        let made = join_all(made).await;
        if made.iter().any(|made| match made {
            Ok(()) => true,
            Err(fault) => fault.is_answer_to_a_write(),
        }) {
            self.keeper.written(sent);
        }
        let refused = made.contains(&Err(Fault::NoAuth));
        match made.into_iter().next_back() {
            // A missing permission matters only if the last node couldn't be created.
            Some(Err(Fault::NoNode | Fault::NoAuth)) if refused => Err(Fault::NoAuth),
            Some(Err(Fault::NoNode | Fault::NodeExists | Fault::ReplyLost | Fault::Ended)) => {
                Ok(())
            }
            Some(Err(fault)) => Err(fault),
            Some(Ok(())) | None => {
                self.keeper.found_deletable(self.directory);
                Ok(())
            }
        }
    }

    /// Searches for the node after the answer to its create was lost.
    ///
    /// A sync comes first, because the server may lag behind the leader. If the node is missing
    /// then, it never appears later. The leader rejects requests from a connection that the session
    /// has left.
    async fn find(&self, name: &str) -> Result<Found, Fault> {
        let session = self.session();
        loop {
            self.connected().await;
            let synced = session.sync(self.directory);
            let (synced, listed) = join(synced, session.list(self.directory)).await;
            let children = match (synced, listed) {
                (_, Err(Fault::NoNode)) => return Ok(Found::Nothing),
                (Ok(()), Ok(children)) => children,
                (Err(fault), _) | (_, Err(fault)) => match fault {
                    Fault::ReplyLost => {
                        self.pause().await;
                        continue;
                    }
                    Fault::Ended => return pending().await,
                    fault => return Err(fault),
                },
            };
            match self.find_among(name, children).await {
                Err(Fault::ReplyLost) => self.pause().await,
                Err(Fault::Ended) => return pending().await,
                found => return found,
            }
        }
    }

    async fn find_among(&self, name: &str, children: Vec<String>) -> Result<Found, Fault> {
        let session = self.session();
        let is_ours = |child: &String| child.starts_with(name) && sequence(child).is_some();
        for child in children.into_iter().filter(is_ours) {
            let path = format!("{}/{child}", self.directory);
            if self.layout.nodes == NodeLayout::Plain {
                // In this layout, only the content of the node shows its owner.
                match session.read(&path).await {
                    Ok((data, _)) => {
                        let note = Note::parse(&data);
                        if note.is_none_or(|note| note.owner != self.seat.owner()) {
                            continue;
                        }
                    }
                    Err(Fault::NoNode | Fault::NoAuth) => continue,
                    Err(fault) => return Err(fault),
                }
            }
            return Ok(match session.exists(&path).await? {
                Some(node) if node.owner == session.id() => Found::Ours(path, node),
                Some(_) => Found::Elsewhere,
                None => continue,
            });
        }
        Ok(Found::Nothing)
    }
}
