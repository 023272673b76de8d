//! Writes the plan of an episode as one line of a schedule file, and reads it back. The line consists
//! of fields such as `seed=7 arrivals=0us,#3`, in which all times are microseconds.

use std::fmt::{self, Display};
use std::num::ParseIntError;
use std::str::FromStr;

use rowlock_model::schedule::Loss;

use super::places::{Place, PlaceKind};
use super::plan::{Arrival, Fault, Injection, Moment, OutageForm, Plan, Solo, Wakener};

/// A line of fields of the form `name=value`.
pub(super) struct Fields<'a>(pub(super) &'a str);

impl Fields<'_> {
    /// Returns the comma-separated values of a field. A missing field has none.
    pub(super) fn list<T: FromStr>(&self, name: &str) -> Result<Vec<T>, String> {
        let mut fields = self.0.split(' ');
        let value = fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        let items = value.unwrap_or_default().split_terminator(',');
        items
            .map(|item| item.parse().map_err(|_| invalid(name)))
            .collect()
    }

    fn optional<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        Ok(self.list(name)?.pop())
    }

    pub(super) fn get<T: FromStr>(&self, name: &str) -> Result<T, String> {
        self.optional(name)?.ok_or_else(|| invalid(name))
    }

    /// Returns the one of `values` whose [`word`] is in a field.
    fn one_of<T: fmt::Debug>(
        &self,
        name: &str,
        values: impl IntoIterator<Item = T>,
    ) -> Result<T, String> {
        let text: String = self.get(name)?;
        values
            .into_iter()
            .find(|value| word(value) == text)
            .ok_or_else(|| invalid(name))
    }
}

fn invalid(name: &str) -> String {
    format!("the field `{name}` is missing or invalid")
}

/// Joins values with commas.
pub(super) fn list(values: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(values.into_iter().map(|value| value.to_string())).join(",")
}

/// Returns the name of an enum's variant and its contents as one word, such as `Drop-ReplyLost`.
fn word(value: &impl fmt::Debug) -> String {
    let text = format!("{value:?}");
    let parts = text.split(|c: char| !c.is_alphanumeric());
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join("-")
}

fn injections() -> Vec<Injection> {
    use Moment::{After, Before, Idle, InFlight, NextWait, Starting};
    let mut all = vec![
        Injection::Crash,
        Injection::Pause,
        Injection::SlowReply,
        Injection::SlowStatement,
        Injection::Kill,
    ];
    all.extend([Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning].map(Injection::Drop));
    for moment in [Before, InFlight, After, NextWait, Idle, Starting] {
        all.push(Injection::Shutdown(moment));
        all.extend((0..4).map(|form| Injection::Outage(moment, OutageForm::nth(form))));
    }
    all
}

impl Display for Arrival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Arrival::Together => f.write_str("together"),
            Arrival::After(micros) => write!(f, "{micros}us"),
            Arrival::AtStatement(skipped) => write!(f, "#{skipped}"),
        }
    }
}

impl FromStr for Arrival {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Arrival, ParseIntError> {
        match text.strip_prefix('#') {
            Some(skipped) => skipped.parse().map(Arrival::AtStatement),
            None if text == "together" => Ok(Arrival::Together),
            None => text.trim_end_matches("us").parse().map(Arrival::After),
        }
    }
}

impl Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan {
            seed,
            arrivals,
            fault,
            is_disorderly,
            is_race,
            gathering,
            settling,
            settling_steps,
            runs_once,
            is_punctual,
            is_exact,
            awaits_repetition,
            awaits_listeners,
            solo,
            backlog_age,
            ends_after_one_job,
        } = self;
        write!(
            f,
            "seed={seed} arrivals={} disorderly={is_disorderly} race={is_race} \
             gathering={gathering} settling={settling} settling-steps={} runs-once={runs_once} \
             punctual={is_punctual} awaits-repetition={awaits_repetition} \
             awaits-listeners={awaits_listeners}",
            list(arrivals),
            list(settling_steps)
        )?;
        if let Some(Solo { worker, patience }) = solo {
            write!(f, " solo={worker} patience={patience}")?;
        }
        if let Some(age) = backlog_age {
            write!(f, " backlog-age={age}")?;
        }
        if *is_exact {
            f.write_str(" exact=true")?;
        }
        if *ends_after_one_job {
            f.write_str(" ends-after-one-job=true")?;
        }
        fault.iter().try_for_each(|fault| write_fault(f, fault))
    }
}

