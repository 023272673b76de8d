//! Monitors for event properties, whose counters are part of the explored state.
//!
//! A process emits a [`PropertyEvent`] and the monitor counts it. Counters saturate just above the
//! property's threshold, so that loops reach a finite number of states.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rowlock_model::episodes::JOB_PLACEHOLDER;
use rowlock_model::{Row, Value};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::scenario::{Case, EventTest, Test, When};
use crate::script::PropertyEvent;

/// Checks one event property.
#[derive(Clone, Debug)]
pub struct EventMonitor {
    name: Arc<str>,
    property: usize,
    when: When,
    test: EventTest,
    labels: Arc<[Arc<str>]>,
    /// Whether the setup has added job 1.
    has_first_job: bool,
}

/// The state of an [`EventMonitor`]. It is equal for runs that the property cannot distinguish.
///
/// The explorer keeps a copy after each event, and a run of workers can have a thousand jobs. The copies
/// therefore share the entries of their collections, or a run would need memory quadratic in its length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EventState {
    counts: Counts,
    /// The processes in the critical section, in ascending order. Used only by properties with an
    /// `until` event.
    inside: Vec<usize>,
    /// The idempotency keys of the calls that have been counted.
    keys: RedBlackTreeSetSync<Arc<str>>,
}

/// The number of events for each `per` value, which is null if the property has no `per`. The entries are
/// sorted by the `Debug` form of that value, since any fixed order is canonical.
#[derive(Clone, Debug, Default)]
struct Counts {
    entries: RedBlackTreeMapSync<String, (Value, u32)>,
    /// The sum of the digests of the entries, so that hashing a state does not take a pass over them.
    digest: u128,
}

/// The result of passing an event to a monitor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MonitorResult {
    /// Nothing to report.
    Ok,
    /// The event of a `sometimes` property occurred.
    Happened,
    /// The property is violated. Holds a one-line description.
    Violated(String),
}

impl EventMonitor {
    /// Creates a monitor for each event property of a case, in declaration order.
    pub fn for_case(case: &Case) -> Vec<EventMonitor> {
        let labels: Arc<[Arc<str>]> = case.processes.iter().map(|p| p.label.clone()).collect();
        let property_monitor = |(index, property): (usize, &crate::scenario::Property)| {
            let Test::Event(test) = &property.test else {
                return None;
            };
            Some(EventMonitor {
                name: property.name.clone(),
                property: index,
                when: property.when,
                test: test.clone(),
                labels: Arc::clone(&labels),
                has_first_job: case.live.has_first_job,
            })
        };
        let properties = case.properties.iter().enumerate();
        properties.filter_map(property_monitor).collect()
    }

    /// Returns the name of the property.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the index of the property in its case.
    pub fn property(&self) -> usize {
        self.property
    }

    /// Returns when the property is evaluated.
    pub fn when(&self) -> When {
        self.when
    }

    /// Returns whether the monitor's state and results are invariant under permuting the processes
    /// of a group. Violation messages may still name a process.
    pub fn is_symmetric(&self) -> bool {
        !self.test.has_end
    }

    /// Returns the initial state.
    pub fn start(&self) -> EventState {
        let mut state = EventState::default();
        if self.has_first_job {
            self.expect_job(&mut state, "1");
        }
        state
    }

    /// Records an event from the process with index `process`. `rows` is the result of the
    /// property's query, if it has one; the event is ignored if that result is empty.
    pub fn observe(
        &self,
        state: &mut EventState,
        process: usize,
        event: &PropertyEvent,
        rows: Option<&[Row]>,
    ) -> MonitorResult {
        debug_assert_eq!(event.property, self.property);
        if rows.is_some_and(<[Row]>::is_empty)
            || (self.is_per_job() && self.job_of(event).is_none())
        {
            return MonitorResult::Ok;
        }
        if event.ends {
            return self.leave(state, process);
        }
        if self.when == When::Sometimes {
            return MonitorResult::Happened;
        }
        if self.test.has_end {
            return self.enter(state, process);
        }
        let value = event.per.clone().unwrap_or(Value::Null);
        let increment = |count: u32| count.saturating_add(1).min(self.saturation_limit());
        let count = state.counts.update(&value, increment);
        let most = self.test.at_most.unwrap_or(u32::MAX);
        if self.when != When::Never || count <= most {
            return MonitorResult::Ok;
        }
        MonitorResult::Violated(match rows.and_then(|rows| rows.first()) {
            Some(row) => format!(
                "{}: the query returned {}",
                self.label(process),
                format_row(row)
            ),
            None => self.too_many(&value, count, most),
        })
    }

