//! Column lineage: what each column of each sink depends on (pure). It is derived from the plan, so SQL and
//! job files share it. Where a step is opaque, its results depend on everything that it may read.
//!
//! The columns of all steps form a graph, which is searched backwards from the sinks. **Source**: the kinds
//! of influence are those of OpenLineage's column lineage facet.

mod steps;

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::Schema;
use weir_core::OutputTag;

use self::steps::Step;
use crate::catalog::Catalog;
use crate::join::visible;
use crate::plan::{JobPlan, Phase, PlannedOperator, PlannedRole, Target};

/// How one column affects another, or the choice of rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Influence {
    /// The value is copied.
    Identity,
    /// The result is computed from the value.
    Transformation,
    /// The result is computed from the values of several rows.
    Aggregation,
    /// It decides whether a value counts.
    Conditional,
    /// It decides whether a row passes.
    Filter,
    /// It decides which rows are joined.
    Join,
    /// It decides which group a row belongs to.
    GroupBy,
    /// It orders or ranks rows.
    Sort,
    /// It decides which window or frame a row belongs to.
    Window,
}

impl Influence {
    /// Whether the value goes into the result.
    pub fn is_direct(self) -> bool {
        self <= Influence::Aggregation
    }

    /// The influence over two steps. Of two indirect ones, that nearer to the sink counts.
    fn after(self, upstream: Influence) -> Influence {
        if self.is_direct() { self.max(upstream) } else { self }
    }
}

/// A column that a step reads from outside or computes, or the step's choice of rows.
#[derive(Debug)]
pub struct Origin<'p> {
    /// The step.
    pub operator: &'p PlannedOperator,
    /// The column; `None` for the choice of rows.
    pub column: Option<String>,
    /// Whether it is a column of a source or of a lookup table.
    pub is_stored: bool,
}

/// An origin that reaches a sink, and how.
#[derive(Clone, Copy, Debug)]
pub struct Dependency<'l> {
    /// Where it begins.
    pub origin: &'l Origin<'l>,
    /// How it acts.
    pub influence: Influence,
}

/// What the output of one sink depends on.
#[derive(Debug)]
pub struct SinkLineage<'l> {
    /// The sink.
    pub sink: &'l PlannedOperator,
    /// Its columns, in order.
    pub columns: Vec<(String, Vec<Dependency<'l>>)>,
    /// What decides which rows it gets.
    pub rows: Vec<Dependency<'l>>,
}

/// The dependencies between all columns of a plan.
#[derive(Debug, Default)]
pub struct ColumnLineage<'p> {
    nodes: Vec<Node<'p>>,
    sinks: Vec<(&'p PlannedOperator, Stream)>,
}

/// Indexes of upstream nodes.
type Links = Vec<(usize, Influence)>;

#[derive(Debug)]
struct Node<'p> {
    /// `None` if it only bundles its links.
    origin: Option<Origin<'p>>,
    links: Links,
}

/// The nodes of a stream's columns, and that of its rows.
#[derive(Clone, Debug)]
struct Stream {
    columns: BTreeMap<String, usize>,
    rows: usize,
}

impl<'p> ColumnLineage<'p> {
    /// Follows all columns. This compiles the expressions again, so it takes about as long as planning.
    pub fn of(plan: &'p JobPlan, catalog: &dyn Catalog) -> Self {
        let mut lineage = ColumnLineage::default();
        // By vertex, operator and input. An input of dead letters has several senders.
        let mut sent: BTreeMap<(usize, usize, usize), Vec<Stream>> = BTreeMap::new();
        for (vertex, chain) in plan.vertices.iter().enumerate() {
            for (index, operator) in chain.operators.iter().enumerate() {
                // The second input of a final phase only sums up rows like those of its first.
                let input_count = if operator.phase == Phase::Final { 1 } else { operator.inputs.len() };
                let input = |side| lineage.united(&sent.remove(&(vertex, index, side)).unwrap_or_default());
                let inputs: Vec<Stream> = (0..input_count).map(input).collect();
                if operator.role == PlannedRole::Sink {
                    lineage.sinks.extend(inputs.first().map(|input| (operator, input.clone())));
                }
                let mut step = Step::new(&mut lineage, operator, inputs, catalog);
                let main = step.output(OutputTag::Main, &operator.output);
                for route in &operator.routes {
                    let (target, schema): (_, &Schema) = match route.target {
                        Target::Operator { index, input } => {
                            ((vertex, index, input), &chain.operators[index].inputs[input])
                        }
                        Target::Edge(edge) => {
                            let edge = &plan.edges[edge.index()];
                            ((edge.target.index(), 0, edge.input), &edge.schema)
                        }
                    };
                    let is_main = route.output == OutputTag::Main;
                    let stream = if is_main { main.clone() } else { step.output(route.output, schema) };
                    sent.entry(target).or_default().push(stream);
                }
            }
        }
        lineage
    }

    /// What each sink depends on, among the wanted origins.
    pub fn sinks(&self, is_wanted: impl Fn(&Origin<'_>) -> bool) -> Vec<SinkLineage<'_>> {
        let sinks = self.sinks.iter().map(|(sink, input)| {
            let fields = visible(&sink.output);
            let columns = fields.iter().filter_map(|field| input.columns.get_key_value(field.name()));
            let columns = columns.map(|(name, node)| (name.clone(), self.upstream(*node, &is_wanted)));
            SinkLineage { sink, columns: columns.collect(), rows: self.upstream(input.rows, &is_wanted) }
        });
        sinks.collect()
    }

    fn upstream(&self, node: usize, is_wanted: &dyn Fn(&Origin<'_>) -> bool) -> Vec<Dependency<'_>> {
        let (mut seen, mut open) = (BTreeSet::new(), vec![(node, Influence::Identity)]);
        while let Some((node, influence)) = open.pop() {
            if seen.insert((node, influence)) {
                open.extend(self.nodes[node].links.iter().map(|(next, own)| (*next, influence.after(*own))));
            }
        }
        let dependencies = seen.into_iter().filter_map(|(node, influence)| {
            Some(Dependency { origin: self.nodes[node].origin.as_ref()?, influence })
        });
        dependencies.filter(|dependency| is_wanted(dependency.origin)).collect()
    }

    fn add(&mut self, origin: Option<Origin<'p>>, links: Links) -> usize {
        self.nodes.push(Node { origin, links });
        self.nodes.len() - 1
    }

    /// One stream with the columns of all. A name that several have depends on each of them.
    fn united(&mut self, streams: &[Stream]) -> Stream {
        let mut columns: BTreeMap<String, Links> = BTreeMap::new();
        for (name, node) in streams.iter().flat_map(|stream| &stream.columns) {
            columns.entry(name.clone()).or_default().push((*node, Influence::Identity));
        }
        let mut bundle =
            |links: Links| if let [(only, _)] = links[..] { only } else { self.add(None, links) };
        Stream {
            rows: bundle(streams.iter().map(|stream| (stream.rows, Influence::Identity)).collect()),
            columns: columns.into_iter().map(|(name, links)| (name, bundle(links))).collect(),
        }
    }
}
