//! Collections of weak references to shared values. A value is dropped when its last user releases it.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub struct WeakMap<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K: Eq + Hash, V> WeakMap<K, V> {
    /// Returns the value for `key`, creating it if it is not in use. The map stays locked while `create`
    /// runs.
    pub fn get_or_try_insert_with<E>(
        &self,
        key: K,
        create: impl FnOnce() -> Result<V, E>,
    ) -> Result<Arc<V>, E> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return Ok(value);
        }
        let value = Arc::new(create()?);
        values.retain(|_, value| value.strong_count() > 0);
        values.insert(key, Arc::downgrade(&value));
        Ok(value)
    }

    /// Like [`Self::get_or_try_insert_with`], for a `create` that cannot fail.
    pub fn get_or_insert_with(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let Ok(value) = self.get_or_try_insert_with(key, || Ok::<_, std::convert::Infallible>(create()));
        value
    }

    /// Returns the values that are still in use.
    pub fn live_values(&self) -> Vec<Arc<V>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub struct WeakList<T: ?Sized>(Mutex<Vec<Weak<T>>>);

impl<T: ?Sized> WeakList<T> {
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Appends `value`, and forgets the values that have been dropped.
    pub fn push(&self, value: &Arc<T>) {
        let mut values = self.0.lock();
        values.retain(|value| value.strong_count() > 0);
        values.push(Arc::downgrade(value));
    }

    /// Returns the values that are still in use, oldest first.
    pub fn live_values(&self) -> Vec<Arc<T>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn reuses_value_while_referenced() {
        let map = WeakMap::<&str, u32>::default();
        let get = |key, value| map.get_or_try_insert_with(key, || Ok::<_, Infallible>(value)).unwrap();
        let first = get("a", 1);
        assert!(Arc::ptr_eq(&first, &get("a", 2)));
        assert_eq!(*get("b", 3), 3);
        assert_eq!(map.live_values().len(), 1, "the unreferenced value should be gone");
        drop(first);
        assert_eq!(*get("a", 4), 4);
        assert_eq!(map.get_or_try_insert_with("c", || Err("no file")), Err("no file"));
        assert!(map.live_values().is_empty());
    }
}
