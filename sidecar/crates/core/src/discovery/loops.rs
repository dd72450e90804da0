//! Detects backends that loop back to their own listener. In such a loop, a single request would use up all
//! file descriptors. The only I/O is asking the kernel for the host's addresses.
//!
//! A listener may use another listener of the same sidecar as a backend. This counts as a loop only if no
//! path from there reaches an external server.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use crds::units::Address;
use sidecar_net::ListenerEndpoint;

use super::addresses::ListenerMap;
use crate::balance::{BackendSet, Endpoint, UnavailableSource};

/// A snapshot of which listeners forward to which other listeners.
#[derive(Debug, Default)]
pub struct ListenerGraph {
    listeners: Vec<ListenerEndpoint>,
    /// The outgoing edges of each listener.
    edges: Vec<OutgoingEdges>,
    by_address: ListenerMap,
    /// Maps each listener to its index in `listeners`.
    indices: HashMap<ListenerEndpoint, usize>,
    /// The incoming edges of each listener. An edge is a pair of indices: the listener that forwards traffic,
    /// and which of its backend addresses leads here.
    predecessors: Vec<Vec<(usize, usize)>>,
    /// For each listener, whether its traffic can never reach an external server.
    cannot_reach_external_server: Vec<bool>,
}

/// The backends of one listener, as edges in the listener graph. Edges from the listener to itself are
/// omitted.
#[derive(Debug, Default)]
struct OutgoingEdges {
    /// Whether some backend is a server outside this sidecar. Also `true` while the backends have not been
    /// discovered yet.
    has_external_backend: bool,
    /// For each backend address, the number of this sidecar's listeners that are reachable at that address.
    listeners_per_backend_address: Vec<usize>,
}

impl ListenerGraph {
    /// Builds the graph from the backend sets of all listeners. A listener may have several sets.
    pub fn from_sets(sets: &[(ListenerEndpoint, Arc<BackendSet>)]) -> Self {
        let mut graph = Self::default();
        for (listener, _) in sets {
            graph.indices.entry(listener.clone()).or_insert_with(|| {
                graph.by_address.add(listener);
                graph.listeners.push(listener.clone());
                graph.listeners.len() - 1
            });
        }
        graph.edges.resize_with(graph.listeners.len(), OutgoingEdges::default);
        graph.predecessors.resize(graph.listeners.len(), Vec::new());
        for (listener, set) in sets {
            graph.add_edges(graph.indices[listener], set);
        }
        graph.cannot_reach_external_server = graph.find_listeners_without_external_path();
        graph
    }

    fn add_edges(&mut self, index: usize, set: &BackendSet) {
        let listener = &self.listeners[index];
        let edges = &mut self.edges[index];
        edges.has_external_backend |= !set.synced;
        for address in set.endpoints.iter().flat_map(Endpoint::addresses) {
            if edges.has_external_backend {
                return;
            }
            if listener.is_reachable_at(address) {
                continue;
            }
            let targets: Vec<usize> = self
                .by_address
                .listeners_at(address, listener.is_udp)
                .map(|targets| self.indices[targets])
                .collect();
            edges.has_external_backend = targets.is_empty();
            targets.iter().for_each(|targets| {
                self.predecessors[*targets].push((index, edges.listeners_per_backend_address.len()))
            });
            edges.listeners_per_backend_address.push(targets.len());
        }
    }

    /// Finds the listeners whose traffic can never reach an external server.
    ///
    /// The search starts at the listeners that have an external backend or no backends, and follows the edges
    /// backward. The result is the listeners that it never visits.
    fn find_listeners_without_external_path(&self) -> Vec<bool> {
        let mut remaining: Vec<Vec<usize>> =
            self.edges.iter().map(|edges| edges.listeners_per_backend_address.clone()).collect();
        let mut has_no_exit: Vec<bool> =
            self.edges.iter().map(OutgoingEdges::targets_only_listeners).collect();
        let mut worklist: Vec<usize> = (0..has_no_exit.len()).filter(|index| !has_no_exit[*index]).collect();
        while let Some(index) = worklist.pop() {
            for &(from, address) in &self.predecessors[index] {
                remaining[from][address] -= 1;
                if remaining[from][address] == 0 && has_no_exit[from] {
                    has_no_exit[from] = false;
                    worklist.push(from);
                }
            }
        }
        has_no_exit
    }

    /// Returns `origin`, followed by every listener whose traffic always ends up at `origin`.
    fn listeners_looping_to(&self, origin: usize) -> Vec<usize> {
        let mut remaining: HashMap<usize, usize> = HashMap::new();
        let mut reached: HashSet<(usize, usize)> = HashSet::new();
        let mut returning = vec![origin];
        let mut next = 0;
        while let Some(index) = returning.get(next) {
            next += 1;
            for &(from, address) in &self.predecessors[*index] {
                if from == origin
                    || !self.edges[from].targets_only_listeners()
                    || !reached.insert((from, address))
                {
                    continue;
                }
                let remaining =
                    remaining.entry(from).or_insert(self.edges[from].listeners_per_backend_address.len());
                *remaining -= 1;
                if *remaining == 0 {
                    returning.push(from);
                }
            }
        }
        returning
    }

