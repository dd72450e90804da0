//! A table with its chains, and the transaction that installs it.

use rustix::io::Errno;

use super::{
    IpFamily, Rule, Set, TimeoutPolicy,
    netlink::{NLM_F_APPEND, NLM_F_CREATE, NetlinkAttrs, NetlinkBatch},
};

const TABLE_NAME: &str = "sidecar";

const NFT_MSG_NEWTABLE: u16 = 0;
const NFT_MSG_DELTABLE: u16 = 2;
const NFT_MSG_NEWCHAIN: u16 = 3;
const NFT_MSG_NEWRULE: u16 = 6;
const NFT_MSG_NEWSET: u16 = 9;
const NFT_MSG_NEWOBJ: u16 = 18;

const NF_IP_PRI_RAW: i32 = -300;
const NF_IP_PRI_NAT_DST: i32 = -100;
const NF_IP_PRI_FILTER: i32 = 0;
const NF_IP_PRI_NAT_SRC: i32 = 100;

pub(crate) struct Table {
    pub(crate) family: IpFamily,
    pub(crate) sets: Vec<Set>,
    pub(crate) timeouts: Option<TimeoutPolicy>,
    pub(crate) chains: Vec<Chain>,
}

/// A base chain, which accepts the packets that no rule matches.
pub(crate) struct Chain {
    name: &'static str,
    kind: &'static str,
    hook: Hook,
    priority: i32,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}

impl Table {
    /// Atomically replaces the family's table in the calling thread's network namespace. Does nothing if there
    /// are no rules.
    pub(crate) fn commit(&self) -> Result<(), Errno> {
        let chains: Vec<&Chain> = self.chains.iter().filter(|chain| !chain.rules.is_empty()).collect();
        if chains.is_empty() {
            return Ok(());
        }
        let family = self.family.nfproto();
        let table = || NetlinkAttrs::new().put_str(1, TABLE_NAME);
        let mut batch = NetlinkBatch::new();
        // Create the table first, because deleting one that does not exist fails.
        batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, family, &table());
        batch.add(NFT_MSG_DELTABLE, 0, family, &table());
        batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, family, &table());
        for (id, set) in (1..).zip(&self.sets) {
            batch.add(
                NFT_MSG_NEWSET,
                NLM_F_CREATE,
                family,
                &set.encode(table(), self.family).put_u32(10, id),
            );
        }
        if let Some(policy) = self.timeouts {
            batch.add(NFT_MSG_NEWOBJ, NLM_F_CREATE, family, &policy.encode(table(), self.family));
        }
        for chain in chains {
            batch.add(NFT_MSG_NEWCHAIN, NLM_F_CREATE, family, &chain.encode(table()));
            for rule in &chain.rules {
                let rule = table().put_str(2, chain.name).put_nested(4, &rule.expressions);
                batch.add(NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_APPEND, family, &rule);
            }
        }
        batch.commit()
    }
}

impl Chain {
    /// Creates a chain that sees every packet before connection tracking does.
    pub(crate) fn raw(name: &'static str, hook: Hook, rules: Vec<Rule>) -> Self {
        Self { name, kind: "filter", hook, priority: NF_IP_PRI_RAW, rules }
    }

    /// Creates a chain that sees only the first packet of each tracked connection.
    pub(crate) fn nat(name: &'static str, hook: Hook, rules: Vec<Rule>) -> Self {
        let priority = if hook == Hook::Postrouting { NF_IP_PRI_NAT_SRC } else { NF_IP_PRI_NAT_DST };
        Self { name, kind: "nat", hook, priority, rules }
    }

    /// Creates a chain that sees every packet after its destination has been translated.
    pub(crate) fn filter(name: &'static str, hook: Hook, rules: Vec<Rule>) -> Self {
        Self { name, kind: "filter", hook, priority: NF_IP_PRI_FILTER, rules }
    }

    fn encode(&self, table: NetlinkAttrs) -> NetlinkAttrs {
        let hook = NetlinkAttrs::new().put_u32(1, self.hook as u32).put_u32(2, self.priority.cast_unsigned());
        table.put_str(3, self.name).put_nested(4, &hook).put_str(7, self.kind)
    }
}
