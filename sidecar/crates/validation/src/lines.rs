//! Maps field paths to line numbers, following anchors and merge keys. Built only when there is something to
//! report.

use std::collections::{HashMap, HashSet};

use crds::json_pointer;
use granit_parser::{Event, Parser, options};

use super::{Problem, yaml::MERGE_KEY};

/// Maximum number of chained merge keys to follow. Fields beyond that get the line of their parent.
const MAX_MERGE_DEPTH: usize = 16;

/// The anchor ID that the parser reports for a node without an anchor.
const NO_ANCHOR: usize = 0;

/// The line numbers of the fields in a YAML file. Empty if the file is not valid YAML.
#[derive(Debug, Default)]
pub struct LineIndex {
    /// Node 0 is the document root. An alias refers to the node of its anchor.
    nodes: Vec<Node>,
    /// The line where the root starts, after any comments.
    root_line: Option<usize>,
    /// The first duplicate key in any mapping.
    duplicate_key: Option<Problem>,
    /// Top-level fields that contain an anchor referenced from another top-level field.
    top_level_keys_with_used_anchors: HashSet<String>,
}

#[derive(Debug)]
enum Node {
    Scalar,
    Mapping(HashMap<String, Position>),
    Sequence(Vec<Position>),
}

/// The line of a mapping entry or sequence item, and the index of its value in `LineIndex::nodes`.
#[derive(Debug, Clone, Copy)]
struct Position {
    line: usize,
    node_index: usize,
}

impl LineIndex {
    pub fn parse(text: &str) -> Self {
        let mut reader = LineIndexBuilder::default();
        for event in Parser::new_from_str_with_options(text, options! { emit_comments: false }) {
            let Ok((event, span)) = event else { break };
            if event == Event::StreamEnd {
                return reader.lines;
            }
            if reader.handle_event(event, span.start.line()).is_none() {
                break;
            }
        }
        Self::default()
    }

    /// Fills in missing line numbers and sorts the problems by line.
    pub fn assign_lines(&self, problems: &mut [Problem]) {
        for problem in problems.iter_mut() {
            problem.line = problem.line.or_else(|| self.find_line(&problem.path));
        }
        problems.sort_by_key(|problem| problem.line);
    }

    /// Returns the first duplicate key in any mapping.
    pub(super) fn duplicate_key(&self) -> Option<&Problem> {
        self.duplicate_key.as_ref()
    }

    /// Returns `true` if this top-level field defines an anchor that another field references.
    pub(super) fn has_referenced_anchor(&self, field: &str) -> bool {
        self.top_level_keys_with_used_anchors.contains(field)
    }

    /// Returns the line of the field at a JSON pointer, or of its nearest ancestor that exists.
    pub fn find_pointer_line(&self, pointer: &str) -> Option<usize> {
        self.follow(pointer.split('/').skip(1).map(json_pointer::unescape)).or(self.root_line)
    }

    /// Returns the line of a field such as `http[0].port`, or of its nearest ancestor below the root.
    pub(super) fn find_line(&self, path: &str) -> Option<usize> {
        self.follow(path.split(['.', '[', ']']).filter(|step| !step.is_empty()))
    }

    /// Follows keys and list indexes from the root, and returns the line of the last one that exists.
    fn follow(&self, steps: impl Iterator<Item = impl AsRef<str>>) -> Option<usize> {
        let mut node = 0;
        let mut line = None;
        for step in steps {
            let step = step.as_ref();
            let child = match self.nodes.get(node)? {
                Node::Sequence(items) => step.parse().ok().and_then(|index: usize| items.get(index).copied()),
                _ => self.find_field(node, step, MAX_MERGE_DEPTH),
            };
            let Some(child) = child else { break };
            (node, line) = (child.node_index, Some(child.line));
        }
        line
    }

    /// Looks up a key in a mapping, following up to `merges` merge keys.
    fn find_field(&self, node: usize, name: &str, remaining_merge_depth: usize) -> Option<Position> {
        let Some(Node::Mapping(fields)) = self.nodes.get(node) else { return None };
        if let Some(field) = fields.get(name) {
            return Some(*field);
        }
        let merged = fields.get(MERGE_KEY)?;
        let remaining_merge_depth = remaining_merge_depth.checked_sub(1)?;
        match self.nodes.get(merged.node_index)? {
            Node::Sequence(items) => {
                items.iter().find_map(|item| self.find_field(item.node_index, name, remaining_merge_depth))
            }
            _ => self.find_field(merged.node_index, name, remaining_merge_depth),
        }
    }
}

/// Builds a [`LineIndex`] from YAML parser events.
#[derive(Default)]
struct LineIndexBuilder {
    lines: LineIndex,
    /// The mappings and sequences that are currently open, outermost first.
    stack: Vec<OpenNode>,
    anchors: HashMap<usize, Anchor>,
    /// The top-level field being parsed.
    top_level_key: String,
}

struct OpenNode {
    node_index: usize,
    /// In a mapping, the key that is waiting for its value, and the key's line.
    pending_key: Option<(String, usize)>,
}

struct Anchor {
    node_index: usize,
    /// The top-level field that contains the anchor.
    top_level_key: String,
}

