//! Finds out by experiment whether a program notices a pause, and at which lengths.
//!
//! That a program reads the clock or has a timer does not show whether this matters, since most
//! readings and timers belong to a logger or a connection pool. So each kind of step that has one
//! is repeated once in a *late run*: a run that gets the recorded inputs, each after the longest
//! allowed pause. If the program does the same, apart from the timestamps that it sends and the
//! upkeep of its connections, the search need not explore pauses there.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, HashSet};

use rowlock_engine::database::Engine;
use rowlock_engine::protocol::ClientRequest;
use rowlock_explorer::TimeUse;
use rowlock_model::work;
use rowlock_program::unix_time::UnixTime;

use super::effects::{effects, kind_of};
use super::late_run::{LateRun, Reaction};
use super::{Input, NodeId, ROOT, Recording, Sharing, tokens_of};
use crate::explore::requests::{describe_request, hash_of};
use crate::explore::run::Behavior;
use crate::explore::stop::Stop;
use crate::explore::symbols::{Symbol, symbol_index};
use crate::explore::tokens::{SECOND, Token, Tokens};

/// The limit on the runs that are used to bisect for the pause lengths at which a program's
/// behavior changes. Without it, the bisection would not end for a program that reacts differently
/// to every length.
const BISECTION_RUNS_MAX: usize = 96;

/// The pause lengths, in seconds, that a bisection always tries, in addition to zero and the
/// longest pause.
const LADDER: [i64; 3] = [11, 61, 601];

/// The first of the doubling pause lengths that are tried for a program on which the longest pause has
/// no effect, in seconds.
const SHORTEST_PAUSE: i64 = 3;

/// Common values of timeouts, in seconds. A bisection tries pauses just below and above these
/// before it halves an interval.
const ROUND_LIMITS: [i64; 15] = [
    1, 2, 3, 5, 10, 15, 20, 30, 45, 60, 120, 300, 600, 900, 1_800,
];

/// Finds the numbers in a request that look like Unix times, because they are close to `now` in
/// some unit such as seconds or milliseconds. Returns the distance of each from `now`, in
/// microseconds.
fn numeric_offsets(request: &ClientRequest, now: i64) -> Vec<f64> {
    let text = describe_request(request);
    let words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let numbers = words.filter_map(|word| word.parse::<f64>().ok());
    let times = numbers.filter_map(|number| UnixTime::near(number, now));
    times.map(|time| time.micros - now as f64).collect()
}

/// What is known about a program's reaction to pauses. It comes from late runs, which repeat
/// recorded histories with long pauses before their inputs.
#[derive(Default)]
pub(in crate::explore) struct TimeFindings {
    /// Whether the user accepts failures of the program. A failure after a timeout must then be
    /// explored like any other behavior.
    pub(in crate::explore) may_fail: bool,
    /// Whether a pause changes what the program does, or any value that it sends other than a
    /// timestamp. See [`TimeUse`].
    pub(in crate::explore) measures_time: bool,
    timeouts: BTreeSet<u64>,
    /// The kinds of waits before which late runs insert no pause. A timer would fire there and make
    /// the run differ from the recording, so that the later steps could not be tested.
    punctual: HashSet<u64>,
    /// The distances between the program's clock and the times that it sends in runs without a
    /// pause, in microseconds. For example, sending the current time plus 30 seconds adds 30
    /// seconds. They are the likely lengths of its leases. The lengths of the [shorter
    /// pauses](Recording::try_shorter_pauses) that it notices are added. `None` until they have been computed.
    durations: Option<BTreeSet<i64>>,
    /// The pause lengths, in whole seconds, beyond which the program behaves differently, as found
    /// by bisection. They are its own timeouts and deadlines.
    pub(in crate::explore) seconds: BTreeSet<i64>,
    /// Whether the program's behavior may also change at pause lengths that are not in `seconds`,
    /// because the bisection has given up or the program sends the elapsed time.
    pub(in crate::explore) has_more: bool,
    /// Whether the clock has jumped over ticks of a periodic timer in a late run. A timeout that counts
    /// those ticks has then not expired.
    pub(in crate::explore) has_skipped_ticks: Cell<bool>,
    /// Whether timers without a visible effect have expired at several times while a late run waited
    /// for one reply. That reply has arrived only after all of them.
    pub(in crate::explore) has_several_silent_timers: Cell<bool>,
    /// The [kinds of steps](Recording::occasion) that a late run has already tested with a pause.
    occasions: HashSet<u64>,
    /// The histories that need no further bisection of their pause, each identified by the hashes
    /// of its actions in every step.
    varied: HashSet<Vec<Vec<u64>>>,
    bisection_runs: usize,
    /// Whether the [shorter pauses](Recording::try_shorter_pauses) have been tried in some history.
    has_tried_shorter_pauses: bool,
    /// The differences that the bisections of the current examination have found, each under the node
    /// at which its run has ended. A history that branches off after that node would repeat the same run.
    departures: HashMap<(Sample, NodeId), Departure>,
}

