//! Detects writers of a file by asking for a read lease, which Linux grants only while nobody has the file
//! open for writing. See fcntl(2). Each call passes only integers to the kernel.

use std::{ffi::c_int, fs::File, io, os::fd::AsRawFd};

/// The `fcntl` command that selects the lease-break signal. The value is from `asm-generic/fcntl.h`.
const F_SETSIG: c_int = 10;

/// Returns `true` if any process has `file` open for writing. `file` must be open read-only.
///
/// Fails if the file belongs to another user, or if its file system has no leases.
pub(crate) fn has_writer(file: &File) -> io::Result<bool> {
    // The kernel sends a signal if a writer opens the file during the lease. Use SIGURG, which is ignored,
    // because the default SIGIO would kill this process.
    fcntl(file, F_SETSIG, libc::SIGURG)?;
    match fcntl(file, libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => fcntl(file, libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

fn fcntl(file: &File, command: c_int, argument: c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open during the call, and both commands take an integer, not a pointer.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_open_writer() {
        let writer = tempfile::NamedTempFile::new().unwrap();
        let reader = File::open(writer.path()).unwrap();
        assert!(has_writer(&reader).unwrap());
        let _path = writer.into_temp_path();
        assert!(!has_writer(&reader).unwrap());
    }
}
