//! Each client's inbox: a named pipe that delivers its notifications and shows that it is alive. The
//! pipe has a reader for as long as the client's process runs.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{
    AtFlags, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, openat, renameat, utimensat,
};
use rustix::io::Errno;
use tokio::net::unix::pipe;
use tokio::task::AbortHandle;

use super::{DirectoryFiles, PRIVATE_FILE_MODE};
use crate::backend::EventSink;
use crate::backend::file::notifications::{self, INBOX_PREFIX, inbox_name};
use crate::mutex::Mutex;
use crate::protocol::owner::ClientId;
use crate::runtime::unix::make_pipe;

/// The named pipe of this client, and the task that reads it.
pub(crate) struct Inbox {
    id: ClientId,
    events: Arc<dyn EventSink>,
    reader: Mutex<Option<AbortHandle>>,
}

impl Inbox {
    pub(crate) fn new(events: Arc<dyn EventSink>) -> Self {
        Inbox { id: ClientId::random(), events, reader: Mutex::new(None) }
    }

    pub(crate) fn id(&self) -> ClientId {
        self.id
    }

    /// Makes sure that this client's pipe exists. Call it before each operation that acquires or
    /// renews a lock.
    ///
    /// Each call also updates the pipe's timestamps, so that temp-file cleaners don't delete it as
    /// unused.
    pub(crate) fn ensure_exists(&self, files: &DirectoryFiles) -> io::Result<()> {
        let file = inbox_name(self.id);
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let now = Timestamps { last_access: now, last_modification: now };
        match utimensat(files.directory(), &file, &now, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(()) => return Ok(()),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        // The pipe gets its name only after it has a reader. Otherwise, another client could remove
        // it as dead.
        let draft = format!("{file}.draft");
        files.remove(&draft)?;
        make_pipe(files.directory(), &draft, PRIVATE_FILE_MODE)?;
        // Open the pipe for writing too. Otherwise the reader would get EOF as soon as the last
        // writer closes it.
        let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe = openat(files.directory(), &draft, flags, Mode::empty())?;
        let pipe = pipe::Receiver::from_file_unchecked(File::from(pipe))?;
        renameat(files.directory(), &draft, files.directory(), &file)?;
        let reader = tokio::spawn(read_notifications(pipe, self.events.clone())).abort_handle();
        self.replace_reader(Some(reader));
        Ok(())
    }

    /// Removes the pipe. From now on, other clients treat this one as dead and drop its locks.
    pub(crate) fn remove(&self, directory: &str) {
        self.replace_reader(None);
        let _ = std::fs::remove_file(Path::new(directory).join(inbox_name(self.id)));
    }

    fn replace_reader(&self, reader: Option<AbortHandle>) {
        let mut current = self.reader.lock();
        if let Some(former) = std::mem::replace(&mut *current, reader) {
            former.abort();
        }
    }
}

/// Returns false if the client's process has exited. Returns true if it is running or its state is
/// unknown.
///
/// A forked child keeps its parent's pipe open. If that parent dies, it still looks alive, and its
/// locks stay until their ttl expires.
pub(crate) fn is_alive(files: &DirectoryFiles, id: ClientId) -> bool {
    !matches!(open_for_writing(files, id), Err(Errno::NXIO | Errno::NOENT))
}

/// Opens a client's pipe. Fails with `ENXIO` if the pipe has no reader.
fn open_for_writing(files: &DirectoryFiles, id: ClientId) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    openat(files.directory(), inbox_name(id), flags, Mode::empty())
}

/// Removes the pipes of dead clients.
pub(crate) fn remove_dead_inboxes(files: &DirectoryFiles) -> io::Result<()> {
    for name in files.file_names()? {
        let Some(id) = name.strip_prefix(INBOX_PREFIX).and_then(|id| id.parse().ok()) else {
            continue;
        };
        // Leave a missing pipe alone, because its client may be creating it again.
        if matches!(open_for_writing(files, id), Err(Errno::NXIO)) {
            files.remove(&name)?;
        }
    }
    Ok(())
}

/// Sends a notification to a client. Errors are ignored, because that client also sees the change
/// in its next request.
pub(crate) fn notify(files: &DirectoryFiles, id: ClientId, notification: &str) {
    // Open the pipe for reading too. Otherwise, if the other client has just exited, the pipe would
    // have no reader and the write would raise SIGPIPE.
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    // The notification is shorter than `PIPE_BUF`, so the write is atomic.
    if let Ok(pipe) = openat(files.directory(), inbox_name(id), flags, Mode::empty()) {
        let _ = File::from(pipe).write_all(notification.as_bytes());
    }
}

/// Reads the notifications that other clients send to this one.
async fn read_notifications(pipe: pipe::Receiver, events: Arc<dyn EventSink>) {
    let mut buffer = [0; 4096];
    let mut pending = Vec::new();
    let mut may_have_overflowed = false;
    loop {
        if pipe.readable().await.is_err() {
            return;
        }
        let count = match pipe.try_read(&mut buffer) {
            Ok(0) => return,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if std::mem::take(&mut may_have_overflowed) {
                    events.on_notifications_missed();
                }
                continue;
            }
            Err(_) => return,
        };
        // A full pipe drops notifications, for example if one release admits thousands of readers.
        // The smallest pipe is full at about one buffer.
        may_have_overflowed |= count > buffer.len() / 2;
        pending.extend_from_slice(&buffer[..count]);
        while let Some(end) = pending.iter().position(|&byte| byte == b'\n') {
            let line: Vec<u8> = pending.drain(..=end).collect();
            notifications::dispatch(&String::from_utf8_lossy(&line[..end]), &*events);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::testing::expect_soon;
    use crate::leases::registry::Registry;
    use crate::protocol::owner::OwnerId;
    use crate::protocol::waiter::Notification;

    #[tokio::test]
    async fn g4_waiters_poll_after_a_full_pipe_has_dropped_notifications() {
        let (sender, receiver) = pipe::pipe().unwrap();
        let mut sender = File::from(sender.into_nonblocking_fd().unwrap());
        let line = notifications::poll(OwnerId::random());
        while sender.write_all(line.as_bytes()).is_ok() {}
        let registry = Arc::<Registry>::default();
        let inbox = registry.add_waiter(OwnerId::random());
        tokio::spawn(read_notifications(receiver, registry));
        assert_eq!(expect_soon("a notification", inbox.next()).await, Notification::Changed);
    }
}