/// The parameters of one run of a bisection, apart from the inputs that follow its pause.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Sample {
    /// The node whose input ends the pause.
    late: NodeId,
    seconds: i64,
    compares_values: bool,
    /// Determines the random seed and the clock of the run.
    sharing: Sharing,
}

/// The first way in which a late run, which repeats a recorded history with pauses, differs from
/// that history.
#[derive(Clone, PartialEq, Eq)]
enum Departure {
    None,
    /// The run has acted differently in the step with this index. The hashes are those of its
    /// actions.
    At(usize, Vec<u64>),
    /// The program has acted on a timer that is not due in the recorded step with this index.
    Timeout(usize),
    /// A timer has made the program fail while it waited for the reply of the step with this index.
    /// If other timers had expired in that wait without a visible effect, the second field is the
    /// time of the last one, in microseconds since the start of the wait.
    GivesUp(usize, Option<i64>),
    /// The run could not be started or compared to its end, or has done more than the recorded one.
    Lost,
}

/// A recorded history to repeat with pauses before its inputs, in order to test whether the program
/// notices them, with the options of that test.
#[derive(Clone, Copy)]
struct Trial<'a> {
    path: &'a [NodeId],
    compares_values: bool,
    /// Whether the program's timers fire during the pause before each reply, as they would if the
    /// server were slow. Timers that are already known to be timeouts do not fire.
    has_slow_replies: bool,
}

fn is_time(token: &Token) -> bool {
    matches!(token, Token::Timestamp(_))
}

/// Returns whether the `late` run has sent a timestamp that is computed from its clock in another
/// way than by adding an offset, such as the start of the current minute. Such a timestamp differs
/// from the `recorded` one, but not by any of the `shifts` that were applied to the clock.
fn has_derived_time(recorded: &Behavior, late: &Behavior, shifts: &[i64]) -> bool {
    let mut pairs = tokens_of(recorded).into_iter().zip(tokens_of(late));
    pairs.any(|pair| match pair {
        (token @ Token::Timestamp(old), Token::Timestamp(new)) => {
            symbol_index(token).is_none() && new != old && !shifts.contains(&(new - old))
        }
        _ => false,
    })
}

impl Recording {
    /// Returns what is known so far about the program's use of clocks and timers. The explorer uses
    /// it to decide where and for how long to pause the program.
    pub(in crate::explore) fn time_use(&self) -> TimeUse {
        let behaviors = || self.steps().map(|step| &step.behavior);
        let reads_wall_clock = self
            .steps()
            .any(|step| step.behavior.has_read_clock || !step.readings.is_empty());
        let seconds = self.time.seconds.iter().map(|limit| limit * SECOND);
        let durations = self.time.durations.iter().flatten().copied();
        let first_nodes = self.nodes[ROOT].children.values();
        let mut first_steps = first_nodes.filter_map(|id| self.nodes[*id].step.as_ref());
        TimeUse {
            starts_with_time: first_steps.any(|step| !step.readings.is_empty()),
            reads_clock: self.steps().any(super::Step::uses_time),
            sends_times: reads_wall_clock && behaviors().flat_map(tokens_of).any(|t| is_time(&t)),
            measures_time: self.time.measures_time,
            timeouts: self.time.timeouts.clone(),
            limits: seconds.chain(durations).collect(),
        }
    }

