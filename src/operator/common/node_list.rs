//! Shares the placement-relevant properties of all nodes among reconciliations, so that they are
//! computed once for each change to the nodes.

use std::sync::{Arc, Mutex};

use k8s_openapi::api::core::v1::Node;

use super::lock;
use domicile_api::scheduling::Toleration;
use domicile_rules::residency::NodeFacts;

/// The number of distinct sets of tolerations for which a list is kept.
const MAX_LISTS: usize = 16;

/// The facts about all nodes. Clones share the same memory.
#[derive(Clone, Debug, Default)]
pub struct NodeList(Arc<Vec<NodeFacts>>);

impl From<Vec<NodeFacts>> for NodeList {
    fn from(nodes: Vec<NodeFacts>) -> Self {
        Self(Arc::new(nodes))
    }
}

impl std::ops::Deref for NodeList {
    type Target = Vec<NodeFacts>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
impl std::ops::DerefMut for NodeList {
    fn deref_mut(&mut self) -> &mut Self::Target {
        Arc::make_mut(&mut self.0)
    }
}

#[derive(Default)]
struct ComputedLists {
    /// The nodes from which the lists were computed.
    nodes: Vec<Arc<Node>>,
    lists: Vec<(Vec<Toleration>, NodeList)>,
}

#[derive(Default)]
pub struct NodeListCache(Mutex<ComputedLists>);

impl NodeListCache {
    /// Returns the `facts` of the nodes for pods with these tolerations, sorted by name.
    pub fn get(
        &self,
        nodes: Vec<Arc<Node>>,
        tolerations: &[Toleration],
        facts: fn(&Node, &[Toleration]) -> NodeFacts,
    ) -> NodeList {
        let mut computed = lock(&self.0);
        let is_current = nodes
            .iter()
            .map(Arc::as_ptr)
            .eq(computed.nodes.iter().map(Arc::as_ptr));
        if !is_current || computed.lists.len() > MAX_LISTS {
            *computed = ComputedLists {
                nodes,
                lists: Vec::new(),
            };
        }
        if let Some((_, list)) = computed.lists.iter().find(|(key, _)| key == tolerations) {
            return list.clone();
        }
        let mut list: Vec<_> = computed
            .nodes
            .iter()
            .map(|node| facts(node, tolerations))
            .collect();
        list.sort();
        let list = NodeList::from(list);
        computed.lists.push((tolerations.to_vec(), list.clone()));
        list
    }
}