    /// Returns whether the property has a bound for each enqueued job.
    pub fn is_per_job(&self) -> bool {
        self.test.job_pattern.is_some()
    }

    /// Returns the word of the pattern that names the job.
    fn job_word(&self) -> Option<&str> {
        let mut words = self.test.job_pattern.as_ref()?.split_whitespace();
        words.find(|word| word.contains(JOB_PLACEHOLDER))
    }

    /// Records that the job with this number has been enqueued, so that it counts even without an event.
    pub fn expect_job(&self, state: &mut EventState, job: &str) {
        if let Some(value) = self.value_of_job(job) {
            state.counts.update(&value, |count| count);
        }
    }

    /// Returns the `per` value of the events of the job with this number, if the property has a bound for each job.
    pub fn value_of_job(&self, job: &str) -> Option<Value> {
        Some(Value::text(self.job_word()?.replace(JOB_PLACEHOLDER, job)))
    }

    /// Returns the number that an event has where the pattern has `{n}`.
    pub fn job_of(&self, event: &PropertyEvent) -> Option<u32> {
        let (start, end) = self.job_word()?.split_once(JOB_PLACEHOLDER)?;
        let word = event.per.as_ref()?.as_str()?;
        word.strip_prefix(start)?.strip_suffix(end)?.parse().ok()
    }

    /// Returns the number of the job that an event names, if the property allows a job to be repeated
    /// after a fault. The monitor does not see faults, so its caller must excuse such a violation.
    pub fn excusable_job(&self, event: &PropertyEvent) -> Option<u32> {
        self.job_of(event).filter(|_| self.test.excuses_faults)
    }

    /// Removes a process from the critical section, for example because it finished or crashed.
    pub fn leave(&self, state: &mut EventState, process: usize) -> MonitorResult {
        state.inside.retain(|inside| *inside != process);
        MonitorResult::Ok
    }

    /// Checks the final counts at the end of a complete run.
    pub fn at_end(&self, state: &EventState) -> MonitorResult {
        if self.when != When::AtEnd {
            return MonitorResult::Ok;
        }
        let most = self.test.at_most.unwrap_or(u32::MAX);
        let least = self.test.at_least.unwrap_or(0);
        if state.counts.entries.is_empty() && least > 0 && !self.is_per_job() {
            let absence = match &self.test.report {
                Some(pattern) => format!("`{pattern}` was never reported"),
                None => "never happened".to_owned(),
            };
            let expected = times(least);
            return MonitorResult::Violated(format!("{absence}, expected at least {expected}"));
        }
        let Some((value, count)) = self.out_of_bounds(state) else {
            return MonitorResult::Ok;
        };
        MonitorResult::Violated(match *count {
            count if count > most => self.too_many(value, count, most),
            0 => self.frequency(value, 0),
            count => format!(
                "{}, expected at least {least} times",
                self.frequency(value, count)
            ),
        })
    }

