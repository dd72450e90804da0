//! Simulates stores that share a failing bucket, with a paused clock.

use std::{cell::Cell, sync::Arc};

use gossip::{NodeSettings, WriteCondition};
use tokio::task::{LocalSet, spawn_local};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::{persisted_clock::PersistedClock, seal::SealKey};

const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Service {
    objects: RefCell<BTreeMap<String, Vec<u8>>>,
    failure_percent: Cell<u8>,
    writes: Cell<usize>,
}

#[derive(Clone)]
struct FakeBucket(Rc<Service>, &'static str);

impl FakeBucket {
    /// A request can fail before or after it has had its effect.
    async fn request<T>(
        &self,
        effect: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T,
    ) -> Result<T, Problem> {
        let transit = async || {
            sleep(Duration::from_millis(fastrand::u64(..400))).await;
            let fails = fastrand::u8(..100) < self.0.failure_percent.get();
            if fails { Err(Problem::new("the store is unreachable", "")) } else { Ok(()) }
        };
        transit().await?;
        let result = effect(&mut self.0.objects.borrow_mut());
        transit().await.map(|()| result)
    }
}

impl Bucket for FakeBucket {
    fn open(&self) -> Result<(impl Objects, SealKey), Problem> {
        Ok((self.clone(), SealKey::derive(self.1.as_bytes()).unwrap()))
    }
}

impl Objects for FakeBucket {
    async fn list(&self, prefix: &str) -> Result<Vec<String>, Problem> {
        self.request(|objects| objects.keys().filter(|name| name.starts_with(prefix)).cloned().collect())
            .await
    }

    async fn get(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Problem> {
        self.request(|objects| {
            objects.get(name).map(|content| content[..content.len().min(max_bytes)].to_vec())
        })
        .await
    }

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Problem> {
        self.0.writes.update(|count| count + 1);
        self.request(|objects| assert!(objects.insert(name.to_owned(), content).is_none())).await
    }

    async fn delete(&self, name: &str) -> Result<(), Problem> {
        self.request(|objects| drop(objects.remove(name))).await
    }
}

/// A store that reaches no peer, so that only the bucket connects it to others.
struct Pod {
    archive: Rc<Archive<FakeBucket>>,
    _task: AbortOnDropHandle<()>,
}

impl Pod {
    fn start(service: &Rc<Service>, key: &'static str, prefix: &str) -> Self {
        let (boot_id, seed) = (fastrand::u64(..), fastrand::u64(..));
        let settings =
            NodeSettings { group: "a/web".into(), max_size: 16 << 20, digest_key: [1; 16], boot_id, seed };
        let local = Rc::new(LocalStore::new(
            settings,
            None,
            PersistedClock::open(&Arc::default(), None),
            Arc::default(),
        ));
        let (mut node, now) = (local.node(), local.now());
        node.set_awaits_restore(now, true);
        node.set_members(now, Arc::default(), false);
        node.tick(now);
        let settings =
            serde_yaml::from_str(&format!("{{name: backups, prefix: {prefix}, interval: 10s}}")).unwrap();
        let archive = Archive::new(&local, FakeBucket(Rc::clone(service), key), &settings, "a/web");
        Self { _task: AbortOnDropHandle::new(spawn_local(Rc::clone(&archive).run())), archive }
    }

    async fn ready(self) -> Self {
        let ready = self.archive.local.wait_for(|node| node.readiness().is_ready().then_some(()));
        tokio::time::timeout(1000 * INTERVAL, ready).await.unwrap();
        self
    }

    fn put(&self, key: &str, value: &[u8]) {
        let local = &self.archive.local;
        local.node().put(local.now(), key.as_bytes(), value, WriteCondition::Always).unwrap();
    }

    fn delete(&self, key: &str) {
        let local = &self.archive.local;
        local.node().delete(local.now(), key.as_bytes(), WriteCondition::Always).unwrap();
    }

    fn has(&self, key: &str) -> bool {
        self.archive.local.node().get(key.as_bytes()).is_some()
    }

    async fn stop(self) {
        drop(self._task);
        self.archive.save_before_exit().await;
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_pods_lose_nothing_and_deleted_keys_stay_deleted_while_the_bucket_fails() {
    for seed in 0..100 {
        println!("seed {seed}");
        fastrand::seed(seed);
        LocalSet::new().run_until(simulate(seed)).await;
    }
}

async fn simulate(seed: u64) {
    let service = Rc::<Service>::default();
    // Whether each key must exist after a restore, or `None` if it may.
    let mut saved = BTreeMap::<String, Option<bool>>::new();
    let mut pods: Vec<(Pod, BTreeMap<String, bool>)> = Vec::new();
    for step in 0..60 {
        service.failure_percent.set([0, 5, 15][fastrand::usize(..3)]);
        let index = fastrand::usize(..3);
        let Some((pod, changes)) = pods.get_mut(index) else {
            let pod = Pod::start(&service, "key", "one").ready().await;
            saved.iter().for_each(|(key, exists)| {
                assert!(exists.is_none_or(|exists| pod.has(key) == exists), "{key}")
            });
            pods.push((pod, BTreeMap::new()));
            continue;
        };
        match fastrand::u8(..10) {
            0..4 => {
                pod.put(&step.to_string(), &vec![1; if seed.is_multiple_of(50) { 300_000 } else { 10 }]);
                changes.insert(step.to_string(), true);
            }
            4..6 => {
                let key = fastrand::choice(Vec::from_iter(
                    saved.iter().filter(|(_, exists)| **exists == Some(true)),
                ));
                if let Some(key) = key.map(|(key, _)| key.clone()).filter(|key| pod.has(key)) {
                    pod.delete(&key);
                    saved.insert(key.clone(), None);
                    changes.insert(key, false);
                }
            }
            6 => drop(pods.remove(index)),
            7 => {
                let (pod, changes) = pods.remove(index);
                pod.stop().await;
                saved.extend(changes.into_iter().map(|(key, exists)| (key, Some(exists))));
            }
            _ => sleep(INTERVAL.mul_f64(2.0 * fastrand::f64())).await,
        }
    }
    drop(pods);
    service.failure_percent.set(0);
    let _last = Pod::start(&service, "key", "one").ready().await;
    sleep(3 * INTERVAL).await;
    let names = service.objects.borrow();
    assert_eq!(names.keys().filter(|name| name.ends_with(".last")).count(), 1, "{:?}", names.keys());
}

#[tokio::test(start_paused = true)]
async fn failing_bucket_or_another_key_is_not_taken_for_an_empty_bucket() {
    let steps = async {
        let service = Rc::<Service>::default();
        let first = Pod::start(&service, "key", "one").ready().await;
        first.put("login", b"password");
        first.stop().await;
        let before = service.objects.borrow().clone();
        assert!(before.values().all(|content| !content.escape_ascii().to_string().contains("password")));
        for (key, failure_percent, cause) in [("key", 100, "unreachable"), ("other", 0, "another key")] {
            service.failure_percent.set(failure_percent);
            let pod = Pod::start(&service, key, "one");
            sleep(10 * INTERVAL).await;
            let problems = pod.archive.local.stats.problems.lock().lasting();
            assert!(
                !pod.archive.local.node().readiness().is_ready() && problems[0].message.contains(cause),
                "{problems:?}"
            );
            pod.stop().await;
        }
        let other_cluster = Pod::start(&service, "key", "two").ready().await;
        assert!(!other_cluster.has("login"));
        other_cluster.stop().await;
        assert!(before.keys().all(|name| service.objects.borrow().contains_key(name)));
        assert!(Pod::start(&service, "key", "one").ready().await.has("login"));
    };
    LocalSet::new().run_until(steps).await;
}

#[tokio::test(start_paused = true)]
async fn killed_pod_loses_one_interval_and_idle_one_writes_nothing() {
    let steps = async {
        let service = Rc::<Service>::default();
        let pod = Pod::start(&service, "key", "one").ready().await;
        sleep(INTERVAL).await;
        pod.put("early", b"1");
        sleep(2 * INTERVAL).await;
        let writes = service.writes.get();
        sleep(100 * INTERVAL).await;
        pod.put("late", b"1");
        drop(pod);
        let pod = Pod::start(&service, "key", "one").ready().await;
        assert!(pod.has("early") && !pod.has("late"));
        pod.stop().await;
        assert_eq!(service.writes.get(), writes);
    };
    LocalSet::new().run_until(steps).await;
}
