//! The wait-for graph and the dependency cycle, as inline SVG.

use std::f64::consts::{PI, TAU};

use maud::{Markup, html};
use rowlock_model::inspection::{Dependency, DependencyKind};

use super::text::View;
use crate::explain::wait_cycle;
use crate::layout::{truncate, width};

/// The height of a node, in pixels.
const NODE_HEIGHT: f64 = 24.0;

type Point = (f64, f64);

struct Edge<'a> {
    from: &'a str,
    to: &'a str,
    label: &'static str,
    is_in_cycle: bool,
}

/// Renders the wait-for graph after a step. The nodes stay in place throughout the run.
pub(super) fn waits(view: &View<'_>, step: usize) -> Option<Markup> {
    let state = view.states().get(step)?;
    let all_waits = view.states().iter().flat_map(|state| &state.waits);
    let mut sessions: Vec<_> = all_waits.flat_map(|e| [e.waiter, e.blocker]).collect();
    sessions.sort_unstable();
    sessions.dedup();
    let nodes: Vec<&str> = sessions.into_iter().map(|id| view.label(id)).collect();
    let cycle = wait_cycle(&state.waits);
    let edges: Vec<Edge<'_>> = state
        .waits
        .iter()
        .map(|edge| Edge {
            from: view.label(edge.waiter),
            to: view.label(edge.blocker),
            label: "",
            is_in_cycle: cycle.contains(&edge),
        })
        .collect();
    let clauses = edges
        .iter()
        .map(|edge| format!("{} waits for {}", edge.from, edge.to));
    let description = if edges.is_empty() {
        "No session waits".to_owned()
    } else {
        clauses.collect::<Vec<_>>().join("; ")
    };
    Some(html! {
        (draw(view, &nodes, &edges, &description))
        @if !cycle.is_empty() {
            p.failed { "The waits form a cycle" }
        } @else if edges.is_empty() {
            p.muted { (description) }
        } @else {
            p.muted { "Arrows point to the blocker" }
        }
    })
}

/// Renders a dependency cycle with the list of its edges.
pub(super) fn dependencies(view: &View<'_>, cycle: &[Dependency]) -> Markup {
    let names = |edge: &Dependency| match edge.kind {
        DependencyKind::WriteWrite => ("ww", "write-write dependency"),
        DependencyKind::WriteRead => ("wr", "write-read dependency"),
        DependencyKind::ReadWrite => ("rw", "read-write anti-dependency"),
    };
    let nodes: Vec<&str> = cycle.iter().map(|edge| edge.from.as_str()).collect();
    let edges: Vec<Edge<'_>> = cycle
        .iter()
        .map(|edge| Edge {
            from: &edge.from,
            to: &edge.to,
            label: names(edge).0,
            is_in_cycle: true,
        })
        .collect();
    html! {
        (draw(view, &nodes, &edges, &format!("A cycle through {}", nodes.join(", "))))
        ul {
            @for edge in cycle {
                li {
                    (view.session(&edge.from)) " → " (view.session(&edge.to)) " "
                    abbr title=(names(edge).1) { (names(edge).0) } " " code { (truncate(&edge.object, 60)) }
                }
            }
        }
    }
}

/// Draws a directed graph with its nodes on an ellipse.
fn draw(view: &View<'_>, nodes: &[&str], edges: &[Edge<'_>], description: &str) -> Markup {
    let names: Vec<String> = nodes.iter().map(|name| truncate(name, 18)).collect();
    let longest = names.iter().map(|name| width(name)).max().unwrap_or(0);
    let node_width = (longest as f64 * 7.2 + 16.0).max(34.0);
    let count = nodes.len() as f64;
    let (radius_x, radius_y, start) = match nodes.len() {
        0..=2 => (node_width / 2.0 + 28.0, 0.0, PI),
        _ => (node_width * count / 6.0 + 40.0, 14.0 * count, -PI / 2.0),
    };
    let center = |name: &str| {
        let at = nodes.iter().position(|node| *node == name).unwrap_or(0);
        let angle = start + TAU * at as f64 / count;
        (radius_x * angle.cos(), radius_y * angle.sin())
    };
    let lowest = nodes.iter().map(|name| center(name).1).fold(0.0, f64::max);
    let margin = if nodes.len() > 2 { 20.0 } else { 32.0 };
    let left = -radius_x - node_width / 2.0 - 2.0;
    let top = -radius_y - margin;
    let total_width = -2.0 * left;
    let height = lowest + margin - top;
    let view_box = format!("{left:.0} {top:.0} {total_width:.0} {height:.0}");
    html! {
        svg.graph viewBox=(view_box) width=(total_width.round()) role="img" aria-label=(description) {
            @for edge in edges {
                @let is_mutual = edges.iter().any(|e| (e.to, e.from) == (edge.from, edge.to));
                @let bend = if is_mutual { 32.0 } else if edge.is_in_cycle { 14.0 } else { 0.0 };
                (arrow(edge, center(edge.from), center(edge.to), node_width, bend))
            }
            @for (node, name) in nodes.iter().zip(&names) {
                @let (x, y) = center(node);
                g class=(view.color(node)) transform=(format!("translate({x:.0} {y:.0})")) {
                    rect x=((-node_width / 2.0).round()) y=(-NODE_HEIGHT / 2.0) width=(node_width.round()) height=(NODE_HEIGHT) rx="12" {}
                    text { (name) }
                }
            }
        }
    }
}

/// Draws a quadratic curve between the borders of two nodes. Its control point lies `bend` pixels to
/// the left of its direction, so that edges in opposite directions do not overlap.
fn arrow(edge: &Edge<'_>, from: Point, to: Point, node_width: f64, bend: f64) -> Markup {
    let dx = to.0 - from.0;
    let dy = to.1 - from.1;
    let bend = bend / dx.hypot(dy).max(1.0);
    let control = (from.0 + dx / 2.0 + dy * bend, from.1 + dy / 2.0 - dx * bend);
    let border = |(x, y): Point| {
        let dx = control.0 - x;
        let dy = control.1 - y;
        let scale = ((node_width / 2.0 + 2.0) / dx.abs()).min((NODE_HEIGHT / 2.0 + 3.0) / dy.abs());
        (x + dx * scale.min(1.0), y + dy * scale.min(1.0))
    };
    let (x0, y0) = border(from);
    let (cx, cy) = control;
    let (x1, y1) = border(to);
    let angle = (y1 - cy).atan2(x1 - cx).to_degrees();
    let label_x = (x0 + 2.0 * cx + x1) / 4.0;
    let label_y = (y0 + 2.0 * cy + y1) / 4.0;
    html! {
        g.edge.failed[edge.is_in_cycle] {
            path d=(format!("M{x0:.0} {y0:.0}Q{cx:.0} {cy:.0} {x1:.0} {y1:.0}")) {}
            path d="M-6-4 0 0-6 4" transform=(format!("translate({x1:.0} {y1:.0})rotate({angle:.0})")) {}
            @if !edge.label.is_empty() { text x=(label_x.round()) y=(label_y.round()) { (edge.label) } }
        }
    }
}
