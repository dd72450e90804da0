//! Replays access patterns against a cache of 8 MiB.

use super::*;

/// Reads each object, stores it after a miss, and returns the percentage of hits.
async fn scan(cache: &DiskCache, numbers: Range<u32>, size_kib: u64) -> usize {
    let size = size_kib << 10;
    let mut hits = 0;
    for key in numbers.clone().map(numbered_key) {
        if read_object(cache, key).await.is_some() {
            hits += 1;
        } else {
            let fill = cache.start_fill(key, &ObjectVersion { size, ..version() }, true, 0..size);
            fill.unwrap().push(&vec![0; size as usize]);
            cache.flush().await;
        }
        // The cache's clock counts milliseconds.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    hits * 100 / numbers.len()
}

#[tokio::test]
async fn repeated_scan_larger_than_capacity_gets_hits() {
    for (count, size_kib) in [(288, 32), (36, 256), (9, 1024)] {
        let directory = tempfile::tempdir().unwrap();
        let cache = open(directory.path(), "8Mi").await;
        // The second data set first has to displace the other one.
        for (first, cold_scans) in [(0, 1), (1000, 2)] {
            let mut hits = Vec::new();
            for _ in 0..5 {
                hits.push(scan(&cache, first..first + count, size_kib).await);
            }
            println!("objects of {size_kib} KiB: {hits:?}");
            assert!(hits[cold_scans..].iter().all(|percent| *percent >= 60));
        }
    }
}

#[tokio::test]
async fn single_scan_keeps_reused_objects() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "8Mi").await;
    scan(&cache, 100..200, 128).await;
    scan(&cache, 0..32, 128).await;
    scan(&cache, 0..32, 128).await;
    scan(&cache, 200..400, 128).await;
    scan(&cache, 400..410, 3000).await;
    assert_eq!(scan(&cache, 0..32, 128).await, 100);
}

/// Prefetches objects of 128 KiB while there is room, and returns the end of those that were stored.
async fn prefetch(cache: &DiskCache, numbers: Range<u32>) -> u32 {
    let size = 128 << 10;
    for number in numbers.clone() {
        let Some(reservation) = cache.room().reserve(size) else { return number };
        let version = ObjectVersion { size, ..version() };
        let mut fill = cache.start_fill(numbered_key(number), &version, true, 0..size).unwrap();
        fill.mark_as_prefetch(reservation);
        fill.push(&vec![0; size as usize]);
        drop(fill);
        cache.flush().await;
    }
    numbers.end
}

#[tokio::test]
async fn unread_prefetches_displace_nothing() {
    for read_count in [1, 20, 50, 56] {
        let directory = tempfile::tempdir().unwrap();
        let cache = open(directory.path(), "8Mi").await;
        scan(&cache, 0..read_count, 128).await;
        cache.flush().await;
        let end = prefetch(&cache, 100..200).await;
        assert_eq!(read_count + end - 100, 63, "prefetches take all room, and no more");
        assert_eq!(scan(&cache, 100..101, 128).await, 100);
        scan(&cache, read_count..60, 128).await;
        assert_eq!([scan(&cache, 0..60, 128).await, scan(&cache, 100..101, 128).await], [100, 100]);
    }
}

#[tokio::test]
async fn reservations_share_the_room() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "8Mi").await;
    cache.flush().await;
    let first = cache.room().reserve(5 << 20).unwrap();
    assert!(
        cache.room().reserve(5 << 20).is_none()
            && cache.room().reserve(u64::MAX).is_none()
            && cache.room().unreserved_bytes() < 3 << 20
    );
    drop(first);
    assert_eq!(cache.room().unreserved_bytes(), 8 << 20);
}

#[tokio::test]
async fn full_cache_stores_large_object_in_one_read() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "8Mi").await;
    scan(&cache, 100..200, 128).await;
    assert_eq!([scan(&cache, 0..1, 4096).await, scan(&cache, 0..1, 4096).await], [0, 100]);
}

#[tokio::test]
async fn reading_footers_does_not_keep_old_objects() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "8Mi").await;
    scan(&cache, 100..164, 128).await;
    let mut hits = 0;
    for _ in 0..3 {
        for object in (100..164).filter_map(|number| cache.lookup(&numbered_key(number))) {
            let size = object.version().size;
            if let Some(mut read) = cache.read(object, size - 256..size, true) {
                read.read_all(&mut [0; 256]).await.unwrap();
            }
        }
        hits = scan(&cache, 0..26, 128).await;
    }
    assert_eq!(hits, 100);
}
