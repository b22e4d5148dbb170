//! `file:///dir` – locks between the processes of one machine, kept in a directory.
//!
//! | file | content |
//! |---|---|
//! | `token` | the last token issued for any lock |
//! | `wake-<id>` | a named pipe through which one client gets notifications |
//! | `<hash>` | the state of one name, in the layout of [`text`] |
//!
//! Each operation locks the directory with `flock`, reads the lock's file, updates its
//! [`LockRecord`] and writes the file back.
//!
//! When a process dies, its clients' pipes lose their reader. Other clients detect that and treat
//! its locks as released.
//!
//! All processes share one clock, CLOCK_BOOTTIME, so a deadline means the same instant to each of
//! them. A reboot resets that clock; see [`stamp`].

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hmac_sha256::Hash;
use percent_encoding::percent_decode_str;

use self::client::ClientPipe;
use self::directory::{Directory, DirectoryFiles};
use self::stamp::{BootClock, Timestamp};
use self::text::FileContent;
use super::{Backend, ReplyFuture};
use crate::backend::EventSink;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::ClientId;
use crate::protocol::table::{LockRecord, LockRecordContext, Owner};
use crate::runtime::clock::{Instant, unix_micros};
use crate::token::Token;

mod client;
mod directory;
mod stamp;
mod text;

const TOKEN_FILE: &str = "token";

/// The `file:` backend: one client of a lock directory.
pub(super) struct FileBackend {
    inner: Arc<FileBackendInner>,
}

struct FileBackendInner {
    directory: Directory,
    pipe: ClientPipe,
    clock: BootClock,
}

impl FileBackend {
    pub(super) async fn open(url: &BackendUrl, events: Arc<dyn EventSink>) -> Result<Self> {
        let directory = Directory::open(&directory_from_url(url)?)?;
        let inner = Arc::new(FileBackendInner {
            directory,
            pipe: ClientPipe::new(events),
            clock: BootClock::detect(),
        });
        let locks = FileBackend { inner };
        locks.run_locked(|locked| client::remove_dead_pipes(locked.files)).await?;
        Ok(locks)
    }

    /// Releases a lease or withdraws a waiter. No tombstone is needed, because a cancelled file
    /// operation never runs later.
    fn release_or_withdraw(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        cooldown: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let waiter = waiter.clone();
        self.run_locked(move |locked| {
            locked.update_record(&waiter.name, |record, env| {
                record.release(waiter.owner, token, cooldown, env)
            })
        })
    }

    fn run_locked<T, F>(&self, operation: F) -> ReplyFuture<T>
    where
        T: Send + 'static,
        F: FnOnce(&mut LockedDirectory<'_>) -> io::Result<T> + Send + 'static,
    {
        let inner = self.inner.clone();
        Box::pin(async move {
            let FileBackendInner { directory, pipe, clock } = &*inner;
            directory
                .with_lock(|files| {
                    pipe.ensure_exists(files)?;
                    operation(&mut LockedDirectory { files, pipe, clock: *clock })
                })
                .await
        })
    }
}

impl Drop for FileBackendInner {
    fn drop(&mut self) {
        self.pipe.remove(self.directory.path());
    }
}

fn directory_from_url(url: &BackendUrl) -> Result<String> {
    let invalid = |reason: &str| {
        Error::invalid(format!("the file URL {reason}; it has the form file:///absolute/directory"))
    };
    let path = url.without_scheme().strip_prefix("//").filter(|path| path.starts_with('/'));
    let path = path.ok_or_else(|| invalid("names a host, or its path isn't absolute"))?;
    if path.contains(['?', '#']) {
        return Err(invalid("has options of its own"));
    }
    // Ignore a trailing newline, which is common in URLs that were read from a file.
    let path = percent_decode_str(path.trim_ascii_end());
    let path = path.decode_utf8().map_err(|_| invalid("is not UTF-8"))?;
    // Normalize the path. A trailing slash would make the kernel follow a symbolic link despite
    // `O_NOFOLLOW`. `..` removes the preceding segment, as in any URL.
    let mut directory = PathBuf::new();
    for component in Path::new(&*path).components() {
        match component {
            Component::ParentDir => _ = directory.pop(),
            component => directory.push(component),
        }
    }
    directory.into_os_string().into_string().map_err(|_| invalid("is not UTF-8"))
}

impl Backend for FileBackend {
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let waiter = waiter.clone();
        self.run_locked(move |locked| {
            let owner = Owner::new(&waiter, locked.pipe.id());
            locked.update_record(&waiter.name, |record, env| record.acquire(owner, mode, env))
        })
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        _tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        self.release_or_withdraw(waiter, token, Duration::ZERO)
    }