    /// Tests whether the program notices pauses of up to `max_delay` microseconds, by repeating the
    /// newly recorded histories with such pauses. Returns whether that has revealed anything new
    /// since the last call. `server` must be in the initial state of the search, and is left in it.
    pub(in crate::explore) fn examine_time_use(
        &mut self,
        max_delay: i64,
        server: &mut dyn Engine,
    ) -> bool {
        let known = |recording: &Recording| {
            let time = &recording.time;
            let flags = [time.measures_time, time.has_more, recording.has_timed_out];
            (
                flags,
                time.timeouts.len(),
                time.seconds.len(),
                recording.cutoff.is_some(),
            )
        };
        let before = known(self);
        if self.time.durations.is_none() {
            let offsets = (1..self.nodes.len()).flat_map(|id| self.offsets_sent(id));
            // Offsets of up to a second are no lease. They arise if a program rounds to seconds, or
            // sends a slightly earlier reading.
            self.time.durations = Some(offsets.filter(|at| *at > SECOND).collect());
        }
        if !self.has_virtual_time() {
            return false;
        }
        self.time.measures_time |= self.has_sharing(|s| matches!(s, Sharing::Concrete(_)));
        while !work::is_exhausted()
            && let Some((path, first_untested)) = self.next_history_to_delay()
        {
            self.delay_every_input(server, &path, first_untested, max_delay);
            self.try_shorter_pauses(server, &path, max_delay);
        }
        if self.time.measures_time {
            // A newly found timeout can change how a difference is classified.
            self.time.departures.clear();
            for (key, path, late) in self.paused_histories() {
                if work::is_exhausted() || !self.time.varied.insert(key) {
                    continue;
                }
                self.time.has_more |= self.vary(server, &path, late, max_delay / SECOND).is_none();
            }
        }
        // If the time limit or an interrupt has ended one of the runs above, the results are
        // incomplete.
        if let Err(stop) = self.limits.check() {
            self.cut_off(&stop);
        }
        known(self) != before
    }

    /// Returns the distance from the clock of each time that a step sends, in microseconds that are
    /// rounded to seconds.
    fn offsets_sent(&self, id: NodeId) -> Vec<i64> {
        let node = &self.nodes[id];
        let Some(step) = &node.step else {
            return Vec::new();
        };
        let mut offsets = Vec::from_iter(step.symbols.iter().filter_map(|symbol| match symbol {
            Symbol::Timestamp { offset_micros, .. } => Some(*offset_micros as f64),
            Symbol::Uuid { .. } => None,
        }));
        let now = node.time + step.behavior.waking.micros();
        for (_, request) in &step.behavior.requests {
            offsets.extend(numeric_offsets(request, now));
        }
        let rounded = |micros: f64| (micros.abs() / 1e6).round() as i64 * SECOND;
        offsets.into_iter().map(rounded).collect()
    }

    /// Returns the path to each leaf of the recording, without the root. Polls at the end that only
    /// make up for missed timer ticks are removed.
    fn complete_histories(&self) -> impl Iterator<Item = Vec<NodeId>> {
        let is_followed = |id: &NodeId| self.nodes[*id].step.is_some();
        let is_last = move |id: &NodeId| !self.nodes[*id].children.values().any(is_followed);
        let ends = (1..self.nodes.len()).filter(is_followed).filter(is_last);
        let covered = self.effects_without_backlog();
        ends.map(move |id| self.without_missed_polls(self.path_to(id).split_off(1), &covered))
    }

    /// Returns whether the program has a timer while it waits for the input of a node.
    fn has_timer_at(&self, id: NodeId) -> bool {
        let parent = self.nodes[id].parent.as_ref();
        parent.is_some_and(|(parent, _)| self.recorded(*parent).behavior.next_timer.is_some())
    }

    /// Returns a hash that identifies the kind of wait in which the program gets the input of a
    /// node. It is computed from what the program did in the previous step, ignoring values.
    fn wait_before(&self, id: NodeId) -> u64 {
        let parent = self.nodes[id].parent.as_ref();
        parent.map_or(0, |(parent, _)| self.recorded(*parent).kind())
    }

    /// Returns the microseconds for which timers expire without a visible effect, if that is the input
    /// of a node.
    fn silence(&self, id: NodeId) -> Option<i64> {
        match self.nodes[id].parent {
            Some((_, Input::SilentTimers(micros))) => Some(micros),
            _ => None,
        }
    }

    /// Returns the microseconds for which timers have expired without a visible effect while the program
    /// waited for the input of a node, if any have.
    fn silence_before(&self, id: NodeId) -> Option<i64> {
        self.silence(self.nodes[id].parent.as_ref()?.0)
    }

