//! Sends commands to the server, and never sends a command twice.

use std::time::Duration;

use mongodb::bson::{Document, RawArrayBuf, RawDocumentBuf, rawdoc};
use mongodb::{ClientSession, Database};

use super::address::Namespace;
use super::error::{Deployment, RequestError};
use super::pipeline;
use crate::error::{Error, Result};

/// The collection with the locks.
pub(super) struct Store {
    pub(super) database: Database,
    pub(super) collection: String,
    pub(super) deployment: Deployment,
}

impl Store {
    pub(super) fn new(
        client: &mongodb::Client,
        namespace: Namespace,
        deployment: Deployment,
    ) -> Self {
        let Namespace { database, collection } = namespace;
        Store { database: client.database(&database), collection, deployment }
    }

    /// Runs a pipeline on one document, and returns the updated document.
    pub(super) async fn find_and_modify(
        &self,
        filter: RawDocumentBuf,
        pipeline: RawArrayBuf,
        upsert: bool,
        fields: RawDocumentBuf,
        timeout: Duration,
    ) -> Result<Option<Document>, RequestError> {
        let command = rawdoc! {
            "findAndModify": self.collection.as_str(),
            "query": filter,
            "update": pipeline,
            "new": true,
            "upsert": upsert,
            "fields": fields,
            "writeConcern": majority_write_concern(),
            "maxTimeMS": pipeline::millis(timeout).max(1),
        };
        let mut reply = self.run(command).await?;
        match reply.remove("value") {
            Some(mongodb::bson::Bson::Document(document)) => Ok(Some(document)),
            _ => Ok(None),
        }
    }

    /// Runs updates of one document each. Returns the number of documents that they found.
    pub(super) async fn update(
        &self,
        statements: RawArrayBuf,
        timeout: Duration,
    ) -> Result<usize, RequestError> {
        let command = rawdoc! {
            "update": self.collection.as_str(),
            "updates": statements,
            "ordered": false,
            "writeConcern": majority_write_concern(),
            "maxTimeMS": pipeline::millis(timeout).max(1),
        };
        let reply = self.run(command).await?;
        Ok(usize::try_from(reply.get_i32("n").unwrap_or(0)).unwrap_or(0))
    }

    /// Runs a command on the primary. A reply without a majority is an error, because the change
    /// may still be undone. The driver doesn't check this in commands that it doesn't know.
    pub(super) async fn run(&self, command: RawDocumentBuf) -> Result<Document, RequestError> {
        require_majority(self.database.run_raw_command(command).await?)
    }

    /// Runs a command in a session. A cursor works only in the session that opened it.
    pub(super) async fn run_in_session(
        &self,
        session: &mut ClientSession,
        command: RawDocumentBuf,
    ) -> Result<Document, RequestError> {
        require_majority(self.database.run_raw_command(command).session(session).await?)
    }

    pub(super) fn explain(&self, error: &RequestError) -> Error {
        self.deployment.explain(error)
    }
}

/// Returns the write concern of each change. The URL can't weaken it, because a change without a
/// majority may be undone.
fn majority_write_concern() -> RawDocumentBuf {
    rawdoc! { "w": "majority", "j": true }
}

fn require_majority(reply: Document) -> Result<Document, RequestError> {
    let text = |error: &Document| error.get_str("errmsg").unwrap_or("no reason given").to_owned();
    match reply.get_document("writeConcernError") {
        Ok(error) => Err(RequestError::Unacknowledged(text(error))),
        Err(_) => Ok(reply),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn g1_a_reply_without_a_majority_is_an_error() {
        let reply = doc! { "ok": 1.0, "value": { "t": 1_i64 } };
        assert!(require_majority(reply.clone()).is_ok());
        let mut reply = reply;
        reply.insert("writeConcernError", doc! { "code": 64, "errmsg": "waiting timed out" });
        assert!(
            matches!(require_majority(reply), Err(RequestError::Unacknowledged(text)) if text == "waiting timed out")
        );
    }
}
