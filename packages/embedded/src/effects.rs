//! Checks side effects outside the database, such as sent email or a write to a cache.

use std::time::Duration;

use rowlock_explorer::{
    CommittedState, Explorer, Monitor, MonitorResult, Observation, ObservationKind,
};
use rowlock_model::{Host, Value};

/// A side effect that a process has performed outside the database.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Effect {
    /// The kind of effect, such as `email`.
    pub name: String,
    /// The data that the process recorded with it.
    pub values: Vec<Value>,
}

impl Effect {
    /// Records a side effect of the calling process, for the closures of [`CheckEffects`].
    ///
    /// The effect is a step of its own: other processes can run before it, and the process can
    /// crash before or after it. [`Host::emit`] alone would make it atomic with the preceding
    /// statement, and hide those interleavings.
    pub async fn record(host: &impl Host, name: &str, values: &[Value]) {
        host.name_step(name);
        host.sleep(Duration::ZERO).await;
        host.emit(name, values);
    }
}

/// Adds properties of the side effects that processes record with [`Effect::record`].
///
/// A closure receives the effects of all processes in one interleaving, oldest first, and returns
/// whether they are acceptable. Its result must depend only on its argument. The list also
/// contains any other event passed to [`Host::emit`].
///
/// If no interleaving records an effect, the verdict is `vacuous`. The list is part of the explored
/// state, so a process that records effects in an endless loop makes the search `incomplete`. Such a
/// process needs a [`Monitor`] with a bounded state.
pub trait CheckEffects: Sized {
    /// Adds an invariant: `accepts` must return `true` after every effect.
    #[must_use]
    fn check_effects(
        self,
        name: impl Into<String>,
        accepts: impl Fn(&[Effect]) -> bool + 'static,
    ) -> Self;

    /// Adds an end condition: `accepts` must return `true` once all processes have finished or
    /// crashed.
    #[must_use]
    fn check_effects_at_end(
        self,
        name: impl Into<String>,
        accepts: impl Fn(&[Effect]) -> bool + 'static,
    ) -> Self;
}

impl CheckEffects for Explorer {
    fn check_effects(
        self,
        name: impl Into<String>,
        accepts: impl Fn(&[Effect]) -> bool + 'static,
    ) -> Explorer {
        self.monitor(EffectMonitor {
            name: name.into(),
            accepts,
            is_end_condition: false,
        })
    }

    fn check_effects_at_end(
        self,
        name: impl Into<String>,
        accepts: impl Fn(&[Effect]) -> bool + 'static,
    ) -> Explorer {
        self.monitor(EffectMonitor {
            name: name.into(),
            accepts,
            is_end_condition: true,
        })
    }
}

/// Keeps the effects in the monitor's state, which the explorer restores when it backtracks.
struct EffectMonitor<F> {
    name: String,
    accepts: F,
    is_end_condition: bool,
}

impl<F: Fn(&[Effect]) -> bool> Monitor for EffectMonitor<F> {
    type State = Vec<Effect>;

    fn name(&self) -> &str {
        &self.name
    }

    fn initial_state(&self) -> Vec<Effect> {
        Vec::new()
    }

    fn observe(
        &self,
        effects: &mut Vec<Effect>,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let ObservationKind::Emitted { name, values } = observation.kind else {
            return MonitorResult::Ok;
        };
        effects.push(Effect {
            name: name.to_owned(),
            values: values.to_vec(),
        });
        if self.is_end_condition || (self.accepts)(effects) {
            MonitorResult::Happened
        } else {
            violation(effects)
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        !matches!(observation.kind, ObservationKind::Emitted { .. })
    }

    // Renaming identical processes cannot change the result, because an effect does not name its
    // process. If a process puts its own name into the values, reading that name disables the
    // symmetry reduction anyway.
    fn is_symmetric(&self) -> bool {
        true
    }

    fn end(&self, effects: &Vec<Effect>) -> MonitorResult {
        if !self.is_end_condition || (self.accepts)(effects) {
            MonitorResult::Ok
        } else {
            violation(effects)
        }
    }

    fn checks_end(&self) -> bool {
        self.is_end_condition
    }

    fn must_happen(&self) -> bool {
        true
    }
}

fn violation(effects: &[Effect]) -> MonitorResult {
    let describe = |effect: &Effect| {
        let values: Vec<_> = effect.values.iter().map(Value::to_string).collect();
        format!("{}({})", effect.name, values.join(", "))
    };
    let effects: Vec<_> = effects.iter().map(describe).collect();
    MonitorResult::Violated(if effects.is_empty() {
        "no effects".to_owned()
    } else {
        format!("effects: {}", effects.join(", "))
    })
}
