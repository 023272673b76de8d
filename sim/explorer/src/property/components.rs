//! Finds the parts of a directed graph that contain cycles.

/// Returns the strongly connected components that contain an edge, each with its nodes in ascending order.
/// The nodes are the numbers below `count`, and `successors` lists the targets of the edges from a node.
///
/// This is Tarjan's algorithm (SIAM Journal on Computing, 1972) without recursion, because a path can have
/// millions of nodes.
pub(super) fn cyclic_components<I: Iterator<Item = usize>>(
    count: usize,
    successors: impl Fn(usize) -> I,
) -> Vec<Vec<u32>> {
    const NEW: u32 = u32::MAX;
    let mut index = vec![NEW; count];
    let mut low = vec![0u32; count];
    let mut on_stack = vec![false; count];
    let mut stack = Vec::new();
    let mut components = Vec::new();
    let mut next = 0u32;
    for root in 0..count {
        if index[root] != NEW {
            continue;
        }
        let mut calls = vec![(root, successors(root))];
        while let Some((at, targets)) = calls.last_mut() {
            let at = *at;
            if index[at] == NEW {
                index[at] = next;
                low[at] = next;
                next += 1;
                stack.push(at);
                on_stack[at] = true;
            }
            if let Some(to) = targets.next() {
                if index[to] == NEW {
                    calls.push((to, successors(to)));
                } else if on_stack[to] {
                    low[at] = low[at].min(index[to]);
                }
                continue;
            }
            calls.pop();
            if let Some((before, _)) = calls.last() {
                low[*before] = low[*before].min(low[at]);
            }
            if low[at] == index[at] {
                let mut component = Vec::new();
                while let Some(member) = stack.pop() {
                    on_stack[member] = false;
                    component.push(member as u32);
                    if member == at {
                        break;
                    }
                }
                if component.len() > 1 || successors(at).any(|to| to == at) {
                    component.sort_unstable();
                    components.push(component);
                }
            }
        }
    }
    components
}
