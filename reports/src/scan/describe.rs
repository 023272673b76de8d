//! Renders one finding of a scan as text: as a line in the list at the end of the report, as a
//! short form with a source excerpt, and as a long form with its SQL.

use anstyle::Style;
use rowlock_model::finding::{FindingKind, Subject};

use super::findings::cut;
use super::{AbsentLock, Finding, LABELS, Level, answers, calls};
use crate::blame::{self, BlameView};
use crate::brief;
use crate::check::detail::paragraph;
use crate::excerpt::Excerpt;
use crate::finding::is_for_review;
use crate::layout::pluralize;
use crate::status::Status;
use crate::style::paint;
use crate::terminal::RenderOptions;

/// The most routes that a list names, unless the mode is verbose.
const ROUTES_SHOWN: usize = 3;

/// Returns the first line of a finding, such as `error[check-then-insert]: shop_order has 1 row too
/// many`.
pub(super) fn title(finding: &Finding<'_>) -> String {
    let level = finding.level().name();
    match finding.rule() {
        Some(rule) => format!("{level}[{rule}]: {}", message(finding)),
        None => format!("{level}: {}", message(finding)),
    }
}

/// Returns the message in the title of a finding. For an error, it names one way in which the
/// result differs from that of the requests run one after another. For the note that collects the
/// races in libraries, it counts those races.
pub(super) fn message(finding: &Finding<'_>) -> String {
    if finding.is_in_libraries() {
        note_message(finding)
    } else {
        race_message(finding)
    }
}

fn race_message(finding: &Finding<'_>) -> String {
    let condition = finding.absent_lock().and_then(AbsentLock::condition);
    wrong_result(finding) + &condition.unwrap_or_default()
}

fn wrong_result(finding: &Finding<'_>) -> String {
    let occurrence = finding.occurrence;
    let race = &finding.race.race;
    let subjects = &occurrence.finding.subjects;
    let is_answer = occurrence.finding.kind == FindingKind::Answer;
    let is_content = |subject: &Subject| matches!(subject, Subject::Body(_) | Subject::Redirect);
    let headline = if is_result_of_call(finding) || is_answer && subjects.contains(&Subject::Status)
    {
        answers::of_statuses(race, &occurrence.answers, finding.serial_answers())
    } else if is_answer && subjects.iter().all(is_content) {
        answers::of_contents(race, &occurrence.answers, &occurrence.message)
    } else {
        None
    };
    if let Some(headline) = headline {
        return headline;
    }
    let failure = occurrence
        .answers
        .iter()
        .find(|answer| answer.starts_with('5'));
    match (occurrence.finding.kind, failure) {
        (FindingKind::Error | FindingKind::Failed, Some(status)) if !race.basis.has_call() => {
            format!("{status}: {}", occurrence.message)
        }
        _ => occurrence.message.clone(),
    }
}

fn note_message(note: &Finding<'_>) -> String {
    let count = note.distinct_races().len();
    let verb = if count == 1 { "lies" } else { "lie" };
    let libraries = Vec::from_iter(note.libraries()).join(", ");
    let tables = match Vec::from_iter(note.tables())[..] {
        [] => String::new(),
        [only] => format!(", on {only}"),
        [first, ref rest @ ..] => {
            format!(
                ", on {first} and {}",
                pluralize(rest.len() as u64, "more table")
            )
        }
    };
    format!(
        "{} {verb} entirely in the code of {libraries}{tables}",
        pluralize(count as u64, "race")
    )
}

/// Returns the reported line as `path:line`, or the routes if the line is unknown.
pub(super) fn position(finding: &Finding<'_>) -> String {
    let line = finding.line();
    line.map_or_else(|| finding.race.race.name(), ToString::to_string)
}

/// Returns the columns of a finding in the list at the end of the report: its source line (or its
/// routes, if that is unknown), its rule and its message.
pub(super) fn columns(finding: &Finding<'_>) -> [String; 3] {
    let mut message = race_message(finding);
    let routes = finding.routes();
    if routes.len() > 1 {
        // The count includes the other request of each pair, which need not have a bug itself.
        message += &format!(" (involves {})", calls::count_routes(&routes));
    }
    [
        position(finding),
        finding.occurrence.site.rule.to_string(),
        message,
    ]
}