fn write_fault(f: &mut fmt::Formatter<'_>, fault: &Fault) -> fmt::Result {
    let Fault {
        injection,
        place,
        passes,
        is_after,
        length,
        wakener,
        has_late_rival,
    } = fault;
    write!(
        f,
        " fault={} program={} site={} previous={} place={} skipped={passes} after={is_after} \
         length={length} wakener={} late-rival={has_late_rival}",
        word(injection),
        place.program,
        place.site,
        list(place.previous),
        word(&place.kind),
        word(wakener)
    )
}

fn read_fault(fields: &Fields<'_>) -> Result<Fault, String> {
    let kinds = [
        PlaceKind::Event,
        PlaceKind::Write,
        PlaceKind::Read,
        PlaceKind::Other,
    ];
    let wakeners = [
        Wakener::Nothing,
        Wakener::Event,
        Wakener::Write,
        Wakener::SamePlace,
    ];
    Ok(Fault {
        injection: fields.one_of("fault", injections())?,
        place: Place {
            program: fields.get("program")?,
            site: fields.get("site")?,
            previous: fields.optional("previous")?,
            kind: fields.one_of("place", kinds)?,
        },
        passes: fields.get("skipped")?,
        is_after: fields.get("after")?,
        length: fields.get("length")?,
        wakener: fields.one_of("wakener", wakeners)?,
        has_late_rival: fields.get("late-rival")?,
    })
}

impl FromStr for Plan {
    type Err = String;

    fn from_str(line: &str) -> Result<Plan, String> {
        let fields = Fields(line);
        let has_fault = fields.optional::<String>("fault")?.is_some();
        let solo = fields.optional("solo")?.zip(fields.optional("patience")?);
        Ok(Plan {
            seed: fields.get("seed")?,
            arrivals: fields.list("arrivals")?,
            fault: has_fault.then(|| read_fault(&fields)).transpose()?,
            is_disorderly: fields.get("disorderly")?,
            is_race: fields.get("race")?,
            gathering: fields.get("gathering")?,
            settling: fields.get("settling")?,
            settling_steps: fields.optional("settling-steps")?,
            runs_once: fields.get("runs-once")?,
            is_punctual: fields.get("punctual")?,
            is_exact: fields.optional("exact")?.unwrap_or(false),
            awaits_repetition: fields.get("awaits-repetition")?,
            awaits_listeners: fields.get("awaits-listeners")?,
            solo: solo.map(|(worker, patience)| Solo { worker, patience }),
            backlog_age: fields.optional("backlog-age")?,
            ends_after_one_job: fields.optional("ends-after-one-job")?.unwrap_or(false),
        })
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::fault::FaultKind;
    use rowlock_model::verdict::Bounds;

    use super::super::plan::Sampler;
    use super::*;

    #[test]
    fn every_plan_is_read_back_as_it_was_written() {
        let places = [None, Some(u64::MAX)].map(|previous| Place {
            program: 1,
            site: u64::MAX,
            previous,
            kind: PlaceKind::Write,
        });
        let mut sampler = Sampler::new(1, 1);
        for kind in FaultKind::ALL {
            for worker in 0..200 {
                let is_odd = worker % 2 == 1;
                let plan = Plan {
                    solo: is_odd.then_some(Solo {
                        worker,
                        patience: 5,
                    }),
                    settling_steps: is_odd.then_some(7),
                    backlog_age: is_odd.then_some(9),
                    is_exact: is_odd,
                    ends_after_one_job: is_odd,
                    ..Plan::draw(
                        &mut sampler,
                        Some(kind),
                        &Bounds::default(),
                        &places,
                        is_odd,
                    )
                };
                let read: Plan = plan.to_string().parse().unwrap();
                assert_eq!(format!("{read:?}"), format!("{plan:?}"));
            }
        }
        assert_eq!("seed=x".parse::<Plan>().unwrap_err(), invalid("seed"));
    }
}