    /// Returns `set` without the backends that loop back to `listener`, and the reason for each exclusion.
    /// Returns `None` if there are no loops.
    pub fn without_loops(
        &self,
        listener: &ListenerEndpoint,
        set: &BackendSet,
    ) -> Option<(BackendSet, Vec<UnavailableSource>)> {
        let listeners_at = |address: &Address| {
            self.by_address
                .listeners_at(address, listener.is_udp)
                .map(|target| self.indices[target])
                .collect::<Vec<_>>()
        };
        let mut returning = None;
        let mut loop_reason = |address: &Address| {
            if listener.is_reachable_at(address) {
                return Some(format!("{address} is the listener itself, which would cause an infinite loop"));
            }
            let target = listeners_at(address);
            if target.is_empty() {
                return None;
            }
            let returning = returning.get_or_insert_with(|| {
                self.indices.get(listener).map_or_default(|listener| self.listeners_looping_to(*listener))
            });
            let leads_back = target.iter().find(|target| returning.contains(target));
            let leads_back = leads_back.map(|other| (other, "which loops back to this one"));
            let no_exit = || {
                let closed = target.iter().find(|target| self.cannot_reach_external_server[**target]);
                closed.map(|other| (other, "which only forwards to other listeners"))
            };
            let (other, why) = leads_back.or_else(no_exit)?;
            Some(format!("{address} is the listener {}, {why}", self.listeners[*other].name))
        };
        let mut excluded = Vec::new();
        let endpoints = set.endpoints.iter().filter_map(|endpoint| {
            let mut usable = Vec::new();
            for address in endpoint.addresses() {
                match loop_reason(address) {
                    Some(why) => excluded.push(UnavailableSource {
                        name: endpoint.host.as_deref().unwrap_or("addresses").to_owned(),
                        message: why,
                        fix: Some("use the server's own address instead"),
                    }),
                    None => usable.push(address.clone()),
                }
            }
            let address = (!usable.is_empty()).then(|| usable.remove(0))?;
            let alternate_addresses = (!usable.is_empty()).then(|| usable.into());
            Some(Endpoint { address, alternate_addresses, ..endpoint.clone() })
        });
        let endpoints = endpoints.collect();
        let unavailable = set.unavailable_sources.iter().chain(&excluded).cloned().collect();
        let filtered = BackendSet { endpoints, unavailable_sources: unavailable, ..set.clone() };
        (!excluded.is_empty()).then_some((filtered, excluded))
    }
}

impl OutgoingEdges {
    /// Returns `true` if there are backends and all of them are other listeners. Self-loops are ignored.
    fn targets_only_listeners(&self) -> bool {
        !self.has_external_backend && !self.listeners_per_backend_address.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::addresses::ADDRESS_COMPARISONS, *};
    use sidecar_net::primary_address;

    fn listener_at(name: &str, address: &str) -> ListenerEndpoint {
        let (address, datagrams) = match address.strip_prefix("udp:") {
            Some(address) => (address, true),
            None => (address, false),
        };
        ListenerEndpoint { name: name.into(), address: address.parse().unwrap(), is_udp: datagrams }
    }

    fn backend_set(addresses: &[&str]) -> BackendSet {
        let endpoints = addresses.iter().map(|address| Endpoint::new(address.parse::<Address>().unwrap()));
        BackendSet { endpoints: endpoints.collect(), synced: true, ..BackendSet::default() }
    }

    /// Returns the backends of the first listener that remain after loops are removed.
    fn remaining_backends(listeners: &[(&str, &[&str])]) -> Vec<String> {
        let names = ["a", "b", "c"];
        let sets = listeners.iter().zip(names);
        let sets = sets
            .map(|((address, backends), name)| (listener_at(name, address), Arc::new(backend_set(backends))));
        let sets: Vec<_> = sets.collect();
        let (listener, discovered) = &sets[0];
        let filtered = ListenerGraph::from_sets(&sets).without_loops(listener, discovered);
        let filtered = filtered.map_or_else(|| BackendSet::clone(discovered), |(filtered, _)| filtered);
        filtered.endpoints.iter().map(|endpoint| endpoint.address.to_string()).collect()
    }