    /// Returns the first `per` value, with its count, that violates the property if the run ends in `state`.
    pub fn out_of_bounds<'a>(&self, state: &'a EventState) -> Option<&'a (Value, u32)> {
        let bounds = self.test.at_least.unwrap_or(0)..=self.test.at_most.unwrap_or(u32::MAX);
        let mut counts = state.counts.iter();
        counts.find(|(_, count)| !bounds.contains(count))
    }

    /// Returns whether the change from `before` to `after` has a part in the violation of a run that
    /// ends in the state `last`. The events for other values of `per` have none.
    pub fn contributes(&self, before: &EventState, after: &EventState, last: &EventState) -> bool {
        let Some((value, _)) = self.out_of_bounds(last) else {
            return before != after;
        };
        before.counts.get(value) != after.counts.get(value)
    }

    fn enter(&self, state: &mut EventState, process: usize) -> MonitorResult {
        if let Err(at) = state.inside.binary_search(&process) {
            state.inside.insert(at, process);
        }
        let most = self.test.at_most.unwrap_or(u32::MAX) as usize;
        if state.inside.len() <= most {
            return MonitorResult::Ok;
        }
        let inside: Vec<&str> = state.inside.iter().map(|p| self.label(*p)).collect();
        MonitorResult::Violated(format!(
            "{} are in the critical section at the same time, but the limit is {most}",
            inside.join(" and ")
        ))
    }

    /// Returns the count at which the counter saturates.
    fn saturation_limit(&self) -> u32 {
        let most = self.test.at_most.map_or(0, |most| most + 1);
        most.max(self.test.at_least.unwrap_or(0))
    }

    fn too_many(&self, value: &Value, count: u32, most: u32) -> String {
        let frequency = self.frequency(value, count);
        format!("{frequency}, expected at most {}", times(most))
    }

    /// Says how often the event has happened for `value`.
    fn frequency(&self, value: &Value, count: u32) -> String {
        let Some((pattern, word)) = self.test.job_pattern.as_ref().zip(self.job_word()) else {
            return format!("happened {}{}", times(count), value_suffix(value));
        };
        let line = pattern.replacen(word, &value.to_string(), 1);
        match count {
            0 => format!("`{line}` was never reported"),
            _ => format!("`{line}` was reported {}", times(count)),
        }
    }

    fn label(&self, process: usize) -> &str {
        self.labels.get(process).map_or("?", |label| label)
    }
}

impl EventState {
    /// Records the idempotency key of a call. Returns whether it is new, so that the call counts.
    pub fn insert_key(&mut self, key: &Arc<str>) -> bool {
        let is_new = !self.keys.contains(key);
        if is_new {
            self.keys.insert_mut(Arc::clone(key));
        }
        is_new
    }
}

impl Counts {
    fn key(value: &Value) -> String {
        format!("{value:?}")
    }

    /// Returns the count of `value`, or `None` if it has no entry.
    fn get(&self, value: &Value) -> Option<u32> {
        let entry = self.entries.get(&Counts::key(value));
        entry.map(|(_, count)| *count)
    }

    /// Applies `change` to the count of `value`, and returns the new count. A missing entry begins at 0.
    fn update(&mut self, value: &Value, change: impl FnOnce(u32) -> u32) -> u32 {
        let key = Counts::key(value);
        let old = self.entries.get(&key);
        let (value, before) = old.cloned().unwrap_or_else(|| (value.clone(), 0));
        let count = change(before);
        if old.is_none() || count != before {
            let new = (value, count);
            let others = self.digest.wrapping_sub(old.map_or(0, digest_of));
            self.digest = others.wrapping_add(digest_of(&new));
            self.entries.insert_mut(key, new);
        }
        count
    }

    fn iter(&self) -> impl Iterator<Item = &(Value, u32)> {
        self.entries.values()
    }
}

impl PartialEq for Counts {
    fn eq(&self, other: &Counts) -> bool {
        self.digest == other.digest
            && (self.entries.ptr_eq(&other.entries) || self.iter().eq(other.iter()))
    }
}

impl Eq for Counts {}

impl Hash for Counts {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.digest.hash(hasher);
    }
}

/// Hashes an entry to 128 bits, because a search identifies its states by their hashes alone.
fn digest_of(entry: &(Value, u32)) -> u128 {
    let half = |salt: u8| {
        let mut hasher = DefaultHasher::new();
        (salt, entry).hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(0) << 64 | half(1)
}

fn times(n: u32) -> String {
    match n {
        0 => "0 times".into(),
        1 => "once".into(),
        2 => "twice".into(),
        n => format!("{n} times"),
    }
}

fn value_suffix(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        value => format!(" for `{value}`"),
    }
}

fn format_row(row: &Row) -> String {
    let values: Vec<String> = row.iter().map(Value::to_string).collect();
    format!("({})", values.join(", "))
}
