//! Places a directed graph in columns, with callers to the left of their callees (a Sugiyama layout).
//!
//! An edge that skips columns gets a thin slot in each of them, so that it never passes behind a node.

pub(super) const NODE_WIDTH: f64 = 168.0;
pub(super) const NODE_HEIGHT: f64 = 42.0;
const COLUMN_GAP: f64 = 84.0;
const NODE_SLOT_HEIGHT: f64 = 60.0;
const EDGE_SLOT_HEIGHT: f64 = 14.0;
const MARGIN: f64 = 24.0;
/// Number of passes that move slots toward their neighbors, which removes most crossings.
const ORDERING_PASSES: usize = 12;

pub(super) struct Layout {
    pub(super) width: f64,
    pub(super) height: f64,
    /// The top left corner of each node.
    pub(super) nodes: Vec<(f64, f64)>,
    /// The points of each edge, from caller to callee.
    pub(super) routes: Vec<Vec<(f64, f64)>>,
}

/// A node, or the passage of an edge through a column.
#[derive(Default)]
struct Slot {
    column: usize,
    height: f64,
    center: f64,
    /// The connected slots in the previous and the next column.
    neighbors: [Vec<usize>; 2],
}

impl Layout {
    /// Lays out `edges`, which are distinct pairs of different node indexes.
    pub(super) fn new(node_count: usize, edges: &[(usize, usize)]) -> Self {
        let new_slot = |column, height| Slot { column, height, ..Slot::default() };
        let columns = assign_columns(node_count, edges);
        let mut slots: Vec<Slot> = columns.iter().map(|column| new_slot(*column, NODE_SLOT_HEIGHT)).collect();
        let mut chains = Vec::new();
        for &(from, to) in edges {
            let (left, right) = if columns[from] < columns[to] { (from, to) } else { (to, from) };
            let first_passage = slots.len();
            slots
                .extend((columns[left] + 1..columns[right]).map(|column| new_slot(column, EDGE_SLOT_HEIGHT)));
            let chain: Vec<usize> =
                [left].into_iter().chain(first_passage..slots.len()).chain([right]).collect();
            for pair in chain.windows(2) {
                slots[pair[0]].neighbors[1].push(pair[1]);
                slots[pair[1]].neighbors[0].push(pair[0]);
            }
            chains.push(chain);
        }
        let height = order_slots(&mut slots);
        let left_edge = |slot: usize| MARGIN + slots[slot].column as f64 * (NODE_WIDTH + COLUMN_GAP);
        // Spread the edges over a node's side in the order of their other ends, so that their arrows stay apart.
        let attachment = |slot: usize, side: usize, edge: usize| {
            let other_end = |chain: &Vec<usize>| match side {
                0 => (chain[chain.len() - 1] == slot).then(|| slots[chain[chain.len() - 2]].center),
                _ => (chain[0] == slot).then(|| slots[chain[1]].center),
            };
            let position = (other_end(&chains[edge]), edge);
            let ends = chains.iter().map(other_end).zip(0..).filter(|(end, _)| end.is_some());
            let rank = ends.filter(|end| *end < position).count() as f64;
            let count = slots[slot].neighbors[side].len() as f64;
            slots[slot].center + ((rank + 0.5) / count - 0.5) * (NODE_HEIGHT - 6.0)
        };
        let mut routes = Vec::new();
        for (edge, chain) in chains.iter().enumerate() {
            let [first, passages @ .., last] = &chain[..] else { continue };
            let mut points = vec![(left_edge(*first) + NODE_WIDTH, attachment(*first, 1, edge))];
            for &slot in passages {
                points.extend([0.0, NODE_WIDTH].map(|offset| (left_edge(slot) + offset, slots[slot].center)));
            }
            points.push((left_edge(*last), attachment(*last, 0, edge)));
            if *first != edges[edge].0 {
                points.reverse();
            }
            routes.push(points);
        }
        Self {
            width: (0..node_count).map(left_edge).fold(0.0, f64::max) + NODE_WIDTH + MARGIN,
            height,
            nodes: (0..node_count)
                .map(|node| (left_edge(node), slots[node].center - NODE_HEIGHT / 2.0))
                .collect(),
            routes,
        }
    }
}

/// Puts each node one column after its furthest caller, ignoring the edges that close a cycle.
fn assign_columns(node_count: usize, edges: &[(usize, usize)]) -> Vec<usize> {
    fn visit(node: usize, edges: &[(usize, usize)], visited: &mut [bool], postorder: &mut Vec<usize>) {
        if !std::mem::replace(&mut visited[node], true) {
            for &(_, callee) in edges.iter().filter(|(from, _)| *from == node) {
                visit(callee, edges, visited, postorder);
            }
            postorder.push(node);
        }
    }
    let mut visited = vec![false; node_count];
    let mut postorder = Vec::new();
    let has_no_caller = |node: &usize| edges.iter().all(|(_, to)| to != node);
    for node in (0..node_count).filter(has_no_caller).chain(0..node_count) {
        visit(node, edges, &mut visited, &mut postorder);
    }
    let neighbors = |node: usize| {
        edges
            .iter()
            .filter_map(move |&(from, to)| if from == node { Some(to) } else { (to == node).then_some(from) })
    };
    // Reverse postorder is topological, so the neighbors that already have a column are upstream.
    let mut columns: Vec<Option<usize>> = vec![None; node_count];
    for &node in postorder.iter().rev() {
        columns[node] =
            Some(neighbors(node).filter_map(|other| Some(columns[other]? + 1)).max().unwrap_or(0));
    }
    let mut columns: Vec<usize> = columns.into_iter().flatten().collect();
    // A pure caller moves next to its nearest callee, which shortens its edges.
    for node in (0..node_count).filter(has_no_caller) {
        columns[node] = neighbors(node).map(|callee| columns[callee].saturating_sub(1)).min().unwrap_or(0);
    }
    columns
}

/// Sets the vertical centers by the barycenter method, and returns the height of the drawing.
fn order_slots(slots: &mut [Slot]) -> f64 {
    let mut columns = vec![Vec::new(); slots.iter().map(|slot| slot.column + 1).max().unwrap_or(0)];
    for (index, slot) in slots.iter().enumerate() {
        columns[slot.column].push(index);
    }
    let column_height = |column: &Vec<usize>| column.iter().map(|slot| slots[*slot].height).sum::<f64>();
    let heights: Vec<f64> = columns.iter().map(column_height).collect();
    let height = heights.iter().copied().fold(0.0, f64::max) + 2.0 * MARGIN;
    // Even passes go right and follow the callers. Odd passes go left and follow the callees.
    for side in (0..=ORDERING_PASSES).map(|pass| pass % 2) {
        for step in 0..columns.len() {
            let column = if side == 0 { step } else { columns.len() - 1 - step };
            let barycenter = |slot: &Slot| match &slot.neighbors[side][..] {
                [] => slot.center,
                others => others.iter().map(|other| slots[*other].center).sum::<f64>() / others.len() as f64,
            };
            let mut targets: Vec<_> =
                columns[column].iter().map(|slot| (barycenter(&slots[*slot]), *slot)).collect();
            targets.sort_by(|left, right| left.0.total_cmp(&right.0));
            // Each slot gets as close to its target as the slots above and below allow.
            let mut top = MARGIN;
            let mut remaining = heights[column];
            for (target, slot) in targets {
                let slot = &mut slots[slot];
                top = (target - slot.height / 2.0).min(height - MARGIN - remaining).max(top);
                slot.center = top + slot.height / 2.0;
                top += slot.height;
                remaining -= slot.height;
            }
        }
    }
    height
}
