use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const DIGEST_KEY: [u8; 16] = [7; 16];

fn version(timestamp: u64, deleted: bool) -> Version {
    let timestamp = Timestamp(timestamp << 34);
    if deleted { Version::for_tombstone(timestamp, 1) } else { Version::for_value(timestamp, 1, timestamp.0) }
}

/// Generates changes over few keys and timestamps, so that keys repeat and tombstones share windows. Avoids
/// window 0, which is below every low watermark.
fn changes() -> impl Strategy<Value = Vec<(u16, u64, bool)>> {
    prop::collection::vec((0u16..600, 2u64..40, any::<bool>()), 0..800)
}

fn build_store_and_model(changes: &[(u16, u64, bool)]) -> (Store, BTreeMap<Vec<u8>, Version>) {
    let mut store = Store::new(&DIGEST_KEY);
    let mut model = BTreeMap::new();
    for (key, timestamp, deleted) in changes {
        let key = format!("key/{key}").into_bytes();
        store.set(&key, version(*timestamp, *deleted), b"value");
        model.insert(key, version(*timestamp, *deleted));
    }
    (store, model)
}

/// Scans the whole store, asserting that no key is visited twice.
fn contents(store: &Store) -> BTreeMap<Vec<u8>, Version> {
    let mut scanned = BTreeMap::new();
    let mut next = Some(0);
    while let Some(first) = next {
        let entries;
        (entries, next) = store.scan_from(first, TimeWindow(0));
        for entry in entries.into_iter().map(|id| store.entry(id)) {
            assert_eq!(scanned.insert(entry.key.to_vec(), entry.version), None);
        }
    }
    scanned
}

fn is_value(version: &Version) -> bool {
    !version.is_tombstone()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn lookup_and_key_order_match_model(changes in changes(), after in 0u16..600) {
        let (store, model) = build_store_and_model(&changes);
        prop_assert_eq!(&contents(&store), &model);
        let after = format!("key/{after}").into_bytes();
        let above: Vec<_> = store.values_after(Some(&after)).map(|id| store.entry(id).key.to_vec()).collect();
        let values = model.iter().filter(|(key, version)| **key > after && is_value(version));
        let expected: Vec<_> = values.map(|(key, _)| key.clone()).collect();
        prop_assert_eq!(above, expected);
        for (key, version) in &model {
            let entry = store.entry(store.find(key).unwrap());
            prop_assert_eq!((entry.key, entry.version), (key.as_slice(), *version));
            prop_assert_eq!(store.find_value(key).is_some(), is_value(version));
        }
    }

    #[test]
    fn root_digests_match_iff_entries_match(changes in changes(), swapped in any::<prop::sample::Index>()) {
        let (store, model) = build_store_and_model(&changes);
        // Build the same contents differently: each key once, in key order.
        let mut other = Store::new(&DIGEST_KEY);
        for (key, version) in &model {
            other.set(key, *version, b"value");
        }
        prop_assert_eq!(store.root_digest(TimeWindow(0)), other.root_digest(TimeWindow(0)));
        if let Some((key, old)) = model.iter().nth(swapped.index(model.len().max(1))) {
            other.set(key, version(50, old.is_tombstone()), b"value");
            prop_assert_ne!(store.root_digest(TimeWindow(0)), other.root_digest(TimeWindow(0)));
        }
    }

    #[test]
    fn child_digests_sum_to_parent(changes in changes(), watermark in 0u32..25) {
        let (store, model) = build_store_and_model(&changes);
        let watermark = TimeWindow(watermark);
        let visible = |version: &Version| !version.is_tombstone() || TimeWindow::containing(version.timestamp) > watermark;
        prop_assert_eq!(store.count_under(HashPrefix::ROOT, watermark), model.values().filter(|version| visible(version)).count());
        let mut stack = vec![(HashPrefix::ROOT, store.root_digest(watermark))];
        while let Some((prefix, digest)) = stack.pop() {
            let children = store.child_summaries(prefix, watermark);
            prop_assert_eq!(children.iter().fold(0, |digest: Digest, child| digest.wrapping_add(child.digest)), digest);
            prop_assert_eq!(children.iter().map(|child| child.count as usize).sum::<usize>(), store.count_under(prefix, watermark));
            prop_assert_eq!(store.entries_under(prefix, watermark).len(), store.count_under(prefix, watermark));
            for (digit, child) in children.iter().enumerate().filter(|(_, child)| child.count > 1) {
                stack.push((prefix.child(digit).unwrap(), child.digest));
            }
        }
    }

    #[test]
    fn collects_only_tombstones_up_to_watermark(changes in changes(), watermark in 0u32..25) {
        let (mut store, mut model) = build_store_and_model(&changes);
        let watermark = TimeWindow(watermark);
        let root_at_watermark = store.root_digest(watermark);
        while store.oldest_tombstone_window().is_some_and(|oldest| oldest <= watermark) {
            store.drop_oldest_tombstone_window(watermark);
        }
        model.retain(|_, version| !version.is_tombstone() || TimeWindow::containing(version.timestamp) > watermark);
        prop_assert_eq!(contents(&store), model.clone());
        prop_assert_eq!(store.root_digest(TimeWindow(0)), root_at_watermark);
        let (values, tombstones): (Vec<_>, Vec<_>) = model.iter().partition(|(_, version)| is_value(version));
        prop_assert_eq!(store.value_bytes(), values.iter().map(|(key, _)| key.len() + 5 + VALUE_OVERHEAD_BYTES).sum::<usize>());
        prop_assert_eq!(store.tombstone_bytes(), tombstones.iter().map(|(key, _)| tombstone_size_with_overhead(key)).sum::<usize>());
        while store.oldest_tombstone_window().is_some() {
            store.drop_oldest_tombstone_window(TimeWindow::MAX);
        }
        prop_assert_eq!((store.tombstone_count(), store.tombstone_bytes()), (0, 0));
    }
}

