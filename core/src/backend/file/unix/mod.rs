//! The files on Linux and macOS. Each update locks one file with `flock`. Nothing else is ever
//! locked, so a stopped process blocks one name at most.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{
    AtFlags, Dir, FileType, FlockOperation, Mode, OFlags, flock, fstat, mkdirat, open, openat,
    renameat, unlinkat,
};
use rustix::io::Errno;

use super::directory::{first_line, unusable_error};
use crate::error::Result;

pub(super) mod client;
mod last_token;

/// The largest write that is atomic, even if the process is killed in the middle.
const MAX_ATOMIC_WRITE_BYTES: usize = 4096;
const PRIVATE_FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
pub(super) const URL_FORM: &str = "file:///absolute/directory";

/// Gives access to the files of an open directory.
pub(crate) struct DirectoryFiles(OwnedFd);

/// A file that this client has locked with `flock`, until this value is dropped.
pub(super) struct LockedFile<'a> {
    files: &'a DirectoryFiles,
    name: &'a str,
    file: File,
}

/// Returns the absolute path in the part of a URL after `file://`.
pub(super) fn absolute_path(text: &str) -> Option<&str> {
    text.starts_with('/').then_some(text)
}

impl DirectoryFiles {
    pub(super) fn open(path: &str) -> Result<Self> {
        open_private_directory(path).map(DirectoryFiles).map_err(|error| {
            let reason = match error {
                Errno::LOOP | Errno::NOTDIR => "is a symbolic link or not a directory",
                Errno::PERM => "belongs to another user, or is writable by others",
                _ => "cannot be used",
            };
            let text = format!(
                "the lock directory {path} {reason}; it must be a directory owned by this user \
                 with mode 0700"
            );
            unusable_error(text, error.into())
        })
    }

    pub(super) fn was_deleted(&self) -> bool {
        !is_linked(&self.0)
    }

    fn directory(&self) -> &OwnedFd {
        &self.0
    }

    /// Locks the file of a name. Returns `None` if another client was faster.
    pub(super) fn try_lock<'a>(&'a self, name: &'a str) -> io::Result<Option<LockedFile<'a>>> {
        self.try_lock_file(name, self.open_file(name, OFlags::RDWR | OFlags::CREATE)?)
    }

    /// Like `try_lock`, but fails if the file is missing.
    pub(super) fn try_lock_existing<'a>(
        &'a self,
        name: &'a str,
    ) -> io::Result<Option<LockedFile<'a>>> {
        self.try_lock_file(name, self.open_file(name, OFlags::RDWR)?)
    }

    fn try_lock_file<'a>(
        &'a self,
        name: &'a str,
        file: File,
    ) -> io::Result<Option<LockedFile<'a>>> {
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
        // Without `NONBLOCK`, opening a stray pipe would block the thread.
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        Ok(openat(&self.0, name, flags, PRIVATE_FILE_MODE)?.into())
    }

    pub(super) fn open_for_reading(&self, name: &str) -> io::Result<File> {
        self.open_file(name, OFlags::RDONLY)
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        match unlinkat(&self.0, file, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn file_names(&self) -> io::Result<Vec<String>> {
        entry_names(Dir::read_from(&self.0)?)
    }

    /// Reads the names in the directory on demand, up to the first error.
    pub(super) fn stream_file_names(&self) -> io::Result<impl Iterator<Item = String> + use<>> {
        let entries = Dir::read_from(&self.0)?.map_while(|entry| entry.ok());
        Ok(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()))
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

    /// Returns the highest token of any name, or `None` if there has been none.
    pub(super) fn last_token(&self) -> io::Result<Option<u64>> {
        last_token::read(self.files)
    }

    /// Raises the last token to at least `token`. `last` is the result of `last_token`.
    pub(super) fn raise_last_token(&self, last: Option<u64>, token: u64) -> io::Result<()> {
        last_token::raise(self.files, last, token)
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

/// Returns the names in a directory that are valid UTF-8.
fn entry_names(directory: Dir) -> io::Result<Vec<String>> {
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
        let try_lock = |file| files.try_lock_file("a", file).unwrap();
        let (first, opened_early) = (try_lock(open()).unwrap(), open());
        assert!(try_lock(open()).is_none());
        // A forked child has such a copy of the descriptor.
        let _inherited = first.file.try_clone().unwrap();
        drop(first);
        try_lock(open()).expect("the copy keeps no lock").remove().unwrap();
        assert!(try_lock(opened_early).is_none(), "that file was removed");
    }
}