    /// Returns whether a late run may pause before the input of a node. It may not where a pause is
    /// known to make the run differ. Nor may it lengthen a recorded wait during which silent timers
    /// have expired, because that wait has ended just before a timer with an effect.
    fn admits_pause(&self, id: NodeId) -> bool {
        self.silence(id).is_none()
            && self.silence_before(id).is_none()
            && !self.time.punctual.contains(&self.wait_before(id))
    }

    /// Returns whether the input of a node is a database reply or an HTTP response, and the program
    /// has a timer that could fire first if that input is slow.
    fn has_timer_before(&self, id: NodeId) -> bool {
        let input = self.nodes[id].parent.as_ref().map(|(_, input)| input);
        matches!(input, Some(Input::Reply(..) | Input::Response(..))) && self.has_timer_at(id)
    }

    /// Returns a hash that identifies the kind of a step, if the program could notice a pause
    /// before it. It could if it reads a clock, receives a timestamp that it may compare with an
    /// earlier reading, or has had a timer running. Only one step of each kind is tested with a
    /// pause.
    fn occasion(&self, id: NodeId) -> Option<u64> {
        let (parent, input) = self.nodes[id].parent.as_ref()?;
        let behavior = &self.recorded(id).behavior;
        let (answered, gets_time) = match input {
            Input::Reply(session, reply) => (
                kind_of(self.request_of(*parent, *session), behavior.dialect),
                reply.tokens().iter().any(is_time),
            ),
            _ => (0, false),
        };
        let has_read_clock = |id: &NodeId| self.recorded(*id).behavior.has_read_clock;
        let may_notice = behavior.has_read_clock
            || (behavior.has_read_monotonic_clock && *parent != ROOT)
            || self.has_timer_before(id)
            || (gets_time && self.path_to(id).iter().any(has_read_clock));
        let kind = (answered, gets_time, self.wait_before(id));
        may_notice.then(|| hash_of((kind, effects(behavior, false))))
    }

    /// Returns the next history to repeat with pauses: the one with the most kinds of
    /// time-sensitive steps that have not been tested yet, and the index of its first such step. Marks
    /// those kinds as tested. Returns `None` if none is left or a limit has been reached.
    fn next_history_to_delay(&mut self) -> Option<(Vec<NodeId>, usize)> {
        let new_occasions = |path: Vec<NodeId>| {
            let all = path.iter().filter_map(|id| self.occasion(*id));
            let new = all.filter(|occasion| !self.time.occasions.contains(occasion));
            (HashSet::<u64>::from_iter(new), path)
        };
        let candidates = self.complete_histories().map(new_occasions);
        let (new, path) = candidates.max_by_key(|(new, _)| new.len())?;
        self.time.occasions.extend(&new);
        let is_new = |id: &NodeId| self.occasion(*id).is_some_and(|kind| new.contains(&kind));
        let first_untested = path.iter().position(is_new)?;
        (!self.limits.must_stop()).then_some((path, first_untested))
    }

    /// Returns whether a timer could fire while the program waits for the reply that leads to this
    /// node, and that timer is not yet known to be a timeout. A run that tests pauses must then
    /// fire it.
    fn has_unknown_timer(&self, id: NodeId) -> bool {
        self.has_timer_before(id)
            && self.admits_pause(id)
            && !self.time.timeouts.contains(&self.wait_before(id))
    }