    #[test]
    fn detects_self_loop_via_equivalent_addresses() {
        for (bound, backend, is_itself) in [
            ("127.0.0.1:80", "127.0.0.1:80", true),
            ("127.0.0.1:80", "[::ffff:127.0.0.1]:80", true),
            ("127.0.0.1:80", "0.0.0.0:80", true),
            ("127.0.0.1:80", "127.0.0.2:80", false),
            ("127.0.0.1:80", "127.0.0.1:81", false),
            ("127.0.0.1:80", "[::1]:80", false),
            ("0.0.0.0:80", "127.0.0.2:80", true),
            ("0.0.0.0:80", "[::ffff:127.0.0.1]:80", true),
            ("0.0.0.0:80", "[::1]:80", false),
            ("0.0.0.0:80", "192.0.2.1:80", false),
            ("[::]:80", "127.0.0.1:80", true),
            ("[::]:80", "[::1]:80", true),
            ("[::]:80", "[2001:db8::1]:80", false),
            ("udp:127.0.0.1:80", "127.0.0.1:80", true),
            ("unix:/run/a", "unix:/run/a", true),
            ("unix:/run/a", "unix:/run/b", false),
            ("unix:/run/a", "127.0.0.1:80", false),
        ] {
            assert_eq!(remaining_backends(&[(bound, &[backend])]).is_empty(), is_itself, "{bound} {backend}");
        }
        let bound = primary_address().expect("this test requires a non-loopback network interface");
        let backend = Address::from((bound, 80)).to_string();
        assert_eq!(remaining_backends(&[("[::]:80", &[&backend, "192.0.2.1:80"])]), ["192.0.2.1:80"]);
        assert_eq!(remaining_backends(&[("127.0.0.1:80", &[&backend])]), [backend]);
    }

    #[test]
    fn excludes_indirect_path_that_always_loops() {
        let a = "127.0.0.1:1";
        let b = "127.0.0.1:2";
        let c = "127.0.0.1:3";
        let external = "192.0.2.1:1";
        for (listeners, expected) in [
            (&[(a, &[b][..]), (b, &[external])][..], &[b][..]),
            (&[(a, &[b]), (b, &[a])], &[]),
            (&[(a, &[b, external]), (b, &[a])], &[external]),
            // `b` has an external backend, and excludes `a` from its own set.
            (&[(a, &[b]), (b, &[a, external])], &[b]),
            (&[(a, &[b]), (b, &[c]), (c, &[a])], &[]),
            (&[(a, &[b]), (b, &[c, a]), (c, &[a, b])], &[]),
            (&[(a, &[b, c]), (b, &[c, a]), (c, &[a, b])], &[]),
            (&[(a, &[b]), (b, &[c]), (c, &[b])], &[]),
            (&[(a, &[b]), (b, &[c]), (c, &[b, external])], &[b]),
            (&[(a, &[b]), (b, &[b])], &[b]),
            (&[(a, &[b]), (b, &[])], &[b]),
            // Same port, different protocol.
            (&[(a, &[b]), ("udp:127.0.0.1:2", &[a])], &[b]),
        ] {
            assert_eq!(remaining_backends(listeners), expected, "{listeners:?}");
        }
    }

    #[test]
    fn keeps_alternate_addresses_that_do_not_loop() {
        let listener = listener_at("web", "127.0.0.1:80");
        let [one, two, three] =
            ["127.0.0.1:80", "10.0.0.1:80", "10.0.0.2:80"].map(|text| text.parse::<Address>().unwrap());
        let server = Endpoint {
            alternate_addresses: Some([two.clone(), three.clone()].into()),
            host: Some("db".into()),
            ..Endpoint::new(one)
        };
        let set = BackendSet { endpoints: vec![server], ..BackendSet::default() };
        let (filtered, excluded) = ListenerGraph::default().without_loops(&listener, &set).unwrap();
        assert_eq!(
            (&filtered.endpoints[0].address, filtered.endpoints[0].alternate_addresses.as_deref()),
            (&two, Some(&[three][..]))
        );
        assert_eq!(filtered.unavailable_sources, excluded);
        assert_eq!(excluded[0].name, "db");
        assert!(excluded[0].message.starts_with("127.0.0.1:80 is the listener itself"), "{excluded:?}");
    }

    #[test]
    fn loop_detection_is_linear_in_listeners() {
        const LISTENERS: u16 = 1_000;
        let address = |port: u16| Address::from(([127, 0, 0, 1], port));
        // Each listener forwards to the next one, and the last to an external server.
        let sets: Vec<_> = (1..=LISTENERS)
            .map(|port| {
                let next = if port == LISTENERS { "192.0.2.1:1".parse().unwrap() } else { address(port + 1) };
                let listener =
                    ListenerEndpoint { name: port.to_string().into(), address: address(port), is_udp: false };
                let set = BackendSet {
                    endpoints: vec![Endpoint::new(next)],
                    synced: true,
                    ..BackendSet::default()
                };
                (listener, Arc::new(set))
            })
            .collect();
        ADDRESS_COMPARISONS.set(0);
        let graph = ListenerGraph::from_sets(&sets);
        assert!(sets.iter().all(|(listener, set)| graph.without_loops(listener, set).is_none()));
        assert!(ADDRESS_COMPARISONS.get() <= 2 * usize::from(LISTENERS), "{}", ADDRESS_COMPARISONS.get());
    }
}
