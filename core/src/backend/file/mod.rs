//! `file:///dir` – locks between the processes of one machine, kept in a directory.
//!
//! | file | content |
//! |---|---|
//! | `last-token` | the last token issued for any lock |
//! | `wake-<id>` | the inbox through which one client gets notifications |
//! | `<hash>` | the state of one name, in the layout of [`text`] |
//!
//! Each update locks the lock's file, changes its [`LockRecord`] and writes the file back. The
//! modules `unix` and `windows` have the details.
//!
//! When a process dies, the system closes its clients' inboxes. Other clients detect that and treat
//! its locks as released. [`sweep`] removes the files that no update would reach again.
//!
//! All processes share one clock, which counts from the boot, so a deadline means the same instant
//! to each of them. A reboot resets that clock; see [`stamp`].

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use hmac_sha256::Hash;

use self::directory::Directory;
use self::stamp::{BootClock, Timestamp};
use self::sweep::Sweeper;
use self::system::client::{self, Inbox};
use self::system::{DirectoryFiles, LockedFile};
use self::text::FileContent;
use super::{Backend, ReplyFuture};
use crate::backend::EventSink;
use crate::config::url::{BackendUrl, percent_decode};
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, FollowerGrants, LockRequest, Release, ReleaseReply, RenewReply,
    Renewal,
};
use crate::protocol::owner::ClientId;
use crate::protocol::table::{LockRecord, LockRecordContext, Owner};
use crate::runtime::clock::{Instant, unix_micros};
use crate::token::Token;

mod directory;
mod notifications;
mod stamp;
mod sweep;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
mod system;
mod text;

/// The `file:` backend: one client of a lock directory.
pub(super) struct FileBackend {
    inner: Arc<FileBackendInner>,
}

struct FileBackendInner {
    directory: Directory,
    inbox: Inbox,
    clock: BootClock,
    sweeper: Sweeper,
}

impl FileBackend {
    pub(super) fn open(url: &BackendUrl, events: Arc<dyn EventSink>) -> Result<Self> {
        let inner = FileBackendInner {
            directory: Directory::open(&directory_from_url(url)?)?,
            inbox: Inbox::new(events),
            clock: BootClock::detect(),
            sweeper: Sweeper::default(),
        };
        inner.directory.with_files(|files| {
            inner.inbox.ensure_exists(files)?;
            inner.sweeper.start(files)?;
            client::remove_dead_inboxes(files)
        })?;
        Ok(FileBackend { inner: Arc::new(inner) })
    }

    /// Locks the file of a name, and runs one operation on its record.
    fn update<T, F>(&self, name: &Name, operation: F) -> ReplyFuture<T>
    where
        T: Send + 'static,
        F: Fn(&mut LockRecord, &mut FileContext<'_>) -> T + Send + Sync + 'static,
    {
        let (inner, name) = (self.inner.clone(), name.clone());
        Box::pin(async move {
            let update = |files: &DirectoryFiles, file: &LockedFile<'_>| {
                inner.inbox.ensure_exists(files)?;
                update_record(files, file, &name, inner.clock, &operation)
            };
            inner.directory.with_locked_file(&lock_file_name(&name), update).await
        })
    }
}

impl Drop for FileBackendInner {
    fn drop(&mut self) {
        self.inbox.remove(self.directory.path());
    }
}

fn directory_from_url(url: &BackendUrl) -> Result<String> {
    let invalid = |reason: &str| {
        Error::invalid(format!("the file URL {reason}; expected {}", system::URL_FORM))
    };
    let rest = url.server() + &url.backend_query();
    let path = rest.strip_prefix("//").filter(|_| url.written_login.is_empty());
    let path = path.and_then(system::absolute_path);
    let path = path.ok_or_else(|| invalid("names a host, or its path isn't absolute"))?;
    if path.contains(['?', '#']) {
        return Err(invalid("has unsupported options"));
    }
    let path = percent_decode(path)?;
    // Normalize the path. A trailing slash would make the kernel follow a symbolic link despite
    // `O_NOFOLLOW`. `..` removes the preceding segment, as in any URL.
    let mut directory = PathBuf::new();
    for component in Path::new(&path).components() {
        match component {
            Component::ParentDir => _ = directory.pop(),
            component => directory.push(component),
        }
    }
    directory.into_os_string().into_string().map_err(|_| invalid("is not UTF-8"))
}

