//! A slot is a numbered subdirectory with one process's segments. Several sidecars can use the same cache
//! directory: each locks the first free slot, so a replacement inherits the files of its predecessor.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    hash::{BuildHasher, RandomState},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use super::{
    free_space::DiskSpace,
    index_file::{self, EntryLocation, IndexEntry},
};

const LOCK_FILE: &str = "lock";
const ID_FILE: &str = "id";
const TEMP_FILE: &str = "index.new";
/// Index files are smaller than this, so a larger one is damaged.
const MAX_INDEX_FILE_BYTES: u64 = 16 << 20;

/// The files of a slot, which may belong to another process.
pub(super) struct SlotFiles(PathBuf);

/// A slot that this process has locked.
pub(super) struct LockedSlot {
    pub(super) files: SlotFiles,
    lock: File,
}

impl LockedSlot {
    /// Locks the first free slot among the first `max_slots`, creating it if necessary.
    pub(super) fn acquire(directory: &Path, max_slots: u32) -> io::Result<Self> {
        for number in 0..max_slots {
            let path = directory.join(number.to_string());
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            if let Some(slot) = SlotFiles(path).try_lock()? {
                return Ok(slot);
            }
        }
        Err(io::Error::other("other processes have locked the directory"))
    }

    /// Returns `true` if another process has deleted the slot.
    pub(super) fn is_deleted(&self) -> bool {
        self.lock.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }

    /// Returns the random number that identifies this slot, creating it if it is missing or damaged.
    pub(super) fn load_id(&self) -> io::Result<u64> {
        let path = self.files.0.join(ID_FILE);
        let mut bytes = [0; 8];
        if File::open(&path).and_then(|mut file| file.read_exact(&mut bytes)).is_err() || bytes == [0; 8] {
            bytes = RandomState::new().hash_one(&path).to_be_bytes();
            fs::rename(self.write_temp_file(&bytes)?, path)?;
        }
        Ok(u64::from_be_bytes(bytes))
    }

    pub(super) fn create_data_file(&self, number: u64) -> io::Result<File> {
        private_file().create_new(true).open(self.files.data_path(number))
    }

    /// Replaces an index file atomically. It needs no fsync, because checksums reveal any lost write.
    pub(super) fn write_index(&self, number: u64, content: &[u8]) -> io::Result<()> {
        fs::rename(self.write_temp_file(content)?, self.files.index_path(number))
    }

    pub(super) fn check_writable(&self) -> io::Result<()> {
        fs::remove_file(self.write_temp_file(&[0])?)
    }

    fn write_temp_file(&self, content: &[u8]) -> io::Result<PathBuf> {
        let path = self.files.0.join(TEMP_FILE);
        private_file().create(true).truncate(true).open(&path)?.write_all(content)?;
        Ok(path)
    }

    pub(super) fn disk_space(&self) -> io::Result<DiskSpace> {
        let stats = rustix::fs::fstatvfs(&self.lock)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        Ok(DiskSpace { size: bytes(stats.f_blocks), free: bytes(stats.f_bavail) })
    }
}

impl SlotFiles {
    /// Returns the slots at most `depth` levels below `directory`. A missing directory has none.
    pub(super) fn find_all(directory: &Path, depth: u32) -> io::Result<Vec<Self>> {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut slots = Vec::new();
        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            let is_numbered = entry.file_name().to_str().is_some_and(|name| name.parse::<u32>().is_ok());
            if is_numbered && path.join(LOCK_FILE).is_file() {
                slots.push(Self(path));
            } else if depth > 1 && entry.file_type()?.is_dir() && entry.file_name() != "lost+found" {
                slots.extend(Self::find_all(&path, depth - 1)?);
            }
        }
        Ok(slots)
    }

    /// Returns `None` if the slot is in use.
    pub(super) fn try_lock(self) -> io::Result<Option<LockedSlot>> {
        let lock = private_file().create(true).truncate(false).open(self.0.join(LOCK_FILE))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(LockedSlot { files: self, lock })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the numbers of all segments that have a data file or an index file.
    pub(super) fn segment_numbers(&self) -> io::Result<BTreeSet<u64>> {
        let mut numbers = BTreeSet::new();
        for entry in fs::read_dir(&self.0)? {
            let name = entry?.file_name();
            if let Some((number, "data" | "index")) = name.to_str().and_then(|name| name.split_once('.')) {
                numbers.extend(number.parse::<u32>().map(u64::from));
            }
        }
        Ok(numbers)
    }

    pub(super) fn open_data_file(&self, number: u64) -> io::Result<File> {
        File::open(self.data_path(number))
    }

    /// Reads a segment's index. Fails with `InvalidData` if it is damaged.
    pub(super) fn read_index(&self, number: u64) -> io::Result<Vec<(IndexEntry, EntryLocation)>> {
        let mut content = Vec::new();
        File::open(self.index_path(number))?.take(MAX_INDEX_FILE_BYTES).read_to_end(&mut content)?;
        index_file::decode(&content).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Deletes a segment's files. Missing files are not an error.
    pub(super) fn remove_segment(&self, number: u64) -> io::Result<()> {
        let remove = |path| match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        remove(self.index_path(number)).and(remove(self.data_path(number)))
    }

    fn data_path(&self, number: u64) -> PathBuf {
        self.0.join(format!("{number}.data"))
    }

    pub(super) fn index_path(&self, number: u64) -> PathBuf {
        self.0.join(format!("{number}.index"))
    }
}

/// Reads one entry of an index file. Fails with `InvalidData` if it is damaged.
pub(super) fn read_index_entry(path: &Path, location: EntryLocation) -> io::Result<IndexEntry> {
    let mut bytes = vec![0; location.length as usize];
    File::open(path)?.read_exact_at(&mut bytes, location.offset.into())?;
    index_file::decode_at(&bytes, location).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}