#[test]
fn rejects_malformed_prefixes() {
    assert_eq!(HashPrefix::new(0, 0), Some(HashPrefix::ROOT));
    assert_eq!(
        HashPrefix::new(0xab << 56, 2),
        HashPrefix::ROOT.child(0xa).and_then(|prefix| prefix.child(0xb))
    );
    assert_eq!(HashPrefix::new(0xab << 56, 1), None);
    assert_eq!(HashPrefix::new(0, 17), None);
    let full = HashPrefix::new(u64::MAX, 16).unwrap();
    assert!(full.contains(u64::MAX) && !full.contains(0) && full.child(0).is_none());
    assert_eq!(HashPrefix::new(0, 15).unwrap().child(5), HashPrefix::new(5, 16));
}

/// Uses enough tombstones in one window to split blocks and leaves.
#[test]
fn finds_updates_and_removes_many_tombstones() {
    let mut store = Store::new(&DIGEST_KEY);
    let key = |number: u32| format!("session/{number}").into_bytes();
    for number in 0..20_000 {
        store.set(&key(number), version(4, true), b"");
    }
    let digest = store.root_digest(TimeWindow(0));
    for number in 0..20_000 {
        let id = store.find(&key(number)).unwrap();
        assert_eq!(store.entry(id).key, key(number));
        store.mark_unacknowledged(id);
        assert!(store.is_unacknowledged(id));
        store.acknowledge(id, store.entry(id).version.timestamp);
        assert!(!store.is_unacknowledged(id));
        if number % 3 > 0 {
            store.set(&key(number), version(5, false), b"again");
            assert_eq!(store.entry(id).key, b"", "the tombstone's ID is now stale");
        }
    }
    assert_eq!((store.value_count(), store.tombstone_count()), (13_333, 6_667));
    for number in (0..20_000).filter(|number| number % 3 > 0) {
        store.set(&key(number), version(4, true), b"");
    }
    assert_eq!((store.root_digest(TimeWindow(0)), store.value_bytes()), (digest, 0));
    (0..20_000).for_each(|number| store.remove(store.find(&key(number)).unwrap()));
    assert_eq!(
        (store.root_digest(TimeWindow(0)), store.tombstone_bytes(), store.oldest_tombstone_window()),
        (0, 0, None)
    );
}

/// Uses enough keys for several pages of slots, and enough bytes for many compactions.
#[test]
fn values_survive_compaction() {
    let mut rng = fastrand::Rng::with_seed(1);
    let noise: Vec<u8> = (0..2 * crate::MAX_VALUE_LEN).map(|_| rng.u8(..)).collect();
    let mut store = Store::new(&DIGEST_KEY);
    let mut model = BTreeMap::new();
    for removal_percent in [0, 95, 10, 50, 100, 20] {
        for _ in 0..25_000 {
            let key = rng.u32(..12_000).to_string().into_bytes();
            if rng.u32(..100) >= removal_percent {
                let max_length = if rng.u32(..500) == 0 { crate::MAX_VALUE_LEN } else { 1 << rng.u32(..12) };
                let value = &noise[rng.usize(..crate::MAX_VALUE_LEN)..][..rng.usize(..=max_length)];
                store.set(&key, version(2, false), value);
                model.insert(key, value);
            } else if model.remove(&key).is_some() {
                let id = store.find(&key).unwrap();
                store.remove(id);
                assert_eq!((store.entry(id).key, store.entry(id).version), (&b""[..], Version::NONE));
            }
        }
        let stored = store.values_after(None).map(|id| (store.entry(id).key, store.entry(id).value));
        assert!(stored.eq(model.iter().map(|(key, value)| (key.as_slice(), *value))));
    }
}

#[test]
fn keeps_replaced_values_for_readers_up_to_limit() {
    let mut store = Store::new(&DIGEST_KEY);
    let write_and_pin = |store: &mut Store, byte| {
        store.set(b"key", version(2, false), &vec![byte; 1 << 20]);
        store.pin(b"key").unwrap()
    };
    let oldest = write_and_pin(&mut store, 0);
    (1..40).for_each(|byte| drop([write_and_pin(&mut store, byte), write_and_pin(&mut store, 99)]));
    assert_eq!(store.read_pinned(&oldest).unwrap()[0], 0, "finished readers do not count");
    let pins: Vec<_> = (1..=16).map(|byte| write_and_pin(&mut store, byte)).collect();
    store.set(b"key", version(3, true), b"");
    assert!(store.read_pinned(&oldest).is_none());
    assert!(pins.iter().map(|pin| store.read_pinned(pin).unwrap()[0]).eq(1..=16));
}
