//! An in-memory store of watched objects, keyed by namespace and name.
//!
//! Each watch event is parsed into a compact value and stored, and the resulting changes are returned. A
//! relist is swapped in atomically once it is complete, so readers never mistake a partial list for
//! deletions.

use std::{collections::HashMap, fmt, sync::Arc};

use kube::{Resource, runtime::watcher::Event};
use parking_lot::RwLock;
use tokio::sync::watch;

/// The namespace and name of an object. The namespace is empty for cluster-scoped objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, derive_ctor::ctor)]
pub struct ObjectKey {
    #[ctor(into)]
    pub namespace: String,
    #[ctor(into)]
    pub name: String,
}

impl ObjectKey {
    pub fn from_object(object: &impl Resource) -> Self {
        let metadata = object.meta();
        Self::new(metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            return f.write_str(&self.name);
        }
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// An added, removed or modified cache entry. `before` and `after` always differ, so at least one is `Some`.
#[derive(Debug)]
pub struct CacheChange<T> {
    pub key: ObjectKey,
    pub before: Option<Arc<T>>,
    pub after: Option<Arc<T>>,
}

/// Parsed objects of one kind, keyed by namespace and name.
#[derive(educe::Educe)]
#[educe(Default(bound(false)))]
pub struct WatchCache<T> {
    inner: RwLock<CacheInner<T>>,
    synced: watch::Sender<bool>,
}

type ObjectsByNamespace<T> = HashMap<String, HashMap<String, Arc<T>>>;

#[derive(educe::Educe)]
#[educe(Default(bound(false)))]
struct CacheInner<T> {
    objects: ObjectsByNamespace<T>,
    /// The revision of each non-empty namespace. Every change assigns a new value, and old values are never
    /// reused.
    revisions: HashMap<String, u64>,
    last_revision: u64,
    /// Buffers the objects of a relist until it is complete.
    relist_buffer: ObjectsByNamespace<T>,
}

impl<T: PartialEq> WatchCache<T> {
    /// Applies a watch event and returns the resulting changes. An object for which `parse` returns `None` is
    /// treated as absent.
    pub fn apply_event<K: Resource>(
        &self,
        event: Event<K>,
        parse: impl Fn(K) -> Option<T>,
    ) -> Vec<CacheChange<T>> {
        match event {
            Event::Init => {
                self.inner.write().relist_buffer = ObjectsByNamespace::new();
                Vec::new()
            }
            Event::InitApply(object) => {
                let key = ObjectKey::from_object(&object);
                if let Some(value) = parse(object) {
                    let mut inner = self.inner.write();
                    inner.relist_buffer.entry(key.namespace).or_default().insert(key.name, Arc::new(value));
                }
                Vec::new()
            }
            Event::InitDone => {
                let changes = self.finish_relist();
                self.synced.send_replace(true);
                changes
            }
            Event::Apply(object) => {
                let key = ObjectKey::from_object(&object);
                self.set(key, parse(object)).into_iter().collect()
            }
            Event::Delete(object) => self.set(ObjectKey::from_object(&object), None).into_iter().collect(),
        }
    }

    /// Sets an entry, or removes it if `value` is `None`. Returns the change, if any.
    pub fn set(&self, key: ObjectKey, value: Option<T>) -> Option<CacheChange<T>> {
        let mut inner = self.inner.write();
        let after = value.map(Arc::new);
        let before = match &after {
            Some(value) => {
                let objects = inner.objects.entry(key.namespace.clone()).or_default();
                objects.insert(key.name.clone(), Arc::clone(value))
            }
            None => remove_entry(&mut inner.objects, &key),
        };
        let change = (before.as_deref() != after.as_deref()).then_some(CacheChange { key, before, after });
        inner.bump_revisions(change.as_slice());
        change
    }

    fn finish_relist(&self) -> Vec<CacheChange<T>> {
        let mut inner = self.inner.write();
        let after = std::mem::take(&mut inner.relist_buffer);
        let mut before = std::mem::replace(&mut inner.objects, after);
        let mut changes = Vec::new();
        for (namespace, objects) in &inner.objects {
            for (name, value) in objects {
                let key = ObjectKey::new(namespace, name);
                let old = remove_entry(&mut before, &key);
                if old.as_deref() != Some(&**value) {
                    changes.push(CacheChange { key, before: old, after: Some(Arc::clone(value)) });
                }
            }
        }
        for (namespace, objects) in before {
            changes.extend(objects.into_iter().map(|(name, value)| CacheChange {
                key: ObjectKey::new(&namespace, name),
                before: Some(value),
                after: None,
            }));
        }
        inner.bump_revisions(&changes);
        changes
    }
}

impl<T> CacheInner<T> {
    fn bump_revisions(&mut self, changes: &[CacheChange<T>]) {
        self.last_revision += 1;
        for CacheChange { key, .. } in changes {
            if self.objects.contains_key(&key.namespace) {
                self.revisions.insert(key.namespace.clone(), self.last_revision);
            } else {
                self.revisions.remove(&key.namespace);
            }
        }
    }
}

impl<T> WatchCache<T> {
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<T>> {
        self.inner.read().objects.get(&key.namespace)?.get(&key.name).cloned()
    }

    /// Returns a number that changes whenever an entry in the namespace does, or 0 if the namespace is empty.
    pub(crate) fn revision(&self, namespace: &str) -> u64 {
        self.inner.read().revisions.get(namespace).copied().unwrap_or_default()
    }

    /// Returns the non-empty namespaces, in arbitrary order.
    pub fn namespaces(&self) -> Vec<String> {
        self.inner.read().objects.keys().cloned().collect()
    }

    pub fn has_any_in(&self, namespace: &str) -> bool {
        self.inner.read().objects.contains_key(namespace)
    }

    pub(crate) fn count_in(&self, namespace: &str) -> usize {
        self.inner.read().objects.get(namespace).map_or(0, HashMap::len)
    }

    /// Returns `true` if any entry in any namespace satisfies `predicate`.
    pub fn any(&self, predicate: impl Fn(&T) -> bool) -> bool {
        self.inner.read().objects.values().flat_map(HashMap::values).any(|value| predicate(value))
    }

    /// Returns all values in a namespace, in arbitrary order.
    pub fn values_in(&self, namespace: &str) -> Vec<Arc<T>> {
        let inner = self.inner.read();
        inner.objects.get(namespace).into_iter().flat_map(HashMap::values).cloned().collect()
    }

    /// Returns all names and values in a namespace, in arbitrary order.
    pub fn entries_in(&self, namespace: &str) -> Vec<(String, Arc<T>)> {
        let inner = self.inner.read();
        let objects = inner.objects.get(namespace).into_iter().flatten();
        objects.map(|(name, value)| (name.clone(), Arc::clone(value))).collect()
    }

    /// Returns all keys and values, in arbitrary order.
    pub fn entries(&self) -> Vec<(ObjectKey, Arc<T>)> {
        self.entries_where(|_| true)
    }

    /// Like [`Self::entries`], but copies only the entries that satisfy `predicate`. The cache is locked in the
    /// meantime, so `predicate` must not use it.
    pub fn entries_where(&self, predicate: impl Fn(&T) -> bool) -> Vec<(ObjectKey, Arc<T>)> {
        let inner = self.inner.read();
        inner
            .objects
            .iter()
            .flat_map(|(namespace, objects)| {
                let matching = objects.iter().filter(|(_, value)| predicate(value));
                matching.map(move |(name, value)| (ObjectKey::new(namespace, name), Arc::clone(value)))
            })
            .collect()
    }

    /// Returns `true` once the initial list is complete.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits until the initial list is complete.
    pub async fn wait_until_synced(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.synced.subscribe().wait_for(|synced| *synced).await;
    }
}

fn remove_entry<T>(objects: &mut ObjectsByNamespace<T>, key: &ObjectKey) -> Option<Arc<T>> {
    let by_name = objects.get_mut(&key.namespace)?;
    let removed = by_name.remove(&key.name);
    if by_name.is_empty() {
        objects.remove(&key.namespace);
    }
    removed
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    fn object(name: &str, value: &str) -> ConfigMap {
        let mut map = ConfigMap::default();
        map.metadata.name = Some(name.to_owned());
        map.metadata.namespace = Some("ns".to_owned());
        map.data = Some([("value".to_owned(), value.to_owned())].into());
        map
    }

    fn parse(map: ConfigMap) -> Option<String> {
        map.data?.remove("value")
    }

    #[test]
    fn relist_is_atomic_and_reports_differences() {
        let cache = WatchCache::default();
        for event in [
            Event::Init,
            Event::InitApply(object("a", "1")),
            Event::InitApply(object("b", "1")),
            Event::InitApply(object("c", "1")),
        ] {
            assert!(cache.apply_event(event, parse).is_empty());
        }
        assert!(!cache.is_synced() && cache.values_in("ns").is_empty());
        assert_eq!(cache.apply_event(Event::InitDone, parse).len(), 3);
        assert!(cache.is_synced());

        for event in [Event::Init, Event::InitApply(object("b", "2")), Event::InitApply(object("c", "1"))] {
            cache.apply_event(event, parse);
        }
        assert_eq!(cache.values_in("ns").len(), 3, "the old list is served until the new one is complete");
        let mut changed: Vec<(String, Option<String>)> = cache
            .apply_event(Event::InitDone, parse)
            .into_iter()
            .map(|change| (change.key.name, change.after.as_deref().cloned()))
            .collect();
        changed.sort();
        assert_eq!(changed, [("a".to_owned(), None), ("b".to_owned(), Some("2".to_owned()))]);
    }

    #[test]
    fn unchanged_value_reports_no_change() {
        let cache = WatchCache::default();
        assert_eq!(cache.apply_event(Event::Apply(object("a", "1")), parse).len(), 1);
        assert!(cache.apply_event(Event::Apply(object("a", "1")), parse).is_empty());
        assert_eq!(cache.apply_event(Event::Delete(object("a", "1")), parse).len(), 1);
        assert!(cache.apply_event(Event::Delete(object("a", "1")), parse).is_empty());
        assert!(cache.entries().is_empty());
    }
}
