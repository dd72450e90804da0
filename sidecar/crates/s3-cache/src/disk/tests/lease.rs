use super::*;

const LENGTH: usize = 1 << 20;

fn large_version(id: u8) -> ObjectVersion {
    ObjectVersion { id: [id; 16], size: LENGTH as u64, ..version() }
}

#[tokio::test]
async fn leased_bytes_outlast_overwrite_and_eviction() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "4Mi").await;
    let content = testkit::pattern(LENGTH);
    let half = LENGTH as u64 / 2;
    cache.start_fill(KEY, &large_version(1), true, 0..half).unwrap().push(&content);
    let lease = cache.lease(cache.lookup(&KEY).unwrap(), 0..2 * half);
    cache.start_fill(KEY, &large_version(2), true, 0..half).unwrap().push(&content);
    cache.start_leased_fill(&lease, half..2 * half).unwrap().push(&content[LENGTH / 2..]);
    assert_eq!(cache.lookup(&KEY).unwrap().id(), [2; 16]);
    for number in 0..16 {
        cache.start_fill(numbered_key(number), &large_version(3), true, 0..2 * half).unwrap().push(&content);
        cache.flush().await;
        read_object(&cache, numbered_key(number)).await.unwrap();
    }
    let span = lease.find_span(0..2 * half, false).unwrap();
    assert_eq!(span, 0..2 * half);
    let mut body = vec![0; LENGTH];
    lease.read(span).read_all(&mut body).await.unwrap();
    assert!(body == content);
}

#[tokio::test]
async fn fill_knows_whether_it_is_followed() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "4Mi").await;
    let mut fill = cache.start_fill(KEY, &version(), true, 0..4).unwrap();
    let object = cache.lookup(&KEY).unwrap();
    let lease = cache.lease(Arc::clone(&object), 0..4);
    lease.adopt(&fill);
    fill.push(b"bo");
    assert_eq!(lease.find_span(0..4, true), Some(0..2));
    assert!(!fill.is_followed());
    let read = cache.read(Arc::clone(&object), 0..4, true).unwrap();
    assert!(fill.is_followed());
    drop(read);
    let other = cache.lease(object, 0..4);
    assert_eq!((other.find_span(0..4, false), fill.is_followed()), (None, false));
    assert_eq!((other.find_span(0..4, true), fill.is_followed()), (Some(0..4), true));
    drop(other);
    assert!(!fill.is_followed());
}

#[tokio::test]
async fn lease_does_not_count_on_segment_that_is_being_evicted() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "4Mi").await;
    cache.start_fill(KEY, &version(), true, 0..4).unwrap().push(b"body");
    cache.flush().await;
    let object = cache.lookup(&KEY).unwrap();
    assert!(object.extent_at(0).unwrap().segment.try_begin_eviction());
    assert_eq!(cache.lease(object, 0..4).find_span(0..4, false), None);
}

#[tokio::test]
async fn follower_does_not_wait_for_fill_without_room() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "4Mi").await;
    let mut fill = cache.start_fill(KEY, &version(), true, 0..4).unwrap();
    let object = cache.lookup(&KEY).unwrap();
    let mut lease = cache.lease(Arc::clone(&object), 0..4);
    lease.advance(0, 2 << 20);
    let mut read = cache.read(object, 0..4, true).unwrap();
    let mut buffer = [0; 4];
    let stopping = std::future::poll_fn(|context| fill.poll_capacity(context));
    let (result, capacity) = tokio::join!(biased; read.read_all(&mut buffer), stopping);
    assert!(matches!((result, capacity), (Err(StoreError::Missing), 0)));
}

#[tokio::test]
async fn lease_does_not_count_on_duplicate_bytes_that_were_lost() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "4Mi").await;
    cache.start_fill(KEY, &version(), true, 0..2).unwrap().push(b"bo");
    cache.flush().await;
    let object = cache.lookup(&KEY).unwrap();
    let lease = cache.lease(Arc::clone(&object), 0..4);
    let mut fill = cache.start_leased_fill(&lease, 0..4).unwrap();
    fill.push(b"bo");
    fill.flush();
    cache.flush().await;
    object.remove_extents_in(&object.extent_at(0).unwrap().segment);
    assert_eq!(lease.find_span(0..4, false), None);
}
