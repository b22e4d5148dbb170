//! Each client's inbox on Windows: a UDP socket on loopback, and a file that contains its port.
//!
//! The client keeps that file open, which shows that it is alive. Other users can send to the port,
//! so no notification grants a lock by itself.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::windows::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use windows_sys::Win32::Storage::FileSystem::FILE_SHARE_READ;

use super::{DirectoryFiles, overwrite};
use crate::backend::EventSink;
use crate::backend::file::directory::first_line;
use crate::backend::file::notifications::{self, INBOX_PREFIX, inbox_name};
use crate::mutex::Mutex;
use crate::protocol::owner::ClientId;
use crate::runtime::task::OwnedTask;

/// The number of notifications in one burst from which the socket may have dropped some.
const MAX_SAFE_BURST: usize = 32;

/// The inbox of this client, and the task that reads it.
pub(crate) struct Inbox {
    id: ClientId,
    events: Arc<dyn EventSink>,
    open: Mutex<Option<(File, OwnedTask)>>,
}

impl Inbox {
    pub(crate) fn new(events: Arc<dyn EventSink>) -> Self {
        Inbox { id: ClientId::random(), events, open: Mutex::new(None) }
    }

    pub(crate) fn id(&self) -> ClientId {
        self.id
    }

    /// Creates the inbox, unless it exists.
    pub(crate) fn ensure_exists(&self, files: &DirectoryFiles) -> io::Result<()> {
        let mut open = self.open.lock();
        if open.is_none() {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.set_nonblocking(true)?;
            let path = files.0.join(inbox_name(self.id));
            let file = super::read_write().share_mode(FILE_SHARE_READ).open(path)?;
            overwrite(&file, &socket.local_addr()?.port().to_string())?;
            let reader = read_notifications(socket.try_into()?, self.events.clone());
            *open = Some((file, OwnedTask::spawn(reader)));
        }
        Ok(())
    }

    /// Removes the inbox. From now on, other clients treat this one as dead and drop its locks.
    pub(crate) fn remove(&self, directory: &str) {
        *self.open.lock() = None;
        let _ = fs::remove_file(Path::new(directory).join(inbox_name(self.id)));
    }
}

/// Returns false if the client's process has exited. Returns true if it is running or its state is
/// unknown.
pub(crate) fn is_alive(files: &DirectoryFiles, id: ClientId) -> bool {
    let opened = File::options().write(true).open(files.0.join(inbox_name(id)));
    opened.is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
}

/// Removes the inboxes of dead clients. Windows refuses to delete those of living ones.
pub(crate) fn remove_dead_inboxes(files: &DirectoryFiles) -> io::Result<()> {
    for name in files.file_names()? {
        if name.strip_prefix(INBOX_PREFIX).is_some_and(|id| id.parse::<ClientId>().is_ok()) {
            let _ = fs::remove_file(files.0.join(name));
        }
    }
    Ok(())
}

/// Sends a notification to a client. Errors are ignored, because that client also sees the change
/// in its next request.
pub(crate) fn notify(files: &DirectoryFiles, id: ClientId, notification: &str) {
    if let Ok(Some(line)) = File::open(files.0.join(inbox_name(id))).and_then(|f| first_line(&f))
        && let Ok(port) = line.parse()
        && let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
    {
        let _ = socket.send_to(notification.as_bytes(), (Ipv4Addr::LOCALHOST, port));
    }
}

async fn read_notifications(socket: tokio::net::UdpSocket, events: Arc<dyn EventSink>) {
    // The largest datagram fits, so no sender can cause an error.
    let mut buffer = vec![0; 1 << 16];
    while socket.readable().await.is_ok() {
        let mut burst = 0;
        while burst <= MAX_SAFE_BURST
            && let Ok((count, _)) = socket.try_recv_from(&mut buffer)
        {
            notifications::dispatch(String::from_utf8_lossy(&buffer[..count]).trim_end(), &*events);
            burst += 1;
        }
        if burst > MAX_SAFE_BURST {
            events.on_notifications_missed();
        }
        tokio::task::yield_now().await;
    }
}
