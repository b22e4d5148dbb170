//! The files on Windows. A file that is open without write sharing is locked until its process ends.
//!
//! Renaming is no compare-and-swap here. So the file `last-token` contains the last token, and its
//! lock guards all updates in the directory. A process that is suspended during an update blocks
//! all names.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf, Prefix};
use std::time::Duration;

use windows_sys::Win32::Foundation::ERROR_SHARING_VIOLATION;
use windows_sys::Win32::Storage::FileSystem::FILE_SHARE_READ;

use super::directory::{first_line, unusable_error};
use crate::error::{Error, Result};

pub(super) mod client;

pub(super) const URL_FORM: &str = "file:///C:/absolute/directory";
const LAST_TOKEN: &str = "last-token";
/// The attempts to open a file that is being deleted. They are a millisecond apart.
const MAX_OPEN_ATTEMPTS: usize = 20;

/// Gives access to the files of a directory.
pub(crate) struct DirectoryFiles(PathBuf);

/// The file of one name. No other client updates it until this value is dropped.
pub(super) struct LockedFile<'a> {
    files: &'a DirectoryFiles,
    name: &'a str,
    file: File,
    /// The lock of the directory. It is the last field, so that it is closed last.
    last_token: File,
}

/// Returns the absolute path in the part of a URL after `file://`: `/C:/dir` or `C:\dir`.
pub(super) fn absolute_path(text: &str) -> Option<&str> {
    let path = text.strip_prefix('/').unwrap_or(text);
    (is_on_a_drive(Path::new(path)) && Path::new(path).has_root()).then_some(path)
}

fn is_on_a_drive(path: &Path) -> bool {
    matches!(path.components().next(), Some(Component::Prefix(prefix))
        if matches!(prefix.kind(), Prefix::Disk(_) | Prefix::VerbatimDisk(_)))
}

impl DirectoryFiles {
    pub(super) fn open(path: &str) -> Result<Self> {
        let unusable =
            |error| unusable_error(format!("the lock directory {path} cannot be used"), error);
        fs::create_dir_all(path).map_err(unusable)?;
        // Some local file systems can't name a file's final path, but a network drive can.
        if fs::canonicalize(path).is_ok_and(|real| !is_on_a_drive(&real)) {
            return Err(Error::invalid(format!(
                "the lock directory {path} is on a network drive; machines share no clock, so use a local drive or a server"
            )));
        }
        let files = DirectoryFiles(path.into());
        // This finds missing permissions. It also fails for a directory that Linux uses, such as
        // through WSL, because `last-token` is a folder there.
        files.try_lock_directory().map_err(unusable)?;
        Ok(files)
    }

    /// Returns false, because Windows deletes no directory in which a client has an open file.
    pub(super) fn was_deleted(&self) -> bool {
        false
    }

    /// Locks the file of a name. Returns `None` if another program is using the files.
    pub(super) fn try_lock<'a>(&'a self, name: &'a str) -> io::Result<Option<LockedFile<'a>>> {
        self.try_lock_with(name, &read_write())
    }

    /// Like `try_lock`, but fails if the file is missing.
    pub(super) fn try_lock_existing<'a>(
        &'a self,
        name: &'a str,
    ) -> io::Result<Option<LockedFile<'a>>> {
        self.try_lock_with(name, read_write().create(false))
    }

    fn try_lock_with<'a>(
        &'a self,
        name: &'a str,
        options: &OpenOptions,
    ) -> io::Result<Option<LockedFile<'a>>> {
        let Some(last_token) = self.try_lock_directory()? else { return Ok(None) };
        match self.open_file(name, options) {
            Ok(file) => Ok(Some(LockedFile { files: self, name, file, last_token })),
            Err(error) if is_in_use(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn try_lock_directory(&self) -> io::Result<Option<File>> {
        match read_write().share_mode(FILE_SHARE_READ).open(self.0.join(LAST_TOKEN)) {
            Err(error) if is_in_use(&error) => Ok(None),
            file => file.map(Some),
        }
    }

    pub(super) fn open_for_reading(&self, name: &str) -> io::Result<File> {
        self.open_file(name, File::options().read(true))
    }

    /// Opens the file of a name. Windows denies that while a reader has a deleted file open, and a
    /// virus scanner may use the file for a moment.
    fn open_file(&self, name: &str, options: &OpenOptions) -> io::Result<File> {
        for _ in 1..MAX_OPEN_ATTEMPTS {
            match options.open(self.0.join(name)) {
                Err(error)
                    if is_in_use(&error) || error.kind() == io::ErrorKind::PermissionDenied =>
                {
                    std::thread::sleep(Duration::from_millis(1));
                }
                file => return file,
            }
        }
        options.open(self.0.join(name))
    }

    pub(super) fn file_names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    /// Reads the names in the directory on demand, up to the first error.
    pub(super) fn stream_file_names(&self) -> io::Result<impl Iterator<Item = String> + use<>> {
        let entries = fs::read_dir(&self.0)?.map_while(|entry| entry.ok());
        Ok(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()))
    }
}

impl LockedFile<'_> {
    /// Returns the first line of the file, or `None` if it has no complete line. Call it only once.
    pub(super) fn read(&self) -> io::Result<Option<String>> {
        first_line(&self.file)
    }

    /// Replaces the file's line. Killing a process doesn't interrupt its write.
    pub(super) fn write(&self, line: &str) -> io::Result<()> {
        overwrite(&self.file, line)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        // A virus scanner may keep the file from being deleted. An empty file has no record either.
        self.file.set_len(0)?;
        let _ = fs::remove_file(self.files.0.join(self.name));
        Ok(())
    }

    /// Returns the highest token of any name, or `None` if there has been none. Call it only once.
    pub(super) fn last_token(&self) -> io::Result<Option<u64>> {
        let parse = |line: String| line.parse().map_err(|_| io::ErrorKind::InvalidData.into());
        first_line(&self.last_token)?.map(parse).transpose()
    }

    pub(super) fn raise_last_token(&self, _last: Option<u64>, token: u64) -> io::Result<()> {
        overwrite(&self.last_token, &token.to_string())
    }
}

fn read_write() -> OpenOptions {
    File::options().read(true).write(true).create(true).truncate(false).clone()
}

/// Writes a line in one call. Truncating is unnecessary, because readers stop at its end.
fn overwrite(file: &File, line: &str) -> io::Result<()> {
    let written = file.seek_write(format!("{line}\n").as_bytes(), 0)?;
    if written > line.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

fn is_in_use(error: &io::Error) -> bool {
    error.raw_os_error() == Some(ERROR_SHARING_VIOLATION as i32)
}