impl Backend for FileBackend {
    fn acquire(
        &self,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
        _: &[Arc<LockRequest>],
    ) -> ReplyFuture<(AcquireReply, FollowerGrants)> {
        let owner = Owner::new(waiter, self.inner.inbox.id());
        let reply =
            self.update(&waiter.name, move |record, env| record.acquire(owner.clone(), mode, env));
        let inner = self.inner.clone();
        Box::pin(async move {
            // A poll creates no file. An error of the directory also fails the update.
            if mode != AcquireMode::Poll {
                let _ = inner.directory.with_files(|files| inner.sweeper.step(files, inner.clock));
            }
            Ok((reply.await?, Vec::new()))
        })
    }

    fn release(
        &self,
        Release { waiter, token, cooldown, .. }: Release,
    ) -> ReplyFuture<ReleaseReply> {
        let owner = waiter.owner;
        self.update(&waiter.name, move |record, env| record.release(owner, token, cooldown, env))
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let renewals = leases.into_iter().map(|Renewal { waiter, ttl, .. }| {
            let owner = waiter.owner;
            self.update(&waiter.name, move |record, env| record.renew(owner, ttl, env))
        });
        Box::pin(join_all(renewals).map(Ok))
    }

    /// Makes each name a shard, so that a blocked name doesn't delay the renewals of other names.
    fn shard(&self, name: &Name) -> usize {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        hasher.finish() as usize
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let (inner, name) = (self.inner.clone(), name.clone());
        Box::pin(async move {
            inner.directory.with_files(|files| {
                let line = files.read_unlocked(&lock_file_name(&name))?;
                let now = inner.clock.now();
                let record = parse_record(line, &name, now)?;
                Ok(record.info(&name, &mut FileContext::new(files, now, None)))
            })
        })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let inner = self.inner.clone();
        Box::pin(async move {
            let mut infos = BTreeMap::new();
            for file in inner.directory.with_files(DirectoryFiles::lock_file_names)? {
                inner.directory.with_files(|files| {
                    // Skip files that don't contain a valid lock record.
                    if let Ok(Some(line)) = files.read_unlocked(&file)
                        && let now = inner.clock.now()
                        && let FileContent::Record(name, record) = text::parse_line(&line, now)
                        && let Ok(name) = Name::new(&name)
                    {
                        let info = record.info(&name, &mut FileContext::new(files, now, None));
                        infos.insert(info.name.clone(), info);
                    }
                    Ok(())
                })?;
            }
            Ok(infos.into_values().filter(LockInfo::is_in_use).collect())
        })
    }

    fn force_release(&self, name: &Name, token: Option<Token>) -> ReplyFuture<bool> {
        self.update(name, move |record, env| match token {
            Some(token) => record.force_release_lease(token, env),
            None => record.force_release(env),
        })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let text = "These locks exclude only the processes of this machine.";
        Box::pin(std::future::ready(Ok(vec![Guarantee::new("reach", Safety::Safe, text)])))
    }

    fn close(&self) -> ReplyFuture<()> {
        self.inner.inbox.remove(self.inner.directory.path());
        self.inner.sweeper.stop();
        Box::pin(async { Ok(()) })
    }
}