    fn release_with_cooldown(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        _tombstone: bool,
        cooldown: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        self.release_or_withdraw(waiter, Some(token), cooldown)
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let inner = self.inner.clone();
        self.run_locked(move |locked| {
            let renewed = leases.iter().map(|Renewal { waiter, ttl, .. }| {
                locked
                    .update_record(&waiter.name, |record, env| {
                        record.renew(waiter.owner, *ttl, env)
                    })
                    .map_err(|error| inner.directory.to_error(error))
            });
            Ok(renewed.collect())
        })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let name = name.clone();
        self.run_locked(move |locked| {
            locked.update_record(&name, |record, env| record.info(&name, env))
        })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        self.run_locked(|locked| {
            let mut infos = BTreeMap::new();
            for file in locked.files.lock_file_names()? {
                // Skip files that don't contain a valid lock record.
                let Ok(Some((name, _))) = locked.read_record(&file, locked.clock.now()) else {
                    continue;
                };
                let Ok(name) = Name::new(&name) else { continue };
                let info = locked.update_record(&name, |record, env| record.info(&name, env))?;
                if info.is_in_use() {
                    infos.insert(info.name.clone(), info);
                }
            }
            Ok(infos.into_values().collect())
        })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let name = name.clone();
        self.run_locked(move |locked| {
            locked.update_record(&name, |record, env| record.force_release(env))
        })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let text = "These locks exclude only the processes of this machine.";
        Box::pin(std::future::ready(Ok(vec![Guarantee::new("reach", Safety::Safe, text)])))
    }

    fn close(&self) -> ReplyFuture<()> {
        self.inner.pipe.remove(self.inner.directory.path());
        Box::pin(async { Ok(()) })
    }
}

/// Gives access to all lock records while this client holds the directory's `flock`.
struct LockedDirectory<'a> {
    files: &'a DirectoryFiles,
    pipe: &'a ClientPipe,
    clock: BootClock,
}

impl LockedDirectory<'_> {
    /// Reads the record of a name, runs one operation on it, and writes it back.
    fn update_record<T>(
        &mut self,
        name: &Name,
        operation: impl FnOnce(&mut LockRecord, &mut FileContext<'_>) -> T,
    ) -> io::Result<T> {
        let files = self.files;
        let file = lock_file_name(name);
        let now = self.clock.now();
        let before = self.read_record(&file, now)?;
        let existed = before.is_some();
        let mut record = match before {
            Some((stored_name, record)) if stored_name == name.as_str() => record,
            Some(_) => return Err(io::Error::other("two names share one hash")),
            None => LockRecord::default(),
        };
        let last_token = files.read(TOKEN_FILE)?.and_then(|text| text.parse().ok());
        if last_token >= Some(Token::LIMIT) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut env = FileContext {
            files,
            now: now.uptime,
            last_token: last_token.unwrap_or(0),
            has_new_token: false,
            notifications: Vec::new(),
        };
        let result = operation(&mut record, &mut env);
        let FileContext { has_new_token, last_token, notifications, .. } = env;
        // Write the token before the record. A crash between the two writes then skips a token, but
        // never issues one twice.
        if has_new_token {
            files.write(TOKEN_FILE, &last_token.to_string())?;
        }
        if record.is_empty() {
            if existed {
                files.remove(&file)?;
            }
        } else {
            files.write(&file, &text::format_line(name.as_str(), &record, now))?;
        }
        for (client, notification) in notifications {
            client::notify(files, client, &notification);
        }
        Ok(result)
    }

    fn read_record(&self, file: &str, now: Timestamp) -> io::Result<Option<(String, LockRecord)>> {
        match self.files.read(file)?.map(|line| text::parse_line(&line, now)) {
            None => Ok(None),
            Some(FileContent::Record(name, record)) => Ok(Some((name, record))),
            Some(FileContent::NewerLayout) => Err(io::ErrorKind::Unsupported.into()),
            Some(FileContent::Invalid) => Err(io::ErrorKind::InvalidData.into()),
        }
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
    has_new_token: bool,
    notifications: Vec<(ClientId, String)>,
}

impl LockRecordContext for FileContext<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn next_token(&mut self) -> Token {
        self.last_token = self.min_token();
        self.has_new_token = true;
        Token::new_clamped(self.last_token)
    }

    fn min_token(&self) -> u64 {
        unix_micros().max(self.last_token + 1)
    }

    fn is_alive(&mut self, client: ClientId) -> bool {
        client::is_alive(self.files, client)
    }

    fn on_granted(&mut self, to: &Owner, token: Token) {
        self.notifications.push((to.client, client::grant_notification(to.id, token)));
    }

    fn on_lock_changed(&mut self, to: &Owner) {
        self.notifications.push((to.client, client::poll_notification(to.id)));
    }

    fn on_revoked(&mut self, from: &Owner) {
        self.notifications.push((from.client, client::revocation_notification(from.id)));
    }
}

impl Directory {
    /// Converts an I/O error into a fencelock error that names the directory.
    fn to_error(&self, error: io::Error) -> Error {
        let path = self.path();
        match error.kind() {
            io::ErrorKind::Unsupported => Error::new(
                ErrorKind::Unsupported,
                format!("{path} was written by a newer version of fencelock; update this one"),
            ),
            io::ErrorKind::InvalidData => Error::new(
                ErrorKind::Conflict,
                format!("a file in {path} is not one of fencelock's; it was left untouched"),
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
}
