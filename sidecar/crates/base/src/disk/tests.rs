use std::{
    fs,
    io::Write,
    mem,
    os::unix::fs::{PermissionsExt, symlink},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::SystemTime,
};

use super::*;

fn replace_file(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    replace(path, mode, |file| file.write_all(content))
}

fn list_names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn reader_never_sees_partial_file() {
    // Use tmpfs, where thousands of fsyncs are fast.
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = directory.path().join("file");
    let version = |number: u8| vec![b'a' + number % 26; 3000 + 100 * usize::from(number)];
    replace_file(&path, 0o644, &version(0)).unwrap();
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut seen = std::collections::HashSet::new();
            while !done.load(Ordering::Relaxed) {
                let contents = fs::read(&path).unwrap();
                let number = u8::try_from((contents.len() - 3000) / 100).unwrap();
                assert!(contents == version(number), "version {number} is incomplete");
                seen.insert(number);
            }
            seen.len()
        });
        for number in 0..5000_u32 {
            replace_file(&path, 0o644, &version((number % 200) as u8)).unwrap();
        }
        done.store(true, Ordering::Relaxed);
        assert!(reader.join().unwrap() > 1);
    });
    assert_eq!(list_names(directory.path()), ["file"]);
}

#[test]
fn crash_before_rename_keeps_old_file() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("file");
    replace_file(&path, 0o600, b"old").unwrap();
    let directory = Directory::open(temp_dir.path()).unwrap();
    let staged = directory.stage("file".as_ref(), 0o600, |file| file.write_all(b"new")).unwrap();
    let leftover = temp_dir.path().join(&staged.temp_name);
    mem::forget(staged);
    assert_eq!((fs::read(&path).unwrap(), fs::read(&leftover).unwrap()), (b"old".to_vec(), b"new".to_vec()));

    directory.remove_stale_temp_files().unwrap();
    assert!(leftover.exists(), "a recent temporary file may still be in use by another process");
    let old = SystemTime::now() - STALE_TEMP_FILE_AGE * 2;
    for path in [&leftover, &path] {
        File::options().write(true).open(path).unwrap().set_modified(old).unwrap();
    }
    directory.remove_stale_temp_files().unwrap();
    assert_eq!(list_names(temp_dir.path()), ["file"]);
}

#[test]
fn failed_write_keeps_old_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    replace_file(&path, 0o600, b"old").unwrap();
    let failed = replace(&path, 0o600, |file| {
        file.write_all(b"ne")?;
        Err(io::ErrorKind::StorageFull.into())
    });
    assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(fs::read(&path).unwrap(), b"old");
    assert_eq!(list_names(directory.path()), ["file"]);
    assert!(replace_file(&directory.path().join("nowhere/file"), 0o600, b"").is_err());
    assert!(replace_file(Path::new("/"), 0o600, b"").is_err());
}

#[test]
fn applies_mode_regardless_of_umask() {
    let directory = tempfile::tempdir().unwrap();
    let long = "n".repeat(255);
    for (name, mode) in [("a", 0o666), ("a", 0o640), ("a", 0o777), (long.as_str(), 0o400), (&long, 0o622)] {
        let path = directory.path().join(name);
        replace_file(&path, mode, b"").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, mode);
    }
}

#[test]
fn preview_mirrors_directory_until_dropped() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| temp_dir.path().join(name);
    fs::create_dir(path_of("d")).unwrap();
    for (name, content) in [("file.conf", "old"), ("other", "other"), ("d/below", "below")] {
        fs::write(path_of(name), content).unwrap();
    }
    let directory = Directory::open(temp_dir.path()).unwrap();
    let preview =
        directory.create_validation_dir("file.conf", 0o640.into(), |file| file.write_all(b"new")).unwrap();
    let preview_path = temp_dir.path().join(&preview.name);
    for (name, content) in [("file.conf", "new"), ("other", "other"), ("d/below", "below")] {
        assert_eq!(fs::read_to_string(preview_path.join(name)).unwrap(), content);
    }
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&preview_path), mode(&preview_path.join("file.conf"))), (0o711, 0o640));
    fs::create_dir_all(preview_path.join("cache/below")).unwrap();
    fs::write(preview_path.join("cache/below/file"), "").unwrap();
    drop(preview);
    assert_eq!(list_names(temp_dir.path()), ["d", "file.conf", "other"]);
    assert_eq!(fs::read(path_of("d/below")).unwrap(), b"below", "symlink targets should be kept");

    let preview = directory.create_validation_dir("file.conf", 0o640.into(), |_| Ok(())).unwrap();
    let leftover = File::open(path_of("").join(&preview.name)).unwrap();
    mem::forget(preview);
    leftover.set_modified(SystemTime::now() - STALE_TEMP_FILE_AGE * 2).unwrap();
    directory.remove_stale_temp_files().unwrap();
    assert_eq!(
        list_names(temp_dir.path()),
        ["d", "file.conf", "other"],
        "a preview should be removed after a crash too"
    );
}

