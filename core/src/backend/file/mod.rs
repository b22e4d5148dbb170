//! `file:///dir` – locks between the processes of one machine, kept in a directory.
//!
//! | file | content |
//! |---|---|
//! | `token` | the last token of all names |
//! | `wake-<id>` | a named pipe through which one client gets notices |
//! | `<hash>` | the state of one name, in the layout of [`text`] |
//!
//! Each step locks the directory (flock), reads the file of a name and changes its
//! [`table`](super::table) entry. Then it writes the file back.
//!
//! When a process dies for any reason, the pipes of its clients lose their reader. That ends the
//! locks of these clients.
//!
//! All processes share one clock, CLOCK_BOOTTIME, so a deadline means the same instant to each of
//! them. A reboot starts that clock again; see [`stamp`].

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hmac_sha256::Hash;
use percent_encoding::percent_decode_str;

use self::client::Present;
use self::directory::{Directory, Files};
use self::stamp::{BootClock, Stamp};
use self::text::Kept;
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
use crate::protocol::table::{LockRecord, Owner, TableEnv};
use crate::runtime::clock::{Instant, unix_micros};
use crate::token::Token;

mod client;
mod directory;
mod stamp;
mod text;

const TOKEN: &str = "token";

/// A client of one directory.
pub(super) struct FileLocks {
    shared: Arc<Shared>,
}

struct Shared {
    directory: Directory,
    me: Present,
    clock: BootClock,
}

impl FileLocks {
    pub(super) async fn open(target: &BackendUrl, events: Arc<dyn EventSink>) -> Result<Self> {
        let directory = Directory::open(&path_of(target)?)?;
        let shared =
            Arc::new(Shared { directory, me: Present::new(events), clock: BootClock::find() });
        let locks = FileLocks { shared };
        locks.run(|step| client::sweep(step.files)).await?;
        Ok(locks)
    }

    /// A cancelled step never runs later, so a release needn't leave a mark for late requests.
    fn end(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        rest: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let waiter = waiter.clone();
        self.run(move |step| {
            step.at(&waiter.name, |entry, around| entry.release(waiter.owner, token, rest, around))
        })
    }

    fn run<T, F>(&self, step: F) -> ReplyFuture<T>
    where
        T: Send + 'static,
        F: FnOnce(&mut Step<'_>) -> io::Result<T> + Send + 'static,
    {
        let shared = self.shared.clone();
        Box::pin(async move {
            let Shared { directory, me, clock } = &*shared;
            directory
                .exclusively(|files| {
                    me.announce(files)?;
                    step(&mut Step { files, me, clock: *clock })
                })
                .await
        })
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.me.leave(self.directory.path());
    }
}

fn path_of(target: &BackendUrl) -> Result<String> {
    let refused = |why: &str| {
        Error::invalid(format!("the file URL {why}; it has the form file:///absolute/directory"))
    };
    let path = target.after_scheme().strip_prefix("//").filter(|path| path.starts_with('/'));
    let path = path.ok_or_else(|| refused("names a host, or no absolute directory"))?;
    if path.contains(['?', '#']) {
        return Err(refused("has options of its own"));
    }
    // A line break at the end comes from reading the URL from a file. It is no part of the path.
    let path = percent_decode_str(path.trim_ascii_end());
    let path = path.decode_utf8().map_err(|_| refused("is not UTF-8"))?;
    // The path must not end with a slash, or the system would follow a symbolic link there. `..`
    // removes the element before it, as in every URL.
    let mut directory = PathBuf::new();
    for component in Path::new(&*path).components() {
        match component {
            Component::ParentDir => _ = directory.pop(),
            component => directory.push(component),
        }
    }
    directory.into_os_string().into_string().map_err(|_| refused("is not UTF-8"))
}

impl Backend for FileLocks {
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let waiter = waiter.clone();
        self.run(move |step| {
            let me = Owner::new(&waiter, step.me.id());
            step.at(&waiter.name, |entry, around| entry.acquire(me, mode, around))
        })
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        _tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        self.end(waiter, token, Duration::ZERO)
    }

