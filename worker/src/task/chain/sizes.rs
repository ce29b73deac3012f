//! How much state the operators of a chain hold in memory.

use weir_core::OperatorUid;
use weir_operator_api::Operator;

use super::{Chain, NodeBody};

impl Chain {
    fn open_operators(&self) -> impl Iterator<Item = (&OperatorUid, &dyn Operator)> {
        self.nodes.iter().filter_map(|node| match &node.body {
            NodeBody::Operator(Some(operator)) => Some((&node.uid, operator.as_ref())),
            _ => None,
        })
    }

    /// Bytes of state in all operators.
    pub fn state_bytes(&self) -> usize {
        self.open_operators().map(|(_, operator)| operator.state_bytes()).sum()
    }

    /// The sum of [`Operator::self_counted_bytes`].
    pub fn self_counted_bytes(&self) -> usize {
        self.open_operators().map(|(_, operator)| operator.self_counted_bytes()).sum()
    }

    /// The operator with the most state in memory, and its bytes.
    pub fn largest_state(&self) -> Option<(OperatorUid, usize)> {
        let sizes = self.open_operators().map(|(uid, operator)| (uid.clone(), operator.state_bytes()));
        sizes.max_by_key(|(_, bytes)| *bytes)
    }
}