#[test]
fn replace_restores_owner_or_fails() {
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = Directory::open(temp_dir.path()).unwrap();
    replace_file(&temp_dir.path().join("file"), 0o600, b"old").unwrap();
    let original = directory.file_stamp("file").unwrap().unwrap();
    let put = |before: &FileStamp, mode| {
        let staged = directory.stage("file".as_ref(), FileAccess::inherit_from(before, mode), |_| Ok(()));
        staged.and_then(StagedFile::commit)
    };
    let other = FileStamp { owner: (original.owner.0 + 1, original.owner.1 + 1), ..original };
    // Only root can change a file's owner.
    match rustix::process::geteuid().is_root() {
        true => assert_eq!(put(&other, None).unwrap().owner, other.owner),
        false => {
            assert_eq!(put(&other, None).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
            assert_eq!(directory.file_stamp("file").unwrap(), Some(original));
            assert_eq!(
                put(&other, Some(0o600)).unwrap().owner,
                original.owner,
                "an explicit mode should skip the readability check"
            );
            assert_eq!(put(&FileStamp { mode: 0o644, ..other }, None).unwrap().owner, original.owner);
        }
    }
    let replaced = put(&FileStamp { mode: 0o640, ..original }, None).unwrap();
    assert_eq!((replaced.mode(), replaced.owner), (0o640, original.owner));
    assert_eq!(directory.file_stamp("file").unwrap(), Some(replaced));
    assert_eq!(put(&original, Some(0o604)).unwrap().mode(), 0o604);
}

#[test]
fn does_not_follow_symlinks() {
    let temp_dir = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    let target = outside.path().join("target");
    fs::write(&target, "theirs").unwrap();
    symlink(outside.path(), temp_dir.path().join("directory")).unwrap();
    symlink(&target, temp_dir.path().join("file")).unwrap();
    let directory = Directory::open(temp_dir.path()).unwrap();
    assert!(directory.open_subdir("directory").is_err());
    assert!(directory.open_or_create_subdir("directory").is_err());
    assert!(directory.open_file("file").is_err());
    directory.stage("file".as_ref(), 0o644, |file| file.write_all(b"ours")).unwrap().commit().unwrap();
    assert_eq!(fs::read(temp_dir.path().join("file")).unwrap(), b"ours");
    assert_eq!(fs::read(&target).unwrap(), b"theirs");
}

#[test]
fn creates_readable_subdir_and_removes_when_empty() {
    let temp_dir = tempfile::tempdir().unwrap();
    fs::set_permissions(temp_dir.path(), fs::Permissions::from_mode(0o2700)).unwrap();
    let directory = Directory::open(temp_dir.path()).unwrap();
    let made = directory.open_or_create_subdir("a").unwrap();
    let mode = fs::metadata(temp_dir.path().join("a")).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o2755, "the setgid bit should be inherited");
    made.stage("b".as_ref(), 0o644, |_| Ok(())).unwrap().commit().unwrap();
    directory.remove_dir_if_empty("a").unwrap();
    made.remove("b").unwrap();
    made.remove("b").unwrap();
    directory.remove_dir_if_empty("a").unwrap();
    directory.remove_dir_if_empty("a").unwrap();
    assert!(list_names(temp_dir.path()).is_empty());
}
