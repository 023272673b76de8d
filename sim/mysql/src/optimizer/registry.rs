//! Keeps track of the plans that statements must use and of the alternative plans found so far.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::{discovery, stamp};
use rowlock_model::plan::{PlanChoice, PlanForcing, StatementPlan};

/// One part of what makes a real server use a plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Forcing {
    /// The text that replaces the bytes from the first offset of the statement to the second.
    Edit(usize, usize, String),
    /// Flags of `optimizer_switch` to turn off while the statement runs.
    SwitchOff(&'static [&'static str]),
}

/// The parts that force a plan. A part is `None` if it cannot be expressed in SQL.
type Forcings = BTreeSet<Option<Forcing>>;

/// The data of one search. Copies of the server share it, as they share their plan caches.
#[derive(Debug)]
struct Search {
    id: u64,
    in_use: Vec<PlanChoice>,
    /// The alternative plans by statement text and name.
    found: RefCell<BTreeMap<Arc<str>, BTreeMap<String, Forcings>>>,
}

/// The implementation of [`Plans`](rowlock_engine::database::Plans). The default value imposes and
/// records nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanRegistry {
    search: Option<Rc<Search>>,
    /// The text of the request that is being executed.
    request: Option<Arc<str>>,
}

impl PlanRegistry {
    /// Starts a search in which the given plans are used.
    pub(crate) fn reset(&mut self, plans: &[PlanChoice]) {
        self.search = Some(Rc::new(Search {
            id: stamp::fresh(),
            in_use: plans.to_vec(),
            found: RefCell::default(),
        }));
    }

    /// Attributes the following calls to the request with this text.
    pub(crate) fn begin_request(&mut self, sql: &Arc<str>) {
        if self.search.is_some() {
            self.request = Some(Arc::clone(sql));
        }
    }

    /// Returns an identifier of the search and the text of the current request, or `None` outside
    /// a search.
    pub(crate) fn current(&self) -> Option<(u64, &Arc<str>)> {
        Some((self.search.as_ref()?.id, self.request.as_ref()?))
    }

    /// Returns the name of the plan that the current request must use.
    pub(crate) fn in_use(&self) -> Option<&str> {
        let search = self.search.as_ref()?;
        let sql = self.request.as_ref()?;
        let mut plans = search.in_use.iter();
        plans
            .find(|plan| plan.sql() == Some(&**sql))
            .map(PlanChoice::name)
    }

    /// Returns whether [`record`](Self::record) has been called with these arguments.
    pub(crate) fn is_recorded(&self, name: &str, forcing: &Option<Forcing>) -> bool {
        let (Some(search), Some(sql)) = (&self.search, &self.request) else {
            return false;
        };
        let found = search.found.borrow();
        let forcings = found.get(sql).and_then(|plans| plans.get(name));
        forcings.is_some_and(|forcings| forcings.contains(forcing))
    }

    /// Records an alternative plan of the current request. A name that applies to several parts of
    /// the statement is recorded once for each.
    pub(crate) fn record(&self, name: &str, forcing: Option<Forcing>) {
        if let (Some(search), Some(sql)) = (&self.search, &self.request)
            && !self.is_recorded(name, &forcing)
        {
            let mut found = search.found.borrow_mut();
            let plans = found.entry(Arc::clone(sql)).or_default();
            plans.entry(name.to_owned()).or_default().insert(forcing);
            discovery::record();
        }
    }

    /// Returns the recorded plans, sorted by statement and name.
    pub(crate) fn alternatives(&self) -> Vec<PlanChoice> {
        let Some(search) = &self.search else {
            return Vec::new();
        };
        let found = search.found.borrow();
        let choices = found.iter().flat_map(|(sql, plans)| {
            plans.iter().map(move |(name, forcings)| StatementPlan {
                sql: Arc::clone(sql),
                name: name.clone(),
                forcing: combine(sql, forcings),
            })
        });
        choices.map(PlanChoice::Statement).collect()
    }
}

/// Returns the SQL that applies all parts to a statement, or `None` if one of them is missing.
fn combine(sql: &str, forcings: &Forcings) -> Option<PlanForcing> {
    let mut combined = PlanForcing::default();
    // Editing from the end keeps the earlier offsets valid.
    let mut unedited = sql.len();
    for forcing in forcings.iter().rev() {
        match forcing.as_ref()? {
            Forcing::Edit(start, end, replacement) => {
                sql.get(*start..*end).filter(|_| *end <= unedited)?;
                let text = combined.sql.get_or_insert_with(|| sql.to_owned());
                text.replace_range(*start..*end, replacement);
                unedited = *start;
            }
            Forcing::SwitchOff(flags) => {
                let set = |value: &str| {
                    let flags: Vec<String> = flags.iter().map(|f| format!("{f}={value}")).collect();
                    format!("SET optimizer_switch = '{}'", flags.join(","))
                };
                combined.before.push(set("off"));
                combined.after.push(set("default"));
            }
        }
    }
    Some(combined)
}
