//! Opens the lock directory, checks its permissions, and locks it for one client at a time.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::{
    AtFlags, Dir, FileType, FlockOperation, Mode, OFlags, flock, fstat, mkdirat, open, openat,
    renameat, unlinkat,
};
use rustix::io::Errno;

use crate::error::{Error, Result};

/// The temporary file for lines longer than [`MAX_ATOMIC_WRITE_BYTES`]. It is renamed over the
/// target file.
const TEMP_FILE: &str = "draft";
/// The largest write that is atomic, even if the process is killed in the middle.
const MAX_ATOMIC_WRITE_BYTES: usize = 4096;
pub(super) const PRIVATE_FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
/// The delay between two attempts to lock the directory. It is short, because other clients hold
/// the lock for only one operation.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A directory of locks.
pub(super) struct Directory {
    path: String,
    /// The open directory. `flock` excludes other clients, and this mutex excludes other threads of
    /// this client.
    files: Mutex<DirectoryFiles>,
}

/// Reads and writes the files of a directory while this client has it locked.
pub(super) struct DirectoryFiles(OwnedFd);

impl Directory {
    /// Creates the directory if it is missing. Fails if other users can write to it.
    pub(super) fn open(path: &str) -> Result<Self> {
        Ok(Directory { path: path.to_owned(), files: Mutex::new(DirectoryFiles::open(path)?) })
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Locks the directory and runs one operation. Cancel-safe: the operation runs completely or
    /// not at all.
    ///
    /// No lock is held across an `await`, so a future that is no longer polled can't block other
    /// clients.
    ///
    /// A child that is forked during an operation inherits the lock. The parent's unlock releases
    /// it for both processes.
    pub(super) async fn with_lock<T>(
        &self,
        operation: impl FnOnce(&DirectoryFiles) -> io::Result<T>,
    ) -> Result<T> {
        loop {
            {
                let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
                match flock(&files.0, FlockOperation::NonBlockingLockExclusive) {
                    Ok(()) if files.directory_exists() => {
                        let _unlock = UnlockGuard(&files.0);
                        return operation(&files).map_err(|error| self.to_error(error));
                    }
                    Ok(()) => {
                        // The open directory was deleted. Reopen the path to lock the same
                        // directory as other clients.
                        *files = DirectoryFiles::open(&self.path)?;
                        continue;
                    }
                    Err(Errno::AGAIN) => {}
                    Err(error) => return Err(self.to_error(error.into())),
                }
            }
            tokio::time::sleep(LOCK_RETRY_DELAY).await;
        }
    }
}

impl DirectoryFiles {
    fn open(path: &str) -> Result<Self> {
        open_private_directory(path).map(DirectoryFiles).map_err(|error| {
            let reason = match error {
                Errno::LOOP | Errno::NOTDIR => "is a symbolic link or not a directory",
                Errno::PERM => "belongs to another user, or others may write to it",
                _ => "cannot be used",
            };
            let text = format!(
                "the lock directory {path} {reason}; it must be a directory of this user with mode 0700"
            );
            let error = io::Error::from(error);
            match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::ReadOnlyFilesystem => {
                    Error::unavailable(text).with_source(error)
                }
                _ => Error::invalid(text).with_source(error),
            }
        })
    }

    fn directory_exists(&self) -> bool {
        fstat(&self.0).is_ok_and(|stat| stat.st_nlink > 0)
    }

    pub(super) fn directory(&self) -> &OwnedFd {
        &self.0
    }

    /// Returns the first line of the file, or `None` if the file is missing or has no complete
    /// line.
    pub(super) fn read(&self, file: &str) -> io::Result<Option<String>> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let fd = match openat(&self.0, file, flags, Mode::empty()) {
            Ok(fd) => fd,
            Err(Errno::NOENT) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let mut bytes = Vec::new();
        File::from(fd).read_to_end(&mut bytes)?;
        let Some(end) = bytes.iter().position(|&byte| byte == b'\n') else { return Ok(None) };
        bytes.truncate(end);
        String::from_utf8(bytes).map(Some).map_err(io::Error::other)
    }

    /// Replaces the file's line atomically. After a crash, the file has either the old line or the
    /// new one.
    pub(super) fn write(&self, file: &str, line: &str) -> io::Result<()> {
        let mut text = line.to_owned();
        text.push('\n');
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        if text.len() > MAX_ATOMIC_WRITE_BYTES {
            let fd = openat(&self.0, TEMP_FILE, flags | OFlags::TRUNC, PRIVATE_FILE_MODE)?;
            File::from(fd).write_all(text.as_bytes())?;
            return Ok(renameat(&self.0, TEMP_FILE, &self.0, file)?);
        }
        // Overwrite in place, because a rename makes some file systems flush to disk. Truncating is
        // unnecessary, because `read` stops at the first line break.
        let fd = openat(&self.0, file, flags, PRIVATE_FILE_MODE)?;
        File::from(fd).write_all(text.as_bytes())
    }

    pub(super) fn remove(&self, file: &str) -> io::Result<()> {
        match unlinkat(&self.0, file, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the files that contain a lock's state.
    pub(super) fn lock_file_names(&self) -> io::Result<Vec<String>> {
        let is_hash = |name: &str| name.len() == 32 && name.bytes().all(|b| b.is_ascii_hexdigit());
        Ok(self.file_names()?.into_iter().filter(|name| is_hash(name)).collect())
    }

    pub(super) fn file_names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.0)? {
            let entry = entry?;
            if let Some(name) = OsStr::from_bytes(entry.file_name().to_bytes()).to_str() {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }
}

/// Opens the directory, and creates it if needed. Fails if it is a symbolic link, belongs to
/// another user, or is accessible to other users. Parent directories aren't checked.
fn open_private_directory(path: &str) -> rustix::io::Result<OwnedFd> {
    create_directory(Path::new(path))?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = open(path, flags, Mode::empty())?;
    let stat = fstat(&handle)?;
    let others = Mode::RWXG | Mode::RWXO;
    let is_private = FileType::from_raw_mode(stat.st_mode).is_dir()
        && stat.st_uid == rustix::process::geteuid().as_raw()
        && !Mode::from_raw_mode(stat.st_mode).intersects(others);
    if is_private { Ok(handle) } else { Err(Errno::PERM) }
}

fn create_directory(path: &Path) -> rustix::io::Result<()> {
    match mkdirat(rustix::fs::CWD, path, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(Errno::NOENT) => {
            let parent = path.parent().ok_or(Errno::NOENT)?;
            // Create missing parent directories with default permissions. Only the lock directory
            // itself must be private.
            std::fs::create_dir_all(parent)
                .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
            match mkdirat(rustix::fs::CWD, path, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => Ok(()),
                Err(error) => Err(error),
            }
        }
        Err(error) => Err(error),
    }
}

struct UnlockGuard<'a>(&'a OwnedFd);

impl Drop for UnlockGuard<'_> {
    fn drop(&mut self) {
        let _ = flock(self.0, FlockOperation::Unlock);
    }
}
