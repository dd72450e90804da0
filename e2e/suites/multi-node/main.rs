//! Scenarios that need the three-node cluster of `make test-multi-node`. node1 and node2 are in one zone, and
//! node3 is in another. node1 also runs the control plane and DNS, so only the other two are disrupted.

mod disconnect;
mod drain;
mod gossip;
mod mesh;
mod support;
mod zones;
