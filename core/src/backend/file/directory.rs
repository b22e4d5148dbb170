//! The lock directory. The module of each platform opens and locks its files.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use super::system::{DirectoryFiles, LockedFile};
use crate::error::{Error, Result};
use crate::limits::{MAX_LOCK_FILE_BYTES, check_size};
use crate::mutex::Mutex;

/// The first delays between attempts to lock a file. Another client holds that lock for only one
/// operation, which is far shorter than the runtime's timers. So these delays block the thread, as
/// the operation itself does.
const SHORT_RETRY_DELAYS: [Duration; 2] = [Duration::from_micros(50), Duration::from_micros(150)];
/// The delay between later attempts, which doesn't block the thread.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A directory of locks.
pub(super) struct Directory {
    path: String,
    /// The open directory. The mutex lets this client run one operation at a time.
    files: Mutex<DirectoryFiles>,
}

impl Directory {
    /// Creates the directory if it is missing. On Unix, fails if other users can write to it.
    pub(super) fn open(path: &str) -> Result<Self> {
        Ok(Directory { path: path.to_owned(), files: Mutex::new(DirectoryFiles::open(path)?) })
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Runs an operation that locks no file.
    pub(super) fn with_files<T>(
        &self,
        operation: impl FnOnce(&DirectoryFiles) -> io::Result<T>,
    ) -> Result<T> {
        let mut files = self.files.lock();
        if files.was_deleted() {
            // Reopen the path to use the same directory as other clients.
            *files = DirectoryFiles::open(&self.path)?;
        }
        operation(&files).map_err(|error| self.to_error(error))
    }

    /// Locks one file and runs an operation on it, once. Cancel-safe: the operation runs completely
    /// or not at all.
    ///
    /// No lock is held across an `await`, so a future that is no longer polled can't block other
    /// clients.
    pub(super) async fn with_locked_file<T>(
        &self,
        name: &str,
        operation: impl Fn(&DirectoryFiles, &LockedFile<'_>) -> io::Result<T>,
    ) -> Result<T> {
        let attempt = |files: &DirectoryFiles| {
            files.try_lock(name)?.map(|file| operation(files, &file)).transpose()
        };
        let mut short_delays = SHORT_RETRY_DELAYS.into_iter();
        loop {
            if let Some(result) = self.with_files(attempt)? {
                return Ok(result);
            }
            match short_delays.next() {
                Some(delay) => std::thread::sleep(delay),
                None => tokio::time::sleep(LOCK_RETRY_DELAY).await,
            }
        }
    }
}

impl DirectoryFiles {
    /// Returns the first line of a file without locking the file, or `None` if there is no line.
    pub(super) fn read_unlocked(&self, name: &str) -> io::Result<Option<String>> {
        let read = || match self.open_for_reading(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => first_line(&file?),
        };
        // A read that overlaps a write can return parts of two lines, so two reads must agree.
        loop {
            let line = read()?;
            if line == read()? {
                return Ok(line);
            }
        }
    }

    /// Returns the files that contain a lock's state.
    pub(super) fn lock_file_names(&self) -> io::Result<Vec<String>> {
        Ok(self.file_names()?.into_iter().filter(|name| is_hash(name)).collect())
    }
}

/// Returns true if a lock's file can have this name.
pub(super) fn is_hash(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the first line of a file, or `None` if it has no complete line.
pub(super) fn first_line(file: &File) -> io::Result<Option<String>> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it isn't a regular file"));
    }
    let size = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    check_size("the file", size, MAX_LOCK_FILE_BYTES)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let mut bytes = Vec::with_capacity(size);
    file.take(MAX_LOCK_FILE_BYTES as u64).read_to_end(&mut bytes)?;
    let Some(end) = bytes.iter().position(|&byte| byte == b'\n') else { return Ok(None) };
    bytes.truncate(end);
    String::from_utf8(bytes).map(Some).map_err(io::Error::other)
}

/// Returns the error for a directory that can't be opened.
pub(super) fn unusable_error(text: String, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::ReadOnlyFilesystem => Error::unavailable(text),
        _ => Error::invalid(text),
    }
    .with_source(error)
}
