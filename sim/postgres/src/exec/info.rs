//! Properties of a statement that are computed once, at plan time.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::clock;
use rowlock_sql_postgres::plan::ddl::Ddl;
use rowlock_sql_postgres::plan::expr::{Expr, Function};
use rowlock_sql_postgres::plan::query::{
    Body, Cte, CteBody, LockStrength, Query, RangeEntry, RangeKind, SubPlan,
};
use rowlock_sql_postgres::plan::write::Write;
use rowlock_sql_postgres::plan::{Plan, PlanKind};

use super::walk::{self, Visitor};

/// The properties of a planned statement that every execution needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanInfo {
    /// The common table expressions, indexed by ID.
    pub(crate) ctes: Vec<Arc<Cte>>,
    /// The number of readers of each CTE. A reader that may run repeatedly counts more than once.
    pub(super) readers: Vec<u32>,
    /// The positions of the parameters that the statement reads.
    pub(super) params: BTreeSet<usize>,
    /// The fields that it selects from parameters, as the positions of the parameter and the field.
    pub(super) param_fields: BTreeSet<(usize, usize)>,
    /// Whether the statement reads system columns.
    pub(super) reads_system_columns: bool,
    /// Whether the statement builds an array from the rows of a subquery.
    pub(super) has_array_subquery: bool,
    /// The system views that the statement reads.
    pub(super) views: Vec<Arc<str>>,
    /// Whether the statement modifies data.
    pub(crate) writes: bool,
    /// Whether the statement reads the clock.
    pub(crate) reads_clock: bool,
    /// Whether the statement contains a timestamp constant.
    has_timestamp_constants: bool,
    /// The strength of the first `FOR` clause, if there is one.
    pub(crate) locks_rows: Option<LockStrength>,
    /// See [`rowlock_sql_postgres::plan::is_order_independent`].
    pub(crate) is_order_independent: bool,
    /// See [`rowlock_sql_postgres::plan::yields_same_bag`].
    pub(crate) yields_same_bag: bool,
}

impl PlanInfo {
    /// Analyzes a plan.
    pub(crate) fn analyze(plan: &Plan) -> PlanInfo {
        let mut analyzer = Analyzer::default();
        match &plan.kind {
            PlanKind::Query(query) => walk::query(&mut analyzer, query),
            PlanKind::Write(write) => walk::write(&mut analyzer, write),
            PlanKind::Do(_) => {}
            PlanKind::Ddl(ddl) => {
                if let Ddl::CreateTable {
                    fill: Some(query), ..
                }
                | Ddl::Refresh {
                    fill: Some(query), ..
                } = &**ddl
                {
                    walk::query(&mut analyzer, query);
                }
            }
        }
        analyzer.info.is_order_independent = rowlock_sql_postgres::plan::is_order_independent(plan);
        analyzer.info.yields_same_bag = rowlock_sql_postgres::plan::yields_same_bag(plan);
        analyzer.finish()
    }
}

impl PlanInfo {
    /// Marks absolute time as observed if the statement contains a timestamp constant. Called when
    /// the statement runs.
    #[inline]
    pub(super) fn observe_timestamp_constants(&self) {
        if self.has_timestamp_constants {
            clock::mark_observed();
        }
    }
}

/// Returns whether the rows of a query that reads the clock may contain the time. They do not if
/// the query only uses it to select rows from tables.
pub(crate) fn may_return_time(query: &Query) -> bool {
    struct ClockReads(bool);
    impl Visitor for ClockReads {
        fn expr(&mut self, expr: &Expr) {
            self.0 |= match expr {
                Expr::Host { function, .. } => function.reads_clock(),
                other => matches!(other, Expr::Routine { .. }),
            };
        }
    }
    let Body::Select(select) = &query.body else {
        return true;
    };
    let mut reads = ClockReads(false);
    let grouped = select.grouping.iter().flat_map(|grouping| {
        let arguments = grouping.aggregates.iter().flat_map(|call| &call.args);
        arguments.chain(&grouping.keys)
    });
    for expr in select.targets.iter().chain(grouped) {
        walk::expr(&mut reads, expr);
    }
    let computes_time = |entry: &RangeEntry| match &entry.kind {
        RangeKind::Table(_) => false,
        RangeKind::Subquery(query) => may_return_time(query),
        _ => true,
    };
    reads.0 || select.source.range.iter().any(computes_time)
}

