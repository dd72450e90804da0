//! Reads the node's processes from `/proc`.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
};

use crds::names::is_valid_object_name;
use rustix::fs::{Mode, OFlags, openat};

/// Maximum bytes to read from one file of a process.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The device and inode that identify a namespace.
pub(super) type NamespaceId = (u64, u64);

/// A process that waits for its pod's rules.
pub(super) struct WaitingProcess {
    /// The namespace and name of the pod, as the process claims them.
    pub(super) pod_namespace: String,
    pub(super) pod_name: String,
    /// The contents of `/proc/PID/cgroup`.
    pub(super) cgroups: String,
    /// The process's network namespace.
    pub(super) network: File,
    pub(super) network_id: NamespaceId,
}

impl WaitingProcess {
    /// Returns `None` unless the process is running `sidecar redirect --wait`.
    pub(super) fn inspect(pid: u32) -> Option<Self> {
        // All files are opened through one descriptor, so they cannot belong to a later process with this ID.
        let directory = File::open(format!("/proc/{pid}")).ok()?;
        let open =
            |name: &str| openat(&directory, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok();
        let read = |name: &str| {
            let mut bytes = Vec::new();
            File::from(open(name)?).take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;
            Some(String::from_utf8_lossy(&bytes).into_owned())
        };
        // Check the name first, because reading the arguments can block on the process's memory.
        read("comm").filter(|name| name == "sidecar\n")?;
        let command_line = read("cmdline")?;
        let mut arguments = command_line.split('\0').skip(1);
        if arguments.next() != Some("redirect") || !arguments.any(|argument| argument == "--wait") {
            return None;
        }
        let environment = read("environ")?;
        let variable = |prefix: &str| {
            let value = environment.split('\0').find_map(|entry| entry.strip_prefix(prefix))?;
            is_valid_object_name(value).then(|| value.to_owned())
        };
        let network = File::from(open("ns/net")?);
        Some(Self {
            pod_namespace: variable("POD_NAMESPACE=")?,
            pod_name: variable("POD_NAME=")?,
            cgroups: read("cgroup")?,
            network_id: namespace_id(&network).ok()?,
            network,
        })
    }
}

pub(super) fn list_pids() -> io::Result<Vec<u32>> {
    let entries = fs::read_dir("/proc")?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Returns the network namespaces of this process and, if it can be inspected, of process 1. Where the node is
/// itself a sandbox, process 1 can be out of reach even for a privileged container.
pub(super) fn host_namespaces() -> io::Result<Vec<NamespaceId>> {
    let id = |path| namespace_id(&File::open(path)?);
    Ok([id("/proc/self/ns/net")?].into_iter().chain(id("/proc/1/ns/net")).collect())
}

fn namespace_id(namespace: &File) -> io::Result<NamespaceId> {
    namespace.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}