    /// Repeats the history `path` with the longest pause before each input, and records which
    /// timers are timeouts and whether the program measures time. A run ends at its first
    /// difference from the recording. If a timer has caused that, another run is made without
    /// firing this timer, to test the later steps. The steps before the index `first_untested` have
    /// already been tested with other histories.
    fn delay_every_input(
        &mut self,
        server: &mut dyn Engine,
        path: &[NodeId],
        first_untested: usize,
        max_delay: i64,
    ) {
        // The pause is a second longer than the usual whole number of minutes. Otherwise a time
        // that is rounded to the minute would move by exactly the pause, and look like a plain
        // reading.
        let pause = (max_delay / SECOND + 1) * SECOND;
        let mut first_late = 0;
        while !self.time.measures_time || path.iter().any(|id| self.has_unknown_timer(*id)) {
            let trial = Trial {
                path,
                compares_values: !self.time.measures_time,
                has_slow_replies: true,
            };
            let is_late = |at: &usize| self.admits_pause(path[*at]);
            let shift = |at: usize| pause * (first_late..=at).filter(is_late).count() as i64;
            let shifts = Vec::from_iter((0..path.len()).map(shift));
            let (departure, actions) = self.repeat_late(server, trial, |at| shifts[at]);
            let has_learned = match departure {
                Departure::None => {
                    if !trial.compares_values
                        && self.do_timers_change_values(server, trial, &shifts, &actions)
                    {
                        self.assume_timeouts(path);
                    }
                    return;
                }
                // The recorded wait has ended just before a known timer, such as a heartbeat, and the
                // earlier pauses have moved that timer into the wait. This says nothing about the
                // other timers, so leave out the pauses that have already been tested.
                Departure::Timeout(at)
                    if first_late < first_untested
                        && self.silence(path[at]).is_some()
                        && self.time.timeouts.contains(&self.wait_before(path[at])) =>
                {
                    first_late = first_untested;
                    true
                }
                Departure::Timeout(at) => self.learn_timeout(path[at]),
                Departure::GivesUp(at, last_silent_timer)
                    if self.goes_on_if_only_late_at(server, trial, &shifts[..=at])
                        || last_silent_timer.is_some_and(|wait| {
                            self.notices_silent_timers(server, trial, at, wait)
                        }) =>
                {
                    self.learn_timeout(path[at])
                }
                // Failing after a timeout is like a crash, so the search need not fire this timer.
                Departure::GivesUp(at, _) => {
                    self.has_timed_out = true;
                    let wait = self.wait_before(path[at]);
                    self.time.punctual.insert(wait)
                }
                Departure::At(..) | Departure::Lost => false,
            };
            if has_learned {
                continue;
            }
            // No timer explains the difference, so the program has noticed the time itself.
            self.time.measures_time = true;
            if !trial.compares_values {
                // The run has ended before it reached the later timers, so assume that they are all
                // timeouts.
                self.assume_timeouts(path);
                return;
            }
        }
    }

    /// Looks for a range of pause lengths to which the program reacts, although it has not reacted to
    /// the longest pause in the history `path`. The lengths double, so they include one of any range
    /// such as 20 to 40 seconds.
    ///
    /// A timer is overdue after the pause. So a wait with a timer gets a pause only if that timer has had
    /// no effect during the longest pause, like the one with which psycopg 3 polls for its reply, and if
    /// the program then reads a clock. A worker that keeps polling is left to the episodes, whose pauses
    /// have random lengths.
    ///
    /// Only the first history that admits a pause is tested. Each length takes a run, so testing all
    /// histories would use up the budget of a program that merely logs the time.
    fn try_shorter_pauses(&mut self, server: &mut dyn Engine, path: &[NodeId], max_delay: i64) {
        let is_late = |id: &NodeId| {
            if !self.has_timer_at(*id) {
                return self.occasion(*id).is_some();
            }
            let behavior = &self.recorded(*id).behavior;
            self.has_unknown_timer(*id)
                && (behavior.has_read_clock || behavior.has_read_monotonic_clock)
        };
        // The first step has no earlier reading with which it could compare the clock.
        let pauses = |at: usize| path[1..=at].iter().filter(|id| is_late(id)).count() as i64;
        let counts = Vec::from_iter((0..path.len()).map(pauses));
        if self.time.measures_time || self.limits.wakeups.is_some() || counts.last() <= Some(&0) {
            return;
        }
        if std::mem::replace(&mut self.time.has_tried_shorter_pauses, true) {
            return;
        }
        let trial = Trial {
            path,
            compares_values: true,
            has_slow_replies: false,
        };
        let mut pause = SHORTEST_PAUSE * SECOND;
        while pause < max_delay && !work::is_exhausted() && !self.limits.must_stop() {
            if let Departure::At(at, _) = self.departure(server, trial, |at| pause * counts[at]) {
                // The program may have measured several of these pauses together. The search makes one
                // pause, and ends it a second after such a duration.
                let lengths = (1..=counts[at]).map(|count| count * pause - SECOND);
                self.time.durations.get_or_insert_default().extend(lengths);
                self.time.measures_time = true;
                return;
            }
            pause *= 2;
        }
    }

    /// Records that every untested timer in the history `path` is a timeout.
    fn assume_timeouts(&mut self, path: &[NodeId]) {
        let unknown = path.iter().filter(|id| self.has_unknown_timer(**id));
        let waits = Vec::from_iter(unknown.map(|id| self.wait_before(*id)));
        self.time.timeouts.extend(waits);
    }

