//! Lays out the tables that an erasure reaches as a tree, from the data subject on the left.

use domicile_requests::data_map::MappedTable;

use super::rows::effect_label;

pub(super) const NODE_WIDTH: usize = 200;
pub(super) const NODE_HEIGHT: usize = 40;
const COLUMN_PITCH: usize = NODE_WIDTH + 36;
const ROW_PITCH: usize = NODE_HEIGHT + 8;
const MAX_NODES: usize = 200;
const MAX_LABEL_CHARS: usize = 24;

pub(super) struct Node {
    pub x: usize,
    pub y: usize,
    pub name: String,
    pub label: String,
    pub effect: &'static str,
    pub class: &'static str,
}

#[derive(Default)]
pub(super) struct Diagram {
    pub nodes: Vec<Node>,
    /// The edges, as the data of an SVG path.
    pub edges: Vec<String>,
    pub width: usize,
    pub height: usize,
    /// The number of reached tables that are not drawn.
    pub omitted: usize,
}

impl Diagram {
    pub(super) fn new(tables: &[MappedTable]) -> Self {
        let mut pending = Vec::from_iter(
            tables
                .iter()
                .filter(|t| !t.identifiers.is_empty() || !t.sources.is_empty()),
        );
        let mut diagram = Self::default();
        diagram.add_subtree(None, 0, &mut pending);
        diagram.omitted += pending.len();
        diagram
    }

    /// Draws a table, or else the data subject, on the next free row. Its first child shares that row.
    fn add_subtree(
        &mut self,
        table: Option<&MappedTable>,
        x: usize,
        pending: &mut Vec<&MappedTable>,
    ) {
        let (name, (effect, class)) = table
            .map_or(("Data subject", ("Identifiers", "neutral")), |t| {
                (&t.name, effect_label(t.effect))
            });
        let label = match name.chars().count() > MAX_LABEL_CHARS {
            true => format!("{name:.*}…", MAX_LABEL_CHARS - 1),
            false => name.to_owned(),
        };
        let y = self.height;
        self.nodes.push(Node {
            x,
            y,
            name: name.to_owned(),
            label,
            effect,
            class,
        });
        let is_child = |other: &mut &MappedTable| other.sources.first() == table.map(|t| &t.name);
        for child in Vec::from_iter(pending.extract_if(.., is_child)) {
            if self.nodes.len() > MAX_NODES {
                self.omitted += 1;
                continue;
            }
            let half = (COLUMN_PITCH - NODE_WIDTH) / 2;
            self.edges.push(format!(
                "M{} {}h{half}v{}h{half}",
                x + NODE_WIDTH,
                y + NODE_HEIGHT / 2,
                self.height - y
            ));
            self.add_subtree(Some(child), x + COLUMN_PITCH, pending);
        }
        (self.width, self.height) = (
            self.width.max(x + NODE_WIDTH),
            self.height.max(y + ROW_PITCH),
        );
    }
}
