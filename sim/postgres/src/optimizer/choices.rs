//! The plans that statements are told to use, and the alternatives found so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::discovery;
use rowlock_model::plan::{PlanChoice, PlanForcing, StatementPlan};

use super::alternative::{Alternative, Forcing};
use crate::session::settings::Settings;

/// The plan choices of a search. They are not part of the state, so undo does not affect them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanChoices {
    /// Whether statements use the chosen plans and look for alternatives.
    pub(crate) is_enabled: bool,
    chosen: Vec<(Arc<str>, Alternative)>,
    /// The alternatives of each statement text.
    found: BTreeMap<Arc<str>, BTreeMap<Alternative, Option<PlanForcing>>>,
    /// The texts of the statements that every session has cached.
    cached: Vec<Arc<str>>,
    /// The texts of the statements for which that could make a difference.
    found_cached: BTreeSet<Arc<str>>,
    /// Whether the running request leaves open if a driver has prepared its statement.
    pub(crate) may_be_prepared: bool,
    /// The text of the running request.
    sql: Option<Arc<str>>,
    /// The position in `chosen` of the running request's plan.
    in_use: Option<usize>,
}

impl PlanChoices {
    /// Creates the choices for a search in which the listed statements use the named plans. A name
    /// that this server never lists leaves the statement with its default plan.
    pub(crate) fn new(plans: &[PlanChoice]) -> PlanChoices {
        let parse =
            |plan: &StatementPlan| Some((Arc::clone(&plan.sql), Alternative::parse(&plan.name)?));
        let cached = |plan: &PlanChoice| match plan {
            PlanChoice::Cached(sql) => Some(Arc::clone(sql)),
            _ => None,
        };
        PlanChoices {
            is_enabled: true,
            chosen: plans
                .iter()
                .filter_map(PlanChoice::statement_plan)
                .filter_map(parse)
                .collect(),
            cached: plans.iter().filter_map(cached).collect(),
            ..PlanChoices::default()
        }
    }

    /// Selects the plan of a request that starts or resumes.
    #[inline]
    pub(crate) fn begin_request(&mut self, sql: &Arc<str>) {
        if !self.is_enabled {
            self.sql = None;
            self.in_use = None;
            return;
        }
        self.in_use = self.chosen.iter().position(|(text, _)| text == sql);
        self.sql = Some(Arc::clone(sql));
    }

    /// Returns the plan of the running request, unless it is the default one.
    #[inline]
    pub(crate) fn in_use(&self) -> Option<&Alternative> {
        self.in_use.map(|at| &self.chosen[at].1)
    }

    /// Returns whether an alternative of the running request is neither in use nor listed yet.
    pub(crate) fn is_new(&self, alternative: &Alternative) -> bool {
        let Some(sql) = &self.sql else {
            return false;
        };
        let listed = self.found.get(sql).into_iter().flat_map(BTreeMap::keys);
        !listed
            .chain(self.in_use())
            .any(|known| known.is_same_plan(alternative))
    }

    /// Lists an alternative of the running request.
    pub(crate) fn add(&mut self, alternative: Alternative, forcing: Option<PlanForcing>) {
        if let Some(sql) = &self.sql {
            let listed = self.found.entry(Arc::clone(sql)).or_default();
            listed.insert(alternative, forcing);
            discovery::record();
        }
    }

    /// Returns whether the running request is taken to have run in its session before.
    pub(crate) fn is_cached(&self) -> bool {
        self.sql
            .as_ref()
            .is_some_and(|sql| self.cached.contains(sql))
    }

    /// Lists the alternative that the running request has run in its session before.
    pub(crate) fn add_cached(&mut self) {
        if let Some(sql) = &self.sql
            && self.found_cached.insert(Arc::clone(sql))
        {
            discovery::record();
        }
    }

    /// Returns the listed alternatives of each kind, ordered by statement text.
    pub(crate) fn list(&self) -> Vec<PlanChoice> {
        let statements = self.found.iter();
        statements
            .flat_map(|(sql, listed)| {
                listed.iter().map(|(alternative, forcing)| StatementPlan {
                    sql: Arc::clone(sql),
                    name: alternative.to_string(),
                    forcing: forcing.clone(),
                })
            })
            .map(PlanChoice::Statement)
            .chain(self.found_cached.iter().cloned().map(PlanChoice::Cached))
            .collect()
    }
}

/// Returns the statements that apply `forcing` in a session with these settings, and that undo it.
pub(crate) fn forcing_statements(forcing: Forcing, settings: &Settings) -> PlanForcing {
    let mut statements = PlanForcing::default();
    for name in forcing {
        let value = if name.ends_with("_cost") { "0" } else { "off" };
        let undo = match settings.other.get(*name) {
            Some(current) if &**current == value => continue,
            Some(current) => format!("SET {name} = {current}"),
            None => format!("RESET {name}"),
        };
        statements.before.push(format!("SET {name} = {value}"));
        statements.after.push(undo);
    }
    statements
}
