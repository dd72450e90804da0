//! Ends the process's [rest](crate::housekeeping) when a watched path changes.
//!
//! A pod does without inotify. A node allows only 128 instances per user by default, which the sidecars would take
//! from the applications that share their user ID.

use std::{
    collections::HashSet,
    env,
    fs::{self, File},
    io::{self, Read},
    path::{self, Path},
    sync::{Arc, LazyLock},
    thread,
};

use rustix::{
    fs::inotify::{self, CreateFlags, WatchFlags},
    io::Errno,
};

use crate::housekeeping::{ACTIVE_INTERVAL, record_activity};

/// Limits the directories and links that one path may lead through.
const MAX_COMPONENTS: usize = 256;

const REPLACED: WatchFlags = WatchFlags::MOVE_SELF.union(WatchFlags::DELETE_SELF);
const ENTRY_ADDED: WatchFlags = WatchFlags::CREATE.union(WatchFlags::MOVED_TO);
const CHANGED: WatchFlags = WatchFlags::MODIFY
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVED_FROM)
    .union(ENTRY_ADDED);

static INOTIFY: LazyLock<io::Result<Arc<File>>> = LazyLock::new(start);

/// Returns `true` if the next change to `path` will end the rest.
pub(super) fn watch(path: &Path) -> bool {
    !is_in_pod() && INOTIFY.as_ref().is_ok_and(|inotify| add_watches(inotify, path).is_ok())
}

pub(super) fn is_in_pod() -> bool {
    env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

fn start() -> io::Result<Arc<File>> {
    let inotify = Arc::new(File::from(inotify::init(CreateFlags::CLOEXEC)?));
    let mut events = Arc::clone(&inotify);
    thread::Builder::new().name("file-events".to_owned()).spawn(move || {
        while events.read(&mut [0; 4096]).err().is_none_or(|error| error.kind() == io::ErrorKind::Interrupted)
        {
            record_activity();
            thread::sleep(ACTIVE_INTERVAL);
        }
    })?;
    Ok(inotify)
}

/// Watches `path`, and every directory and link that leads to it. The kernel removes a watch along with its file.
fn add_watches(inotify: &File, path: &Path) -> io::Result<()> {
    let watch_if_present =
        |path: &Path, flags| match inotify::add_watch(inotify, path, flags | WatchFlags::MASK_ADD) {
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(false),
            result => result.map(|_| true),
        };
    let mut pending = vec![path::absolute(path)?];
    let mut seen = HashSet::new();
    while let Some(component) = pending.pop() {
        let Some(parent) = component.parent().filter(|_| seen.insert(component.clone())) else { continue };
        (seen.len() <= MAX_COMPONENTS).ok_or(Errno::LOOP)?;
        if !watch_if_present(&component, REPLACED | WatchFlags::DONT_FOLLOW)? {
            watch_if_present(parent, ENTRY_ADDED)?;
        }
        pending.extend(fs::read_link(&component).map(|target| parent.join(target)));
        pending.push(parent.to_owned());
    }
    watch_if_present(path, CHANGED)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn reports_only_changes_that_affect_the_path() {
        let cases = [
            ("a/file", "echo >>a/file", true),
            ("a/file", ": <>a/file", true),
            ("a/file", "chmod 600 a/file", true),
            ("a/file", "mv a/other a/file", true),
            ("a/file", "rm a/file", true),
            ("a/file", "mv a old", true),
            ("a/file", "echo >>hard-link", true),
            ("a/new/file", "mkdir a/new", true),
            ("a", "touch a/new", true),
            ("link", "echo >>a/file", true),
            ("link", "ln -s b next && mv -T next ..data", true),
            ("link", "cat link; echo >>a/other; touch new a/new; rm a/other", false),
        ];
        for (path, change, is_reported) in cases {
            let directory = tempfile::tempdir().unwrap();
            let run = |script| {
                let status = Command::new("sh").args(["-ec", script]).current_dir(&directory).status();
                assert!(status.unwrap().success(), "{script}");
            };
            run("mkdir a; touch a/file a/other; ln a/file hard-link; ln -s a ..data; ln -s ..data/file link");
            let mut events = File::from(inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap());
            add_watches(&events, &directory.path().join(path)).unwrap();
            run(change);
            assert_eq!(events.read(&mut [0; 4096]).is_ok(), is_reported, "{path}: {change}");
        }
    }
}