    fn release_after(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        _tombstone: bool,
        left: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        self.end(waiter, Some(token), left)
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let shared = self.shared.clone();
        self.run(move |step| {
            let renewed = leases.iter().map(|Renewal { waiter, ttl, .. }| {
                step.at(&waiter.name, |entry, around| entry.renew(waiter.owner, *ttl, around))
                    .map_err(|error| shared.directory.fault(error))
            });
            Ok(renewed.collect())
        })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let name = name.clone();
        self.run(move |step| step.at(&name, |entry, around| entry.info(&name, around)))
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        self.run(|step| {
            let mut infos = BTreeMap::new();
            for file in step.files.of_names()? {
                // Other files in the directory are no locks.
                let Ok(Some((name, _))) = step.read(&file, step.clock.now()) else { continue };
                let Ok(name) = Name::new(&name) else { continue };
                let info = step.at(&name, |entry, around| entry.info(&name, around))?;
                if info.is_in_use() {
                    infos.insert(info.name.clone(), info);
                }
            }
            Ok(infos.into_values().collect())
        })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let name = name.clone();
        self.run(move |step| step.at(&name, |entry, around| entry.force_release(around)))
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let text = "These locks exclude only the processes of this machine.";
        Box::pin(std::future::ready(Ok(vec![Guarantee::new("reach", Safety::Safe, text)])))
    }

    fn close(&self) -> ReplyFuture<()> {
        self.shared.me.leave(self.shared.directory.path());
        Box::pin(async { Ok(()) })
    }
}

/// One step of this client while it has the directory locked.
struct Step<'a> {
    files: &'a Files,
    me: &'a Present,
    clock: BootClock,
}

impl Step<'_> {
    fn at<T>(
        &mut self,
        name: &Name,
        step: impl FnOnce(&mut LockRecord, &mut Around<'_>) -> T,
    ) -> io::Result<T> {
        let files = self.files;
        let file = file_of(name);
        let now = self.clock.now();
        let before = self.read(&file, now)?;
        let existed = before.is_some();
        let mut entry = match before {
            Some((kept, entry)) if kept == name.as_str() => entry,
            Some(_) => return Err(io::Error::other("two names share one hash")),
            None => LockRecord::default(),
        };
        let last_token = files.read(TOKEN)?.and_then(|text| text.parse().ok());
        let mut around = Around {
            files,
            now: now.uptime,
            last_token: last_token.unwrap_or(0),
            minted: false,
            notices: Vec::new(),
        };
        let result = step(&mut entry, &mut around);
        let Around { minted, last_token, notices, .. } = around;
        // The token is written first. If the process dies in between, a token is skipped but never
        // given twice.
        if minted {
            files.write(TOKEN, &last_token.to_string())?;
        }
        if entry.is_empty() {
            if existed {
                files.remove(&file)?;
            }
        } else {
            files.write(&file, &text::write(name.as_str(), &entry, now))?;
        }
        for (client, notice) in notices {
            client::tell(files, client, &notice);
        }
        Ok(result)
    }

    fn read(&self, file: &str, now: Stamp) -> io::Result<Option<(String, LockRecord)>> {
        match self.files.read(file)?.map(|line| text::read(&line, now)) {
            None => Ok(None),
            Some(Kept::Entry(name, entry)) => Ok(Some((name, entry))),
            Some(Kept::NewerLayout) => Err(io::ErrorKind::Unsupported.into()),
            Some(Kept::Lost) => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Returns the file name: 128 bits of the name's SHA-256. Any lock name gives a valid file name.
fn file_of(name: &Name) -> String {
    let hash = Hash::hash(name.as_str().as_bytes());
    hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

struct Around<'a> {
    files: &'a Files,
    now: Instant,
    last_token: u64,
    minted: bool,
    notices: Vec<(ClientId, String)>,
}

impl TableEnv for Around<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn next_token(&mut self) -> Token {
        self.last_token = self.min_token();
        self.minted = true;
        Token::at_least(self.last_token)
    }

    fn min_token(&self) -> u64 {
        unix_micros().max(self.last_token + 1)
    }

    fn is_alive(&mut self, client: ClientId) -> bool {
        client::is_alive(self.files, client)
    }

    fn granted(&mut self, to: &Owner, token: Token) {
        self.notices.push((to.client, client::granted(to.id, token)));
    }

    fn revoked(&mut self, from: &Owner) {
        self.notices.push((from.client, client::revoked(from.id)));
    }
}

impl Directory {
    /// Converts an I/O error into the error that the caller of the lock gets.
    fn fault(&self, error: io::Error) -> Error {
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
    fn g1_every_spelling_of_a_directory_is_the_same_one() {
        for url in [
            "file:///a/b c",
            "file:///a/b%20c",
            "file:///a//b%20c/",
            "file:///../a/./x/../b%20c/.",
            "FILE:///a/b%20c\n",
        ] {
            let (target, _) = BackendUrl::parse(url).unwrap();
            assert_eq!(path_of(&target).unwrap(), "/a/b c", "{url:?}");
        }
    }
}