    /// Returns whether a timer without a visible effect has changed a value that a late run has sent,
    /// as a timeout does that turns the status `ok` into `late`. That run has been delayed by `shifts`
    /// and has performed `actions`. If its values differ from the recorded ones, the pauses alone may
    /// have changed them. So they are then compared with those of a run that has the same pauses, but
    /// in which no timer fires during a pause.
    fn do_timers_change_values(
        &self,
        server: &mut dyn Engine,
        trial: Trial<'_>,
        shifts: &[i64],
        actions: &[u64],
    ) -> bool {
        let actions_at = |id: &NodeId| effects(&self.recorded(*id).behavior, true);
        let recorded = Vec::from_iter(trial.path.iter().flat_map(actions_at));
        let trial = Trial {
            has_slow_replies: false,
            ..trial
        };
        !recorded.starts_with(actions)
            && self.repeat_late(server, trial, |at| shifts[at]).1 != actions
    }

    /// Tests a program that fails on a timeout if the reply of the step with the index `late` is very
    /// slow. Returns whether its timers already change its behavior if that reply takes `wait`
    /// microseconds, in which only timers without a visible effect expire.
    ///
    /// The wait can also change a value without any timer, such as the end of a lease that is rounded
    /// to seconds. The function then records that the program measures time, and returns false.
    fn notices_silent_timers(
        &mut self,
        server: &mut dyn Engine,
        mut trial: Trial<'_>,
        late: usize,
        wait: i64,
    ) -> bool {
        let shift = |at: usize| if at < late { 0 } else { wait };
        let is_alike = |departure| matches!(departure, Departure::None | Departure::GivesUp(..));
        if trial.compares_values && is_alike(self.departure(server, trial, shift)) {
            return false;
        }
        trial.compares_values = false;
        let shifts = Vec::from_iter((0..trial.path.len()).map(shift));
        let (departure, actions) = self.repeat_late(server, trial, shift);
        let notices =
            !is_alike(departure) || self.do_timers_change_values(server, trial, &shifts, &actions);
        self.time.measures_time |= !notices;
        notices
    }

    /// Records that a timer makes the program act while it waits for the input of a node. If that
    /// was already known, records that later test runs must not pause in this wait at all. Returns
    /// whether either is new, so that another run can get further.
    fn learn_timeout(&mut self, id: NodeId) -> bool {
        let wait = self.wait_before(id);
        self.time.timeouts.insert(wait) || self.time.punctual.insert(wait)
    }

    /// Tests a program that has failed on a timeout in the last step of a run whose steps were
    /// delayed by `shifts`. Returns whether it survives that step if no earlier step has a pause.
    /// The earlier pauses may have used up the time that the program allows for retries.
    fn goes_on_if_only_late_at(
        &self,
        server: &mut dyn Engine,
        trial: Trial<'_>,
        shifts: &[i64],
    ) -> bool {
        let [first, .., previous, last] = *shifts else {
            return false;
        };
        let late = shifts.len() - 1;
        let trial = Trial {
            path: &trial.path[..=late],
            ..trial
        };
        let shift = |at: usize| {
            if at < late {
                first
            } else {
                first + last - previous
            }
        };
        previous != first
            && !matches!(self.departure(server, trial, shift), Departure::GivesUp(at, _) if at == late)
    }

    /// Repeats the history of `trial` in a new run, and returns the first difference from the
    /// recording. Each input arrives later by the microseconds that `shift` returns for the index
    /// of its step.
    fn departure(
        &self,
        server: &mut dyn Engine,
        trial: Trial<'_>,
        shift: impl Fn(usize) -> i64,
    ) -> Departure {
        self.repeat_late(server, trial, shift).0
    }

