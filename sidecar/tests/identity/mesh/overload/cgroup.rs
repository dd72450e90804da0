//! Limits a sidecar's memory as a container runtime does.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// A memory cgroup without swap. It must be dropped after its processes.
pub(super) struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    pub(super) fn new(limit: u64) -> Self {
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = |marker| memberships.lines().find_map(|line| Some(Path::new(line.split_once(marker)?.1)));
        let root = Path::new("/sys/fs/cgroup");
        let (parent, limit_file, swap_file, swap_limit) = match own(":memory:/") {
            Some(own) => {
                (root.join("memory").join(own), "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", limit)
            }
            // In version 2, a cgroup with processes cannot give controllers to its children.
            None => (root.join(own("0::/").unwrap().with_file_name("")), "memory.max", "memory.swap.max", 0),
        };
        let cgroup =
            Self(parent.join(format!("sidecar-test-{}-{}", std::process::id(), testkit::free_port())));
        fs::create_dir(&cgroup.0).unwrap();
        fs::write(cgroup.0.join(limit_file), limit.to_string()).unwrap();
        if cgroup.0.join(swap_file).exists() {
            fs::write(cgroup.0.join(swap_file), swap_limit.to_string()).unwrap();
        }
        cgroup
    }

    /// Returns a command line that executes the program appended to it in this cgroup.
    pub(super) fn wrapper(&self) -> Vec<String> {
        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, self.0.to_str().unwrap()].map(str::to_owned).into()
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
