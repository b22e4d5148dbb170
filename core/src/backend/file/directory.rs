//! Opens the lock directory, checks its permissions, and locks single files in it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::{
    AtFlags, Dir, FileType, FlockOperation, Mode, OFlags, flock, fstat, mkdirat, open, openat,
    renameat, unlinkat,
};
use rustix::io::Errno;

use crate::error::{Error, Result};

/// The largest write that is atomic, even if the process is killed in the middle.
const MAX_ATOMIC_WRITE_BYTES: usize = 4096;
pub(super) const PRIVATE_FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
/// The delay between two attempts to lock a file. It is short, because other clients hold the lock
/// for only one operation.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A directory of locks.
pub(super) struct Directory {
    path: String,
    /// The open directory. The mutex lets this client run one operation at a time.
    files: Mutex<DirectoryFiles>,
}

/// Gives access to the files of an open directory.
pub(super) struct DirectoryFiles(OwnedFd);

/// A file that this client has locked with `flock`, until this value is dropped.
pub(super) struct LockedFile<'a> {
    files: &'a DirectoryFiles,
    name: &'a str,
    file: File,
}

impl Directory {
    /// Creates the directory if it is missing. Fails if other users can write to it.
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
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_linked(&files.0) {
            // The open directory was deleted. Reopen the path to use the same directory as other
            // clients.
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
            let file = files.open_file(name, OFlags::RDWR | OFlags::CREATE)?;
            files.try_lock(name, file)?.map(|file| operation(files, &file)).transpose()
        };
        loop {
            match self.with_files(attempt)? {
                Some(result) => return Ok(result),
                None => tokio::time::sleep(LOCK_RETRY_DELAY).await,
            }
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

    pub(super) fn directory(&self) -> &OwnedFd {
        &self.0
    }

    /// Locks an open file. Returns `None` if another client was faster.
    fn try_lock<'a>(&'a self, name: &'a str, file: File) -> io::Result<Option<LockedFile<'a>>> {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            // Another client may have removed or replaced the file between `open` and `flock`. A
            // lock on such a file excludes no client.
            Ok(()) => Ok(Some(LockedFile { files: self, name, file })
                .filter(|locked| is_linked(&locked.file))),
            Err(Errno::AGAIN) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        Ok(openat(&self.0, name, flags, PRIVATE_FILE_MODE)?.into())
    }

    /// Returns the first line of a file without locking the file, or `None` if there is no line.
    pub(super) fn read_unlocked(&self, name: &str) -> io::Result<Option<String>> {
        let read = || match self.open_file(name, OFlags::RDONLY) {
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
        entry_names(Dir::read_from(&self.0)?)
    }
}

impl LockedFile<'_> {
    /// Returns the first line of the file, or `None` if it has no complete line. Call it only once.
    pub(super) fn read(&self) -> io::Result<Option<String>> {
        first_line(&self.file)
    }

    /// Replaces the file's line atomically. After a crash, the file has either the old line or the
    /// new one.
    pub(super) fn write(&self, line: &str) -> io::Result<()> {
        let text = format!("{line}\n");
        if text.len() > MAX_ATOMIC_WRITE_BYTES {
            let draft = format!("{}.draft", self.name);
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC;
            self.files.open_file(&draft, flags)?.write_all(text.as_bytes())?;
            return Ok(renameat(&self.files.0, &draft, &self.files.0, self.name)?);
        }
        // Overwrite in place, because a rename makes some file systems flush to disk. Truncating is
        // unnecessary, because `read` stops at the first line break.
        self.file.write_all_at(text.as_bytes(), 0)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        self.files.remove(self.name)
    }
}

impl Drop for LockedFile<'_> {
    fn drop(&mut self) {
        // Closing isn't enough, because a child that was forked during the operation shares the
        // lock.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

/// Returns true if the open file or directory hasn't been deleted.
fn is_linked(file: impl AsFd) -> bool {
    fstat(file).is_ok_and(|stat| stat.st_nlink > 0)
}

fn first_line(mut file: &File) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let Some(end) = bytes.iter().position(|&byte| byte == b'\n') else { return Ok(None) };
    bytes.truncate(end);
    String::from_utf8(bytes).map(Some).map_err(io::Error::other)
}

/// Returns the names in a directory that are valid UTF-8.
pub(super) fn entry_names(directory: Dir) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in directory {
        names.extend(entry?.file_name().to_str().map(str::to_owned));
    }
    Ok(names)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g1_one_client_at_a_time_locks_the_file_that_has_the_name() {
        let home = tempfile::tempdir().unwrap();
        let files = DirectoryFiles::open(home.path().join("locks").to_str().unwrap()).unwrap();
        let open = || files.open_file("a", OFlags::RDWR | OFlags::CREATE).unwrap();
        let try_lock = |file| files.try_lock("a", file).unwrap();
        let (first, opened_early) = (try_lock(open()).unwrap(), open());
        assert!(try_lock(open()).is_none());
        // A forked child has such a copy of the descriptor.
        let _inherited = first.file.try_clone().unwrap();
        drop(first);
        try_lock(open()).expect("the copy keeps no lock").remove().unwrap();
        assert!(try_lock(opened_early).is_none(), "that file was removed");
    }
}