/// Returns the name of a row-locking query as the error for read-only transactions prints it.
pub(crate) fn locking_command_name(strength: LockStrength) -> &'static str {
    match strength {
        LockStrength::KeyShare => "SELECT FOR KEY SHARE",
        LockStrength::Share => "SELECT FOR SHARE",
        LockStrength::NoKeyUpdate => "SELECT FOR NO KEY UPDATE",
        LockStrength::Update => "SELECT FOR UPDATE",
    }
}

#[derive(Default)]
struct Analyzer {
    info: PlanInfo,
}

impl Analyzer {
    fn add_reader(&mut self, index: usize, weight: u32) {
        if self.info.readers.len() <= index {
            self.info.readers.resize(index + 1, 0);
        }
        self.info.readers[index] += weight;
    }

    /// Counts the CTE readers in a query that may run repeatedly once more.
    fn count_repeated_readers(&mut self, query: &Query) {
        struct Readers(Vec<usize>);
        impl Visitor for Readers {
            fn entry(&mut self, entry: &RangeEntry, _locked: bool) {
                if let RangeKind::Cte(id) = entry.kind {
                    self.0.push(id.0 as usize);
                }
            }
        }
        let mut readers = Readers(Vec::new());
        walk::query(&mut readers, query);
        for index in readers.0 {
            self.add_reader(index, 1);
        }
    }

    fn sub_plan(&mut self, plan: &SubPlan) {
        if !plan.uncorrelated || plan.query.locks_rows() {
            self.count_repeated_readers(&plan.query);
        }
    }

    fn finish(mut self) -> PlanInfo {
        let n = self.info.ctes.len();
        self.info.readers.resize(n, 0);
        self.info
    }
}

impl Visitor for Analyzer {
    fn expr(&mut self, expr: &Expr) {
        self.info.has_array_subquery |= matches!(expr, Expr::ArraySubquery(_));
        match expr {
            Expr::Param(at) => {
                self.info.params.insert(*at);
            }
            Expr::Call {
                function: Function::RowField(field, _),
                args,
            } => {
                if let [Expr::Param(at)] = args[..] {
                    self.info.param_fields.insert((at, *field));
                }
            }
            Expr::System { .. } => self.info.reads_system_columns = true,
            Expr::Const(value) => self.info.has_timestamp_constants |= value.has_finite_timestamp(),
            Expr::Host { function, .. } => self.info.reads_clock |= function.reads_clock(),
            Expr::Subquery(plan)
            | Expr::Exists(plan)
            | Expr::ArraySubquery(plan)
            | Expr::AnyOfRows { plan, .. } => self.sub_plan(plan),
            _ => {}
        }
    }

    fn query(&mut self, query: &Query) {
        if let (None, Some(lock)) = (self.info.locks_rows, query.locks.first()) {
            self.info.locks_rows = Some(lock.strength);
        }
    }

    fn write(&mut self, write: &Write) {
        self.info.writes = true;
        if let Write::Update(update) = write {
            for row in &update.rows {
                self.sub_plan(row);
            }
        }
    }

    fn entry(&mut self, entry: &RangeEntry, _locked: bool) {
        match &entry.kind {
            RangeKind::Cte(id) => self.add_reader(id.0 as usize, 1),
            RangeKind::Subquery(query) if entry.lateral || entry.is_rescan_sensitive() => {
                self.count_repeated_readers(query)
            }
            RangeKind::Virtual(view) if !self.info.views.contains(&view.name) => {
                self.info.views.push(Arc::clone(&view.name));
            }
            _ => {}
        }
    }

    fn cte(&mut self, cte: &Cte) {
        let index = cte.id.0 as usize;
        while self.info.ctes.len() <= index {
            self.info.ctes.push(Arc::new(cte.clone()));
        }
        self.info.ctes[index] = Arc::new(cte.clone());
        if let CteBody::Recursive { .. } = cte.body {
            self.add_reader(index, 1);
        }
    }
}
