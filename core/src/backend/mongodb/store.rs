//! Sends commands to the server, and never sends a command twice.

use std::time::Duration;

use mongodb::bson::{Document, RawArrayBuf, RawDocumentBuf, rawdoc};
use mongodb::{ClientSession, Database};

use super::address::Namespace;
use super::error::{Fault, Server};
use super::pipeline;
use crate::error::{Error, Result};

/// The collection with the locks.
pub(super) struct Store {
    pub(super) database: Database,
    pub(super) collection: String,
    pub(super) server: Server,
}

impl Store {
    pub(super) fn new(client: &mongodb::Client, namespace: Namespace, server: Server) -> Self {
        let Namespace { database, collection } = namespace;
        Store { database: client.database(&database), collection, server }
    }

    /// Runs one step on one document. Returns the document after the step.
    pub(super) async fn step(
        &self,
        filter: RawDocumentBuf,
        pipeline: RawArrayBuf,
        upsert: bool,
        fields: RawDocumentBuf,
        limit: Duration,
    ) -> Result<Option<Document>, Fault> {
        let command = rawdoc! {
            "findAndModify": self.collection.as_str(),
            "query": filter,
            "update": pipeline,
            "new": true,
            "upsert": upsert,
            "fields": fields,
            "writeConcern": majority(),
            "maxTimeMS": pipeline::millis(limit).max(1),
        };
        let mut answer = self.run(command).await?;
        match answer.remove("value") {
            Some(mongodb::bson::Bson::Document(document)) => Ok(Some(document)),
            _ => Ok(None),
        }
    }

    /// Runs updates of one document each. Returns the number of documents that they found.
    pub(super) async fn update(
        &self,
        statements: RawArrayBuf,
        limit: Duration,
    ) -> Result<usize, Fault> {
        let command = rawdoc! {
            "update": self.collection.as_str(),
            "updates": statements,
            "ordered": false,
            "writeConcern": majority(),
            "maxTimeMS": pipeline::millis(limit).max(1),
        };
        let answer = self.run(command).await?;
        Ok(usize::try_from(answer.get_i32("n").unwrap_or(0)).unwrap_or(0))
    }

    /// Runs a command on the primary. An answer without a majority is an error, because the change
    /// may still be undone. The driver doesn't check this in commands that it doesn't know.
    pub(super) async fn run(&self, command: RawDocumentBuf) -> Result<Document, Fault> {
        acknowledged(self.database.run_raw_command(command).await?)
    }

    /// Runs a command in a session. A cursor works only in the session that opened it.
    pub(super) async fn run_in(
        &self,
        session: &mut ClientSession,
        command: RawDocumentBuf,
    ) -> Result<Document, Fault> {
        acknowledged(self.database.run_raw_command(command).session(session).await?)
    }

    pub(super) fn explain(&self, fault: &Fault) -> Error {
        self.server.explain(fault)
    }
}

/// Returns the write concern of each change. The URL can't weaken it, because a change without a
/// majority may be undone.
fn majority() -> RawDocumentBuf {
    rawdoc! { "w": "majority", "j": true }
}

fn acknowledged(answer: Document) -> Result<Document, Fault> {
    let text = |error: &Document| error.get_str("errmsg").unwrap_or("no reason given").to_owned();
    match answer.get_document("writeConcernError") {
        Ok(error) => Err(Fault::Unacknowledged(text(error))),
        Err(_) => Ok(answer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn g1_an_answer_without_a_majority_is_none() {
        let answer = doc! { "ok": 1.0, "value": { "t": 1_i64 } };
        assert!(acknowledged(answer.clone()).is_ok());
        let mut answer = answer;
        answer.insert("writeConcernError", doc! { "code": 64, "errmsg": "waiting timed out" });
        assert!(
            matches!(acknowledged(answer), Err(Fault::Unacknowledged(text)) if text == "waiting timed out")
        );
    }
}
