//! Wraps command-line secrets in anonymous files, so that code that reads secrets from files can use them. No
//! other process can open these files by name.

use std::{
    fs::File,
    io::{self, Write},
    os::fd::AsRawFd,
};

use rustix::fs::{MemfdFlags, memfd_create};

/// An in-memory file (memfd) that holds a secret until it is dropped.
pub struct SecretFile(File);

impl SecretFile {
    pub fn new(secret: &str) -> io::Result<Self> {
        let mut file = File::from(memfd_create("secret", MemfdFlags::CLOEXEC)?);
        file.write_all(secret.as_bytes())?;
        Ok(Self(file))
    }

    pub fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_can_be_read_repeatedly() {
        let file = SecretFile::new("password").unwrap();
        for _ in 0..2 {
            assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "password");
        }
    }
}
