//! Removes the files of locks that have ended without an update, as after a `min_hold` or a killed
//! holder. Each acquire continues a pass through the directory by a few files.
//!
//! A file is removed under its lock, as by a release. The last token is stored elsewhere, so it stays.

use std::io;
use std::sync::MutexGuard;
use std::time::Duration;

use super::directory::{first_line, is_hash};
use super::stamp::BootClock;
use super::system::DirectoryFiles;
use super::text::{self, FileContent};
use super::{FileContext, lock_file_name};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::runtime::clock::Instant;
use crate::runtime::random::random_bytes;

/// The most entries of the directory that one step handles.
const MAX_ENTRIES_PER_STEP: usize = 16;
/// The most files that one step reads in vain. An acquire adds up to one, so each pass ends.
const MAX_KEPT_PER_STEP: usize = 2;
/// A larger file isn't read, because that would delay the acquire. It fits thousands of holders.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The most files of a client's first pass.
const FIRST_PASS_FILES: usize = 256;
/// The steps that are skipped between two passes, so that a small directory costs almost nothing.
const STEPS_BETWEEN_PASSES: usize = 64;
/// The time from the start of a pass after which no more steps are skipped.
const MAX_PASS_INTERVAL: Duration = Duration::from_secs(1);

/// A client's position in its pass through the directory.
#[derive(Default)]
pub(super) struct Sweeper(Mutex<Pass>);

#[derive(Default)]
struct Pass {
    /// The remaining file names, or `None` if the pass has ended.
    names: Option<Box<dyn Iterator<Item = String> + Send>>,
    steps_to_skip: usize,
    next_pass_at: Option<Instant>,
}

impl Sweeper {
    /// Starts the first pass at a random file. Otherwise, short processes would all read the same files.
    pub(super) fn start(&self, files: &DirectoryFiles) -> io::Result<()> {
        let mut names = files.lock_file_names()?;
        let first = usize::from_ne_bytes(random_bytes()) % names.len().max(1);
        names.rotate_left(first);
        names.truncate(FIRST_PASS_FILES);
        names.shrink_to_fit();
        self.pass().names = Some(Box::new(names.into_iter()));
        Ok(())
    }

    /// Closes the directory of the current pass.
    pub(super) fn stop(&self) {
        self.pass().names = None;
    }

    /// Removes the expired files among the next few.
    pub(super) fn step(&self, files: &DirectoryFiles, clock: BootClock) -> io::Result<()> {
        let mut pass = self.pass();
        if pass.names.is_none() {
            let now = Instant::now();
            if pass.steps_to_skip > 0 && pass.next_pass_at.is_some_and(|at| now < at) {
                pass.steps_to_skip -= 1;
                return Ok(());
            }
            *pass = Pass {
                names: Some(Box::new(files.stream_file_names()?)),
                steps_to_skip: STEPS_BETWEEN_PASSES,
                next_pass_at: Some(now.plus(MAX_PASS_INTERVAL)),
            };
        }
        let mut kept = 0;
        for _ in 0..MAX_ENTRIES_PER_STEP {
            let Some(name) = pass.names.as_mut().and_then(Iterator::next) else {
                pass.names = None;
                break;
            };
            if is_hash(&name) && !remove_if_expired(files, &name, clock).unwrap_or(false) {
                kept += 1;
            }
            if kept == MAX_KEPT_PER_STEP {
                break;
            }
        }
        Ok(())
    }

    fn pass(&self) -> MutexGuard<'_, Pass> {
        self.0.lock()
    }
}

/// Removes a lock's file that has no holder, cooldown or waiter left. Returns true if it did.
fn remove_if_expired(files: &DirectoryFiles, file: &str, clock: BootClock) -> io::Result<bool> {
    let is_expired = |line: Option<String>| {
        let now = clock.now();
        let content = line.map(|line| text::parse_line(&line, now));
        let Some(FileContent::Record(name, record)) = content else { return false };
        // A record under another file name is a copy that fencelock didn't make.
        Name::new(&name).is_ok_and(|name| {
            lock_file_name(&name) == file
                && !record.info(&name, &mut FileContext::new(files, now, None)).is_in_use()
        })
    };
    // Read without the lock first, so that neither a holder nor another program finds its file locked.
    let unlocked = files.open_for_reading(file)?;
    if unlocked.metadata()?.len() > MAX_FILE_BYTES || !is_expired(first_line(&unlocked)?) {
        return Ok(false);
    }
    drop(unlocked);
    match files.try_lock_existing(file)? {
        Some(locked) if is_expired(locked.read()?) => locked.remove().map(|()| true),
        _ => Ok(false),
    }
}