impl LineIndexBuilder {
    /// Processes one YAML parser event. Returns `None` for unsupported YAML, such as a non-scalar key.
    fn handle_event(&mut self, event: Event<'_>, line: usize) -> Option<()> {
        match event {
            Event::Scalar(text, _, anchor, _) => match self.expects_key() {
                true => self.set_pending_key(text.into_owned(), line),
                false => self.add_node(Node::Scalar, anchor, line).map(drop),
            },
            Event::Alias(anchor) => {
                let Anchor { node_index: node, top_level_key: top } = self.anchors.get(&anchor)?;
                if *top != self.top_level_key {
                    self.lines.top_level_keys_with_used_anchors.insert(top.clone());
                }
                self.attach_to_parent(*node, line)
            }
            Event::MappingStart(_, anchor, _) => self.open_node(Node::Mapping(HashMap::new()), anchor, line),
            Event::SequenceStart(_, anchor, _) => self.open_node(Node::Sequence(Vec::new()), anchor, line),
            Event::MappingEnd | Event::SequenceEnd => self.stack.pop().map(drop),
            _ => Some(()),
        }
    }

    fn expects_key(&self) -> bool {
        let is_mapping =
            |open: &OpenNode| matches!(self.lines.nodes.get(open.node_index), Some(Node::Mapping(_)));
        self.stack.last().is_some_and(|open| open.pending_key.is_none() && is_mapping(open))
    }

    fn set_pending_key(&mut self, text: String, line: usize) -> Option<()> {
        if self.stack.len() == 1 {
            self.top_level_key.clone_from(&text);
        }
        self.stack.last_mut()?.pending_key = Some((text, line));
        Some(())
    }

    fn open_node(&mut self, node: Node, anchor: usize, line: usize) -> Option<()> {
        let node = self.add_node(node, anchor, line)?;
        self.stack.push(OpenNode { node_index: node, pending_key: None });
        Some(())
    }

    fn add_node(&mut self, node: Node, anchor: usize, line: usize) -> Option<usize> {
        let index = self.lines.nodes.len();
        self.lines.nodes.push(node);
        self.lines.root_line.get_or_insert(line);
        if anchor != NO_ANCHOR {
            self.anchors
                .insert(anchor, Anchor { node_index: index, top_level_key: self.top_level_key.clone() });
        }
        self.attach_to_parent(index, line)?;
        Some(index)
    }

    /// Attaches a node to the innermost open mapping or sequence.
    fn attach_to_parent(&mut self, node: usize, line: usize) -> Option<()> {
        let Some(open) = self.stack.last_mut() else { return Some(()) };
        match self.lines.nodes.get_mut(open.node_index)? {
            Node::Scalar => return None,
            Node::Sequence(items) => items.push(Position { line, node_index: node }),
            Node::Mapping(fields) => {
                let (key, line) = open.pending_key.take()?;
                if let Some(first) = fields.get(&key) {
                    self.lines
                        .duplicate_key
                        .get_or_insert_with(|| duplicate_key_problem(&key, line, first.line));
                }
                fields.insert(key, Position { line, node_index: node });
            }
        }
        Some(())
    }
}

fn duplicate_key_problem(key: &str, line: usize, first_line: usize) -> Problem {
    let remedy = match key {
        MERGE_KEY => "use a single merge key with a list, as in <<: [*one, *other]",
        _ => "remove one of them",
    };
    let message = format!("duplicate key {key}, first defined on line {first_line}");
    Problem { line: Some(line), ..Problem::for_field("", message, remedy) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_flow_style_and_tabs() {
        let lines =
            LineIndex::parse("http: [set: [port: \"1\"]]\nport:\t8080\ntcp: {\n  \"list\": []\n}\nudp: 1\n");
        assert_eq!(
            ["port", "tcp.list", "udp"].map(|path| lines.find_line(path)),
            [Some(2), Some(4), Some(6)]
        );
    }

    #[test]
    fn follows_anchors_and_merge_keys() {
        let text = "x-a: &a\n  tls: {}\nx-b: &b\n  <<: *a\n  name: b\nhttp:\n- <<: [*b]\n  port: 1\n- *a\n- port: 2\n";
        let lines = LineIndex::parse(text);
        for (path, line) in [
            ("", None),
            ("udp", None),
            ("http", Some(6)),
            ("http[0]", Some(7)),
            ("http[0].port", Some(8)),
            ("http[0].name", Some(5)),
            ("http[0].tls.keyFile", Some(2)),
            ("http[0].sites[3].name", Some(7)),
            ("http[1].tls", Some(2)),
            ("http[2].port", Some(10)),
            ("http[3].port", Some(6)),
        ] {
            assert_eq!(lines.find_line(path), line, "{path}");
        }
        assert_eq!(
            [
                lines.has_referenced_anchor("x-a"),
                lines.has_referenced_anchor("x-b"),
                lines.has_referenced_anchor("http")
            ],
            [true, true, false]
        );
        assert!(
            LineIndex::parse("a: &a {<<: *a}").find_line("a.b").is_some(),
            "a mapping that merges itself"
        );
        assert!(LineIndex::parse("? [a]\n: b").find_line("a").is_none());
    }

    #[test]
    fn finds_json_pointers_in_yaml_and_json() {
        let yaml = "# Comment\nkind: A\nlabels:\n  a.io/b: c\nitems:\n- 1\n- port: 2\n";
        let json = "\n{\n\t\"labels\": {\n\t\t\"a.io/b\": 1},\n\t\"items\": [\n\t\t1,\n\t\t{\"port\": 2}]\n}";
        for text in [yaml, json, &yaml.replace('\n', "\r\n")] {
            let lines = LineIndex::parse(text);
            let pointers = ["", "/spec", "/labels/a.io~1b", "/items/1/port", "/items/2/port"];
            assert_eq!(pointers.map(|pointer| lines.find_pointer_line(pointer)), [2, 2, 4, 7, 5].map(Some));
        }
    }
}