    /// Like [`departure`](Self::departure), but also returns the hashes of the run's actions before the
    /// difference. They include the values that it has sent, even if `trial` does not compare those.
    fn repeat_late(
        &self,
        server: &mut dyn Engine,
        trial: Trial<'_>,
        shift: impl Fn(usize) -> i64,
    ) -> (Departure, Vec<u64>) {
        let path = trial.path;
        let mut actions = Vec::new();
        let shifts = Vec::from_iter((0..path.len()).map(shift));
        let mut follow = || {
            let mut run = LateRun::start(self, path, server, trial.compares_values, shifts[0])?;
            for (at, id) in path.iter().enumerate() {
                let node = &self.nodes[*id];
                let step = self.recorded(*id);
                let (_, input) = node.parent.as_ref()?;
                let time = node.time.checked_add(shifts[at])?;
                if trial.has_slow_replies && self.has_unknown_timer(*id) {
                    // The run has not sent this request, so it cannot test the timer during the
                    // wait for the reply. Assume that the timer is a timeout.
                    if run.omits(input) {
                        return Some(Departure::Timeout(at));
                    }
                    match run.expire_until(time) {
                        Ok(None) => {}
                        Ok(Some(effect)) if self.gives_up(&effect.reaction) => {
                            return Some(Departure::GivesUp(at, effect.last_silent_timer));
                        }
                        _ => return Some(Departure::Timeout(at)),
                    }
                }
                let reaction = match run.take(input, time, step) {
                    Err(Stop::Cancels) => return Some(Departure::Timeout(at)),
                    result => result.ok()?,
                };
                let is_derived = |behavior: &Behavior| {
                    trial.compares_values
                        && has_derived_time(&step.behavior, behavior, &shifts[..=at])
                };
                match reaction {
                    Reaction::Same(behavior) if !is_derived(&behavior) => {
                        run.bind_symbols(&behavior, step).then_some(())?;
                        actions.extend(effects(&behavior, true));
                    }
                    Reaction::Other(late)
                        if self.only_polls_sooner(
                            (path, at),
                            &mut run.run,
                            &late,
                            time,
                            trial.compares_values,
                        ) =>
                    {
                        return Some(Departure::None);
                    }
                    Reaction::Same(behavior) | Reaction::Other(behavior) => {
                        return Some(self.explain_departure(trial, at, &behavior));
                    }
                }
            }
            (!run.is_ahead()).then_some(Departure::None)
        };
        (follow().unwrap_or(Departure::Lost), actions)
    }

    /// Returns whether the program fails in `behavior` without sending or reporting anything.
    /// Always false if the user accepts failures with `may_fail`.
    fn gives_up(&self, behavior: &Behavior) -> bool {
        behavior.has_failed()
            && !self.time.may_fail
            && behavior.requests.is_empty()
            && behavior.events.is_empty()
            && behavior.calls.is_empty()
    }

    /// Classifies the difference when a run with pauses reacts with `behavior` instead of the
    /// recorded step with the index `at`: as a failure after a timeout, as another effect of a
    /// timer, or as unexplained.
    fn explain_departure(&self, trial: Trial<'_>, at: usize, behavior: &Behavior) -> Departure {
        let id = trial.path[at];
        let actual = effects(behavior, trial.compares_values);
        let recorded = effects(&self.recorded(id).behavior, trial.compares_values);
        // An overdue timer either adds actions to the recorded ones, or makes the program fail.
        let adds = !self.time.timeouts.is_empty()
            && actual.len() > recorded.len()
            && recorded.iter().all(|effect| actual.contains(effect));
        if self.has_timer_before(id) && self.gives_up(behavior) {
            Departure::GivesUp(at, None)
        } else if adds && self.has_timer_at(id) {
            Departure::Timeout(at)
        } else {
            Departure::At(at, actual)
        }
    }

    /// Returns the length of the pause before the input of a node, in microseconds: the time from
    /// the end of the previous step until the input arrived.
    fn lateness(&self, id: NodeId) -> i64 {
        let parent = self.nodes[id].parent.as_ref().map(|(parent, _)| *parent);
        parent.filter(|parent| *parent != ROOT).map_or(0, |parent| {
            let ready = self.nodes[parent].time + self.recorded(parent).behavior.waking.micros();
            self.nodes[id].time - ready
        })
    }

    /// Returns whether the values that a history sends are independent of the current time.
    fn has_timeless_values(&self, id: NodeId) -> bool {
        !matches!(self.nodes[id].sharing, Sharing::Concrete(_))
    }

    /// Returns the recorded histories with a pause of at least a second, each with the index of the
    /// step after its longest pause. A history is omitted if one with the same actions has no such
    /// pause or has been returned before.
    /// Each is preceded by its key in `varied`, by which the caller skips those that are alike.
    fn paused_histories(&mut self) -> Vec<(Vec<Vec<u64>>, Vec<NodeId>, usize)> {
        let mut paused = Vec::new();
        for path in Vec::from_iter(self.complete_histories()) {
            let of =
                |id: &NodeId| effects(&self.recorded(*id).behavior, self.has_timeless_values(*id));
            let key = Vec::from_iter(path.iter().map(of));
            let late = (0..path.len()).max_by_key(|at| self.lateness(path[*at]));
            match late.filter(|at| self.lateness(path[*at]) >= SECOND) {
                Some(late) => paused.push((key, path, late)),
                None => drop(self.time.varied.insert(key)),
            }
        }
        paused
    }

