//! Sends commands to the server, without automatic retries.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mongodb::bson::{Document, RawArrayBuf, RawDocumentBuf, rawdoc};
use mongodb::error::ErrorKind as DriverKind;
use mongodb::options::{ClientOptions, Tls};
use mongodb::{Client, ClientSession, Database};
use tokio::runtime::Handle;

use super::address::Namespace;
use super::error::{Deployment, RequestError};
use super::pipeline;
use crate::config::reloaded::{Reloaded, read_file};
use crate::error::{Error, Result};

/// A handle for running commands on the lock collection.
pub(super) struct Store {
    database: Reloaded<Database>,
    pub(super) collection: String,
    pub(super) deployment: Deployment,
}

impl Store {
    /// Creates the driver's client.
    ///
    /// That client keeps its password and certificates. So a new one replaces it when their files
    /// change, and the old one ends with its last request.
    pub(super) fn new(
        options: ClientOptions,
        password_file: Option<&Path>,
        namespace: Namespace,
        deployment: Deployment,
    ) -> Result<Self> {
        let Namespace { database, collection } = namespace;
        let tls_files = match &options.tls {
            Some(Tls::Enabled(tls)) => [tls.ca_file_path.clone(), tls.cert_key_file_path.clone()],
            _ => [None, None],
        };
        let (runtime, for_errors) = (Handle::current(), deployment.clone());
        let pem_files = tls_files.clone();
        let create_client = move || {
            // The driver would take a file without certificates, and then trust no server.
            for file in pem_files.iter().flatten() {
                if !read_file("the TLS file", file)?.contains("-----END CERTIFICATE-----") {
                    return Err(Error::invalid(format!("{file:?} has no certificate in PEM form")));
                }
            }
            let mut options = options.clone();
            if let Some(password) = for_errors.passwords.read_file() {
                options.credential.get_or_insert_default().password = Some(password);
            }
            let _entered = runtime.enter();
            let client = Client::with_options(options);
            Ok(client.map_err(|error| for_errors.translate_url_error(&error))?.database(&database))
        };
        let files = tls_files.iter().flatten().map(PathBuf::as_path).chain(password_file);
        Ok(Store { database: Reloaded::new(files, create_client)?, collection, deployment })
    }

    /// Returns the database of the locks, from a client with the current credentials.
    pub(super) fn database(&self) -> Database {
        self.database.current()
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
            "maxTimeMS": pipeline::to_millis(timeout).max(1),
        };
        let mut reply = self.run_command(command).await?;
        match reply.remove("value") {
            Some(mongodb::bson::Bson::Document(document)) => Ok(Some(document)),
            _ => Ok(None),
        }
    }

    /// Runs a batch of single-document updates. Returns the number of documents that matched.
    pub(super) async fn update_batch(
        &self,
        statements: RawArrayBuf,
        timeout: Duration,
    ) -> Result<usize, RequestError> {
        let command = rawdoc! {
            "update": self.collection.as_str(),
            "updates": statements,
            "ordered": false,
            "writeConcern": majority_write_concern(),
            "maxTimeMS": pipeline::to_millis(timeout).max(1),
        };
        let reply = self.run_command(command).await?;
        Ok(usize::try_from(reply.get_i32("n").unwrap_or(0)).unwrap_or(0))
    }

    /// Runs a command on the primary. Fails if a majority didn't acknowledge the write, because a
    /// failover could still roll it back. The driver doesn't check this for raw commands.
    pub(super) async fn run_command(
        &self,
        command: RawDocumentBuf,
    ) -> Result<Document, RequestError> {
        self.check_reply(self.database().run_raw_command(command).await)
    }

    /// Runs a command in `session`. A cursor can only be read in the session that opened it.
    pub(super) async fn run_in_session(
        &self,
        session: &mut ClientSession,
        command: RawDocumentBuf,
    ) -> Result<Document, RequestError> {
        let database = session.client().database(self.database.last().name());
        self.check_reply(database.run_raw_command(command).session(session).await)
    }

    fn check_reply(
        &self,
        reply: mongodb::error::Result<Document>,
    ) -> Result<Document, RequestError> {
        // After a rejected login, the driver's client avoids the server for up to ten seconds. A
        // new client asks at once, so a lease survives a password that changes a little late.
        if matches!(&reply, Err(error) if matches!(*error.kind, DriverKind::Authentication { .. }))
        {
            self.database.expire();
        }
        check_majority_acknowledged(reply?)
    }

    pub(super) fn translate_error(&self, error: &RequestError) -> Error {
        self.deployment.translate_error(error)
    }
}

/// Returns the write concern for all updates. The URL can't weaken it, because a failover can roll
/// back a write that hasn't reached a majority.
fn majority_write_concern() -> RawDocumentBuf {
    rawdoc! { "w": "majority", "j": true }
}

fn check_majority_acknowledged(reply: Document) -> Result<Document, RequestError> {
    let text = |error: &Document| error.get_str("errmsg").unwrap_or("no reason given").to_owned();
    match reply.get_document("writeConcernError") {
        Ok(error) => Err(RequestError::NoMajority(text(error))),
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
        assert!(check_majority_acknowledged(reply.clone()).is_ok());
        let mut reply = reply;
        reply.insert("writeConcernError", doc! { "code": 64, "errmsg": "waiting timed out" });
        assert!(
            matches!(check_majority_acknowledged(reply), Err(RequestError::NoMajority(text)) if text == "waiting timed out")
        );
    }
}