/// Renders a finding for the default report. An error is shown with its source lines. The note that
/// collects the races in libraries gets one line for each race. Each line ends with a newline.
/// `option_prefix` precedes the names of options, as `rowlock-` does under a test runner.
pub(super) fn short_form(
    finding: &Finding<'_>,
    option_prefix: &str,
    options: &RenderOptions,
) -> String {
    if finding.is_in_libraries() {
        let races = library_races(finding).map(|line| format!("  {line}\n"));
        return note_heading(finding, options) + &String::from_iter(races);
    }
    let site = &finding.occurrence.site;
    let mut notes = vec![short_answers(finding)];
    notes.extend(basis(finding));
    notes.extend(others(finding, options.verbose));
    notes.extend(review(finding, option_prefix));
    notes.extend(short_fix(finding));
    notes.extend(further_races(finding));
    let doubt = finding
        .confirmation()
        .filter(|(_, status)| *status != Status::Pass);
    notes.extend(doubt.map(|(text, _)| text));
    notes.extend(caveats(finding));
    notes.extend(if_harmless(finding, false));
    let excerpt = Excerpt {
        level: finding.level().name(),
        site,
        message: message(finding),
        violation: finding.violation(),
        notes,
    };
    excerpt.render(options)
}

/// If an error has the verdict `review`, says what that means for its fix and for the exit code.
/// The title cannot show this, since it begins with `error` for both verdicts.
fn review(finding: &Finding<'_>, option_prefix: &str) -> Option<String> {
    if !is_for_review(Some(&finding.occurrence.assessment())) {
        return None;
    }
    let mut text =
        "for review: Rowlock cannot tell whether this is a bug, so it has tried no fix.".to_owned();
    if finding.status == Status::Review {
        text += &format!(
            " On its own, this fails the scan with exit code 6, unless you pass \
             --{option_prefix}fail-on violated."
        );
    }
    Some(text)
}

/// An error can combine several races, of which only one is shown in detail. Returns a sentence
/// that counts them if there are several, and a line for each other source line that has the same
/// cause.
pub(super) fn further_races(finding: &Finding<'_>) -> Vec<String> {
    let lines = finding.distinct_lines();
    let count = finding.distinct_races().len();
    let here = (!finding.is_in_libraries() && count > 1).then(|| {
        format!("This is one of {count} races here, and the others may need their own fixes.")
    });
    let elsewhere = lines[1..].iter().map(|part| {
        let [position, rule, message] = columns(part);
        format!("same cause: {rule} at {position}: {message}")
    });
    here.into_iter().chain(elsewhere).collect()
}

/// Suggests the `rowlock: ignore` comments that would accept a finding, one for each of its source
/// lines. With `names_line`, or if there are several lines, each suggestion also says where its
/// comment belongs.
pub(super) fn if_harmless(finding: &Finding<'_>, names_line: bool) -> Vec<String> {
    if finding.relies_on_callers() {
        return Vec::new();
    }
    let parts = finding.distinct_lines();
    let suggest = |part: &Finding<'_>| {
        let comment = part.occurrence.site.ignore_comment()?;
        let line = part.line().filter(|_| names_line || parts.len() > 1);
        let place = line.map_or(String::new(), |line| format!(", at {line}"));
        Some(format!("if harmless{place}: {comment}"))
    };
    parts.iter().filter_map(suggest).collect()
}