    /// Repeats a history with a pause of `seconds` minus half a second before the step with the
    /// index `late`, and returns how the run differs. The half second keeps the pause from being
    /// exactly equal to a timeout. Returns `None` if a limit on runs or time has been reached.
    fn sample(
        &mut self,
        server: &mut dyn Engine,
        trial: Trial<'_>,
        late: usize,
        seconds: i64,
    ) -> Option<Departure> {
        let id = trial.path[late];
        let sample = Sample {
            late: id,
            seconds,
            compares_values: trial.compares_values,
            sharing: self.nodes[*trial.path.last()?].sharing,
        };
        let known = |end: &NodeId| self.time.departures.get(&(sample, *end));
        if let Some(departure) = trial.path.iter().find_map(known) {
            return Some(departure.clone());
        }
        self.time.bisection_runs += 1;
        if self.time.bisection_runs > BISECTION_RUNS_MAX || self.limits.must_stop() {
            return None;
        }
        // The search counts a limit from the start of the pause, which includes its silent timers.
        let silence = self.silence_before(id).unwrap_or(0);
        let change = (seconds * SECOND - SECOND / 2 - silence).max(0) - self.lateness(id);
        let departure = self.departure(server, trial, |at| if at < late { 0 } else { change });
        if let Departure::At(at, _) = departure {
            let key = (sample, trial.path[at]);
            self.time.departures.insert(key, departure.clone());
        }
        Some(departure)
    }

    /// Finds the pause lengths at which the program's behavior changes, by bisecting the pause
    /// before the step with the index `late` between 0 and `longest` seconds. Adds them to
    /// `time.seconds`. Returns `None` if a limit on runs or time ends the bisection early.
    fn vary(
        &mut self,
        server: &mut dyn Engine,
        path: &[NodeId],
        late: usize,
        longest: i64,
    ) -> Option<()> {
        let mut trial = Trial {
            path,
            compares_values: path.iter().all(|id| self.has_timeless_values(*id)),
            has_slow_replies: false,
        };
        let mut low = (0, self.sample(server, trial, late, 0)?);
        if low.1 == Departure::None {
            return Some(());
        }
        let mut last = self.sample(server, trial, late, longest)?;
        // If two nearly equal pauses give different results, the program probably sends the elapsed
        // time as a value. The database may compare that with anything, so no list of lengths is
        // complete. Bisect again, ignoring values.
        if trial.compares_values && last != self.sample(server, trial, late, longest * 99 / 100)? {
            trial.compares_values = false;
            self.time.has_more = true;
            low.1 = self.sample(server, trial, late, 0)?;
            last = self.sample(server, trial, late, longest)?;
        }
        // The pause lengths above `low` that have been tried, with their results, the longest
        // first.
        let mut ahead = vec![(longest, last)];
        for seconds in LADDER.into_iter().rev().filter(|at| *at < longest) {
            ahead.push((seconds, self.sample(server, trial, late, seconds)?));
        }
        while let Some(high) = ahead.pop() {
            let limits = &mut self.time.seconds;
            if low.1 != high.1 && high.0 - low.0 > 1 {
                let middle = pivot(limits.iter().copied(), low.0, high.0)
                    .or_else(|| pivot(ROUND_LIMITS.into_iter(), low.0, high.0))
                    .unwrap_or(low.0.midpoint(high.0));
                ahead.extend([high, (middle, self.sample(server, trial, late, middle)?)]);
                continue;
            }
            if low.1 != high.1 {
                limits.insert(low.0);
            }
            low = high;
        }
        Some(())
    }
}

/// Chooses the next pause length for a bisection between `low` and `high` seconds. The candidates
/// are each of the suspected `limits` and the second after it. Returns the median of those strictly
/// between `low` and `high`, if any.
fn pivot(limits: impl Iterator<Item = i64>, low: i64, high: i64) -> Option<i64> {
    let samples = limits.flat_map(|limit| [limit, limit + 1]);
    let between = Vec::from_iter(samples.filter(|at| low < *at && *at < high));
    between.get(between.len() / 2).copied()
}
