//! Data folders that don't outlive the process that created them.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::fs::{Access, access, statvfs};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::spawn;
use crate::programs::variable;

/// The variable that names a folder on a disk, for servers with durable writes.
const DISK: &str = "FENCELOCK_TEST_DISK";
const MEMORY_FILE_SYSTEM: &str = "/dev/shm";
const MIN_FREE_BYTES: u64 = 1 << 30;

/// A shell script that cleans up if this process dies without running destructors, as on SIGKILL.
///
/// Its input ends when this process dies. The last line has the arguments for `kill`, or is empty
/// if no server runs. The script's argument is the folder.
const CLEANUP_SCRIPT: &str = r#"
    while read -r line; do server=$line; done
    [ -z "$server" ] || kill $server
    sleep 1
    rm -rf "$1"
"#;

/// The folder of one server. Its path is short enough for a Unix socket.
///
/// If this process dies, a helper process kills the server and removes the folder.
pub struct DataDir {
    dir: TempDir,
    cleaner: Child,
}

impl DataDir {
    /// Creates a folder on a memory file system, because on a disk every write waits for fsync.
    ///
    /// A small memory file system, as in a container, would fill up. Then the folder is on disk.
    /// The same holds for [durable](Self::is_durable) servers.
    pub fn prefer_memory() -> Self {
        if let Some(disk) = variable(DISK) {
            return Self::create_in(disk.as_ref());
        }
        let is_usable = access(MEMORY_FILE_SYSTEM, Access::WRITE_OK).is_ok()
            && statvfs(MEMORY_FILE_SYSTEM)
                .is_ok_and(|fs| fs.f_bavail * fs.f_frsize > MIN_FREE_BYTES);
        if is_usable { Self::create_in(MEMORY_FILE_SYSTEM.as_ref()) } else { Self::on_disk() }
    }

    /// Returns true if PostgreSQL, MongoDB and ZooKeeper must wait for a disk, as in production.
    pub fn is_durable() -> bool {
        variable(DISK).is_some()
    }

    /// Creates a folder in the system's temporary folder.
    pub fn on_disk() -> Self {
        Self::create_in(&std::env::temp_dir())
    }

    fn create_in(parent: &Path) -> Self {
        let dir = tempfile::Builder::new().prefix("fencelock-").tempdir_in(parent).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", CLEANUP_SCRIPT, "cleaner"]).arg(dir.path());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        DataDir { dir, cleaner: spawn(&mut command) }
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Gives the helper process the pid and the stop signal of the server that runs now.
    pub(crate) fn set_server(&self, server: Option<(u32, Signal)>) {
        let line =
            server.map_or("\n".into(), |(pid, signal)| format!("-{} {pid}\n", signal.as_raw()));
        let _ = self.cleaner.stdin.as_ref().unwrap().write_all(line.as_bytes());
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        let _ = self.cleaner.kill();
        let _ = self.cleaner.wait();
    }
}