/// Returns a hint for the note on races in libraries, if those races pass through no file of the
/// project. The "library" may then be the project itself, as after `pip install .`.
pub(super) fn installation_advice(finding: &Finding<'_>) -> Option<&'static str> {
    // An accepted race has no call stacks, so it is unknown whether it passes through the project.
    let has_stacks = finding.violation().is_some();
    (finding.is_in_libraries() && has_stacks && !finding.has_project_frame()).then_some(
        "These races pass only through installed packages. If one of those is your own project, \
         scan it from its source (with pip, install it with --editable), so that its races are \
         reported as errors.",
    )
}

/// Renders the title of a note, followed by its [`installation_advice`] if it has one. Each line
/// ends with a newline.
pub(super) fn note_heading(note: &Finding<'_>, options: &RenderOptions) -> String {
    let mut out = title(note) + "\n";
    if let Some(advice) = installation_advice(note) {
        out += &paragraph(&format!("  {advice}"), Style::new(), options);
        out.push('\n');
    }
    out
}

/// Describes each race that lies entirely in libraries in one line. `note` is the finding that
/// collects them.
pub(super) fn library_races(note: &Finding<'_>) -> impl Iterator<Item = String> {
    note.distinct_races()
        .into_iter()
        .map(|race| columns(&race).join("  "))
}

/// Says which statuses the two requests get when they run concurrently and when they run one after
/// another, as in `POST /buy, twice at once: 201 and 201. One after another: 201 and 409.`
fn short_answers(finding: &Finding<'_>) -> String {
    let race = &finding.race.race;
    let answers = &finding.occurrence.answers;
    let serial = finding.serial_answers();
    if race.basis.has_call() {
        return format!("{}: {}", race.name(), calls::answers(race, answers, serial));
    }
    let is_copy = race.routes.len() == 1 && !race.basis.has_rival();
    let times = if is_copy { " twice" } else { "" };
    blame::short_answers(&format!("{},{times} at once", race.name()), answers, serial)
}

/// Returns the fix that the scan has verified by running the race again, with its details. If there
/// is none, returns the unverified advice in the same form.
fn short_fix(finding: &Finding<'_>) -> Option<String> {
    let advice = finding.fixes()?.advice()?;
    let label = advice.label();
    let details = String::from_iter(advice.details.iter().map(|line| format!("\n{line}")));
    if !advice.is_checked {
        return Some(format!(
            "{label}, not checked: {}{details}",
            advice.sentence
        ));
    }
    let server = String::from_iter(finding.race.server.iter().map(|name| format!(" on {name}")));
    Some(format!(
        "{label}, checked{server}: {}{details}",
        advice.sentence
    ))
}

/// Renders each race of a finding with its SQL, its test and the command that repeats it, as
/// `rowlock show` prints it. Each line ends with a newline.
pub(super) fn long_form(finding: &Finding<'_>, options: &RenderOptions) -> String {
    let races = finding.distinct_races();
    let bodies = Vec::from_iter(races.iter().map(|race| body(race, options)));
    paragraph(&title(finding), options.palette.strong, options) + "\n" + &bodies.join("\n")
}

/// Returns those of the following remarks that apply to a finding: that its source lines are
/// unknown because its search was cut short, that an absent lock may prevent it, and that it does
/// not fail the scan.
pub(super) fn caveats(finding: &Finding<'_>) -> impl Iterator<Item = String> {
    let is_unfinished = finding.occurrence.blame.is_empty() && cut(finding.race).is_some();
    let is_tolerated = finding.level() == Level::Error && finding.status.is_success();
    let lock = finding.absent_lock().filter(|_| !finding.is_in_libraries());
    let lock = lock.map(AbsentLock::explanation);
    let sentences = [
        is_unfinished.then_some(
            "The source lines of this race are unknown. Its search was cut short, so repeating it \
             with more time may find them.",
        ),
        lock.as_deref(),
        is_tolerated.then_some("This does not fail the scan, because of --fail-on violated."),
    ];
    sentences
        .map(|text| text.map(str::to_owned))
        .into_iter()
        .flatten()
}

/// Explains how the race of a finding differs from what the tests do, for example that the scan has
/// added rows or replaced values.
fn basis(finding: &Finding<'_>) -> Vec<String> {
    let answers = &finding.occurrence.answers;
    let is_success = |answer: &String| answers::is_success(answer);
    let have_succeeded = answers.len() == 2 && answers.iter().all(is_success);
    finding.race.race.basis.explanations(have_succeeded)
}

fn body(finding: &Finding<'_>, options: &RenderOptions) -> String {
    let race = &finding.race.race;
    let palette = &options.palette;
    let line = |text: &str, style: Style| paragraph(&format!("  {text}"), style, options) + "\n";
    let mut out = line(&finding.headline(), palette.strong);
    out += &line(&answers(finding), Style::new());
    out.extend(difference(finding).map(|text| line(&text, palette.strong)));
    if let Some(violation) = finding.violation() {
        let mut steps = brief::blame::render(violation, &BlameView::all(violation), options);
        if options.verbose {
            steps += &brief::all_steps(violation, options);
        }
        if !steps.is_empty() {
            out += &format!("\n{steps}");
        }
    }
    if let Some(fixes) = finding.fixes() {
        let width = options.width.saturating_sub(2);
        let text = fixes.text(&RenderOptions { width, ..*options });
        out.extend(text.lines().map(|line| format!("  {line}\n")));
    }
    if let Some((text, status)) = finding.confirmation() {
        out += &line(&text, status.style(palette));
    }
    for text in others(finding, true).into_iter().chain(caveats(finding)) {
        out += &line(&text, Style::new());
    }
    out.extend(
        if_harmless(finding, true)
            .iter()
            .map(|text| format!("  {text}\n")),
    );
    // Names and commands are never wrapped, so that they can be copied.
    out += &format!("  test: {}\n", race.test);
    out + &format!("  repeat it: {}\n", paint(palette.strong, &race.command))
}

/// Says how the scan has constructed the race, which status each request got when they ran
/// concurrently, and which they get in the most similar run one after another. The requests have
/// the same labels as in the listing of SQL statements, such as `request-1`.
pub(super) fn answers(finding: &Finding<'_>) -> String {
    let race = &finding.race.race;
    let answers = &finding.occurrence.answers;
    let serial = finding.serial_answers();
    let mut sentences = basis(finding);
    if race.basis.has_call() {
        sentences.push(calls::answers(race, answers, serial));
    } else if race.basis.has_rival() {
        // The second request has the same route but other values. Naming the route twice keeps the
        // sentence from saying that one request was sent twice.
        let routes = [&race.routes[..], &race.routes[..]].concat();
        sentences.extend(blame::answers(&routes, answers, serial));
    } else {
        sentences.extend(blame::answers(&race.routes, answers, serial));
    }
    sentences.join(" ")
}

/// Returns whether the race has a direct call, and only a status is wrong. The status of a call is
/// not an HTTP status, but Rowlock's internal code for how the call has ended.
fn is_result_of_call(finding: &Finding<'_>) -> bool {
    let subjects = &finding.occurrence.finding.subjects;
    finding.race.race.basis.has_call() && subjects.iter().eq([&Subject::Status])
}

/// Returns whether the `detail` text of a finding quotes the status of a direct call, as in
/// `status 500`. That status is Rowlock's internal code for how the call has ended, so it means
/// nothing to a user.
fn quotes_status_of_call(finding: &Finding<'_>) -> bool {
    let answers = finding.occurrence.answers.iter();
    let mut ended = answers.zip(finding.race.race.basis.is_call);
    is_result_of_call(finding) || ended.any(|(answer, is_call)| is_call && answer == calls::CRASHED)
}

/// Returns the `detail` of a finding for the JSON format. If that text would quote Rowlock's
/// internal status code for a direct call, it is replaced by the words of [`answers`] and
/// [`difference`].
pub(super) fn detail(finding: &Finding<'_>) -> String {
    if quotes_status_of_call(finding) {
        Vec::from_iter([answers(finding)].into_iter().chain(difference(finding))).join(" ")
    } else {
        finding.occurrence.detail.clone()
    }
}

/// Says how the outcome differs from that of the requests run one after another. Returns `None` if
/// that would only repeat the statuses that [`answers`] reports.
pub(super) fn difference(finding: &Finding<'_>) -> Option<String> {
    let occurrence = finding.occurrence;
    let has_status = occurrence.finding.subjects.contains(&Subject::Status);
    let mut text = occurrence.detail.clone() + ".";
    match occurrence.finding.kind {
        _ if quotes_status_of_call(finding) => {
            let symptoms = finding.violation()?.symptoms.iter();
            let in_rows = symptoms.filter(|symptom| symptom.table.is_some());
            let rows = Vec::from_iter(in_rows.map(|symptom| symptom.text.clone()));
            let shown = (!rows.is_empty()).then(|| some_of(&rows, false))?;
            return Some(format!("Unlike when they run one after another, {shown}."));
        }
        FindingKind::Error if has_status && occurrence.answers.len() == 2 => return None,
        // The sentence before this one has named the request that failed, so its label is removed
        // here. The text then starts with its route.
        FindingKind::Error | FindingKind::Failed => {
            let mut labels = LABELS.into_iter().flatten();
            let rest = labels.find_map(|label| text.strip_prefix(label)?.strip_prefix(": "));
            return Some(rest.unwrap_or(&text).to_owned());
        }
        // These texts begin with a label such as `request-1`, which must not be capitalized.
        FindingKind::Stuck | FindingKind::Leak => {}
        _ => text
            .get_mut(..1)
            .into_iter()
            .for_each(str::make_ascii_uppercase),
    }
    Some(text)
}

/// A finding is shown with one of its races. Returns the lines that name what its other races add:
/// further routes (`also in`), and further wrong tables or responses (`also affects`).
pub(super) fn others(finding: &Finding<'_>, is_verbose: bool) -> Vec<String> {
    let races = finding.other_races();
    let subjects = finding.other_subjects();
    let races = (!races.is_empty()).then(|| format!("also in: {}", some_of(&races, is_verbose)));
    let subjects = (!subjects.is_empty()).then(|| format!("also affects: {}", subjects.join(", ")));
    races.into_iter().chain(subjects).collect()
}

/// Joins the first few names and counts the rest. In verbose mode, it joins all.
pub(super) fn some_of(names: &[String], is_verbose: bool) -> String {
    match names.split_at_checked(ROUTES_SHOWN) {
        Some((shown, rest @ [_, _, ..])) if !is_verbose => {
            format!("{}; and {} more", shown.join("; "), rest.len())
        }
        _ => names.join("; "),
    }
}

/// Returns a title with [some](some_of) names in one line, or in verbose mode with an indented line
/// for each of several names. The result is empty if there are no names.
pub(super) fn titled_list(title: &str, names: &[String], is_verbose: bool) -> Vec<String> {
    match names {
        [] => Vec::new(),
        [_, _, ..] if is_verbose => {
            let mut lines = vec![format!("{title}:")];
            lines.extend(names.iter().map(|name| format!("  {name}")));
            lines
        }
        _ => vec![format!("{title}: {}", some_of(names, is_verbose))],
    }
}