/// Reads the record of a name, runs one operation on it, and writes it back.
fn update_record<T>(
    files: &DirectoryFiles,
    file: &LockedFile<'_>,
    name: &Name,
    clock: BootClock,
    operation: impl FnOnce(&mut LockRecord, &mut FileContext<'_>) -> T,
) -> io::Result<T> {
    let now = clock.now();
    let mut record = parse_record(file.read()?, name, now)?;
    let stored_token = file.last_token()?;
    if stored_token >= Some(Token::LIMIT) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut env = FileContext::new(files, now, stored_token);
    let result = operation(&mut record, &mut env);
    // Store the token before the record. A crash between the two then skips a token, but never
    // issues one twice.
    if env.last_token > stored_token.unwrap_or(0) {
        file.raise_last_token(stored_token, env.last_token)?;
    }
    if record.is_empty() {
        file.remove()?;
    } else {
        file.write(&text::format_line(name.as_str(), &record, now))?;
    }
    for (client, notification) in env.notifications {
        client::notify(files, client, &notification);
    }
    Ok(result)
}

/// Parses the line of a name's file. Without a line, the record is empty.
fn parse_record(line: Option<String>, name: &Name, now: Timestamp) -> io::Result<LockRecord> {
    match line.map(|line| text::parse_line(&line, now)) {
        None => Ok(LockRecord::default()),
        Some(FileContent::Record(stored, record)) if stored == name.as_str() => Ok(record),
        Some(FileContent::Record(..)) => {
            Err(io::Error::other("hash collision between two lock names"))
        }
        Some(FileContent::NewerLayout) => Err(io::ErrorKind::Unsupported.into()),
        Some(FileContent::Invalid) => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Returns the name of a lock's file: the first 128 bits of the lock name's SHA-256, in hex.
/// Hashing makes any lock name a valid file name.
fn lock_file_name(name: &Name) -> String {
    let hash = Hash::hash(name.as_str().as_bytes());
    hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

struct FileContext<'a> {
    files: &'a DirectoryFiles,
    now: Instant,
    last_token: u64,
    notifications: Vec<(ClientId, String)>,
    /// The results of `is_alive`, because one client can have many readers.
    is_alive: HashMap<ClientId, bool>,
}

impl<'a> FileContext<'a> {
    fn new(files: &'a DirectoryFiles, now: Timestamp, last_token: Option<u64>) -> Self {
        let last_token = last_token.unwrap_or(0);
        FileContext {
            files,
            now: now.uptime,
            last_token,
            notifications: Vec::new(),
            is_alive: HashMap::new(),
        }
    }
}

impl LockRecordContext for FileContext<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn next_token(&mut self) -> Token {
        self.last_token = unix_micros().max(self.last_token + Token::BLOCK);
        Token::new_clamped(self.last_token)
    }

    fn is_alive(&mut self, client: ClientId) -> bool {
        *self.is_alive.entry(client).or_insert_with(|| client::is_alive(self.files, client))
    }

    fn on_lock_changed(&mut self, to: &Owner) {
        self.notifications.push((to.client, notifications::poll(to.id)));
    }

    fn on_revoked(&mut self, from: &Owner) {
        self.notifications.push((from.client, notifications::revocation(from.id)));
    }
}

impl Directory {
    /// Converts an I/O error into a fencelock error that names the directory.
    fn to_error(&self, error: io::Error) -> Error {
        let path = self.path();
        match error.kind() {
            io::ErrorKind::Unsupported => Error::new(
                ErrorKind::Unsupported,
                format!("{path} was written by a newer version of fencelock; upgrade this client"),
            ),
            io::ErrorKind::InvalidData => Error::new(
                ErrorKind::Conflict,
                format!("a file in {path} wasn't written by fencelock; it was left untouched"),
            ),
            _ => Error::unavailable(format!("the lock directory {path} cannot be used")),
        }
        .with_source(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g1_all_spellings_of_a_path_name_the_same_directory() {
        for url in [
            "file:///a/b c",
            "file:///a/b%20c",
            "file:///a//b%20c/",
            "file:///../a/./x/../b%20c/.",
            "FILE:///a/b%20c\n",
        ] {
            let (parsed, _) = BackendUrl::parse(url).unwrap();
            assert_eq!(directory_from_url(&parsed).unwrap(), "/a/b c", "{url:?}");
        }
    }

    /// Two versions only exclude each other if they lock the same file.
    #[test]
    fn g1_the_name_of_a_locks_file_is_stable() {
        for (name, file) in [
            ("order/42", "12e4be1bb177a39c558de9551603d814"),
            ("Zürich 🔒", "75fd868799b4c03776ae4620709413b7"),
        ] {
            assert_eq!(lock_file_name(&Name::new(name).unwrap()), file);
        }
    }
}
