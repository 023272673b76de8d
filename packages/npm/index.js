// Runs `rowlock run --format json` and reads its result. index.d.ts documents the functions.
"use strict";

const { spawn } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const { fileURLToPath } = require("node:url");
const { findBinary } = require("./binary.js");
const { checkName, placeOfNextCheck, shellWord, show, showAfterResults, testCommand } = require("./runner.js");

// Passed, failed, inconclusive, and for review. The other exit codes mean that the check did not run.
const VERDICT_EXIT_CODES = [0, 1, 3, 6];
// The version of the JSON output that this package reads.
const SCHEMA = 2;
const ADVICE = {
  review:
    "A concurrent run ends differently from running one after another. If that is harmless, use " +
    "assertReview(), or accept it by running once with `updateBaseline: true`.",
  "no-violation":
    "Only the runs that the report describes were checked. To accept that, call assertNoViolation(). If the " +
    'budget has ended the search, raise it with `budget: STEPS` or `budget: "unlimited"`.',
};
// The assertions that a partial result cannot satisfy get ten times the budget of the command.
const ASSERTION_BUDGET = 200_000;
const CONTROL_CHARACTERS = /[\x00-\x08\x0b-\x1f\x7f-\x9f]/g;

class RowlockError extends Error {
  name = "RowlockError";
}

const flag = (option) => (value) => (value ? [option] : []);
const each = (option, format = String) => (value) => [value].flat().map((item) => `${option}=${format(item)}`);
const duration = (seconds) => `${Math.round(seconds * 1000)}ms`;
const filePath = (file) => (typeof file === "string" ? file : fileURLToPath(file));

function request({ method, path, body = "", ...others }) {
  const [other] = Object.keys(others);
  if (other) throw new TypeError(`a request has no key ${other}; it has method, path and body`);
  // `--request` splits its value at spaces, so the rest of such a path would become the body.
  if (/\s/.test(path)) throw new TypeError("the path of a request must be percent-encoded");
  return `${method} ${path} ${typeof body === "string" ? body : JSON.stringify(body)}`;
}

/** For each option, a function from its value to the arguments of `rowlock run`. */
const ARGUMENTS = {
  setup: each("--setup", filePath),
  setupCommand: each("--setup-command"),
  rows: each("--rows"),
  count: each("--count"),
  mayFail: flag("--may-fail"),
  allowServices: each("--allow-service"),
  trustServices: each("--trust-service"),
  allowNetwork: flag("--allow-network"),
  requests: each("--request", request),
  headers: (headers) => Object.entries(headers).map(([name, value]) => `--header=${name}: ${value}`),
  singleServer: flag("--single-server"),
  enqueue: each("--enqueue"),
  enqueueCommand: each("--enqueue-command"),
  handled: each("--handled"),
  seed: each("--seed"),
  never: each("--never"),
  atEnd: each("--at-end"),
  neverReports: each("--never-reports"),
  atMostOnce: each("--at-most-once"),
  atLeastOnce: each("--at-least-once"),
  guarantees: (names) => (names.length > 0 ? [`--guarantee=${[names].flat().join(",")}`] : []),
  ignore: each("--ignore"),
  pooler: each("--pooler"),
  faults: each("--faults"),
  budget: each("--budget"),
  maxDelay: each("--max-delay", duration),
  isolation: each("--isolation"),
  on: each("--on"),
  confirm: flag("--confirm"),
  maxTime: each("--max-time", duration),
  baseline: each("--baseline", filePath),
  updateBaseline: flag("--update-baseline"),
  failOn: each("--fail-on"),
  options: (words) => words,
};

function toArguments([name, value]) {
  // If a misspelled option such as `nevr` were ignored, its query would not be checked, and the
  // test would pass.
  if (!Object.hasOwn(ARGUMENTS, name)) throw new TypeError(`there is no option ${name}`);
  return value === undefined ? [] : ARGUMENTS[name](value);
}

// This uses `spawn`, because the errors of `execFile` quote the arguments, which may be secret.
function execute(words, { cwd, env, signal }) {
  return new Promise((resolve, reject) => {
    const child = spawn(findBinary(), words, {
      cwd,
      env: { ...process.env, ...env },
      signal,
      stdio: ["ignore", "pipe", "pipe"],
    });
    const output = { stdout: "", stderr: "" };
    for (const stream of ["stdout", "stderr"]) {
      child[stream].setEncoding("utf8").on("data", (text) => (output[stream] += text));
    }
    child.on("error", (error) => {
      reject(signal?.aborted ? error : new RowlockError(`cannot start rowlock in ${cwd}: ${error.code}`));
    });
    child.on("close", (code, killedBy) => resolve({ ...output, status: code ?? killedBy }));
  });
}

/**
 * Parses the JSON lines that `rowlock run` has printed, and returns them by their `type`. Throws if
 * they have results for several databases or isolation levels.
 */
function parseObjects(stdout) {
  const objects = {};
  for (const line of stdout.split("\n").filter(Boolean)) {
    const object = JSON.parse(line);
    if (object.schema > SCHEMA) {
      throw new RowlockError(
        `the result is from a later version of Rowlock: its format has version ${object.schema}, ` +
          `and this package reads only up to version ${SCHEMA}; upgrade the package`,
      );
    }
    if (object.type === "case" && objects.case) {
      throw new RowlockError(
        "the options select several cases, but a check has one result; pass at most one database " +
          "and one isolation level",
      );
    }
    if (object.type === "notice") show(object.text.replace(CONTROL_CHARACTERS, "\ufffd"));
    if (object.type === "reminder") showAfterResults(object.text.replace(CONTROL_CHARACTERS, "\ufffd"));
    objects[object.type] = object;
  }
  return objects;
}

/** Returns a case as its report shows it. It can have a shorter table, scope and list of notes. */
const shown = (found) => ({ ...found, ...found.short });

const claim = ({ found, faults }) => (faults ? `${found}\n${faults.text}` : found);

function describe(found, counterexample) {
  const notes = (found.notes ?? []).map((note) => `note: ${note}`);
  if (counterexample) return [counterexample.text, ...notes].join("\n").trim();
  const lines = [
    claim(found),
    !found.found.includes(found.detail ?? "") && found.detail,
    found.scope && `scope: ${found.scope}`,
    ...notes,
    ...(found.warnings ?? []).map(({ property }) => `warning: with another query plan, violated: ${property}`),
  ];
  return lines.filter(Boolean).join("\n");
}

function makeResult(objects, diagnostics, htmlReport, rerun) {
  const { case: found, confirmation, fixes } = objects;
  const counts = Object.entries(found.counts ?? {}).filter(([, count]) => /^\d+$/.test(count));
  const parts = [
    diagnostics.trim(),
    describe(shown(found), objects.counterexample),
    confirmation?.message,
    fixes?.text?.trim(),
    found.schedule_file && `replay it: ROWLOCK_REPLAY=${shellWord(found.schedule_file)} ${rerun}`,
    htmlReport && `HTML report: ${htmlReport}`,
  ];
  return {
    verdict: found.verdict,
    passes: passes(found),
    kind: found.kind,
    subjects: found.subjects ?? [],
    accepted: (found.accepted ?? []).map(({ key }) => key),
    property: found.property,
    detail: found.detail,
    confirmation: confirmation?.verdict,
    programRuns: found.program_runs,
    counts: Object.fromEntries(counts.map(([name, count]) => [name, Number(count)])),
    live: found.live,
    scope: found.scope,
    notes: found.notes ?? [],
    claim: claim(shown(found)).replace(CONTROL_CHARACTERS, "\ufffd"),
    report: parts.filter(Boolean).join("\n\n").replace(CONTROL_CHARACTERS, "\ufffd"),
    htmlReport,
  };
}

const passes = ({ verdict, met }) => ["holds", "no-violation", "review"].includes(verdict) && met;

function summary({ verdict, kind, property }) {
  const name = verdict === "review" ? kind : property;
  return name ? `${verdict}: ${name}` : verdict;
}

async function runCheck({ command, cwd = process.cwd(), env, html, signal, ...others }) {
  if (!command?.length) throw new TypeError("there is nothing to check; give a command");
  const rerun = testCommand();
  const program = typeof command === "string" ? ["sh", "-c", command] : command;
  const words = Object.entries(others).flatMap(toArguments);
  cwd = filePath(cwd);
  words.push(`--test-name=${checkName(program, cwd, words)}`, `--test-command=${rerun}`, ...placeOfNextCheck(cwd));
  const temporary = html ? undefined : fs.mkdtempSync(path.join(os.tmpdir(), "rowlock-"));
  const report = html ? path.resolve(cwd, filePath(html)) : path.join(temporary, "report.html");
  let htmlReport;
  try {
    const run = ["run", "--caller=node", "--format=json", "--color=never", `--html=${report}`, ...words];
    const { status, stdout, stderr } = await execute([...run, "--", ...program], { cwd, env, signal });
    const diagnostics = stderr.replace(`HTML report: ${report}\n`, "");
    const objects = VERDICT_EXIT_CODES.includes(status) ? parseObjects(stdout) : {};
    if (!objects.case || (passes(objects.case) && status !== 0)) {
      throw new RowlockError(`rowlock exited with status ${status}\n${diagnostics}`);
    }
    if (["violated", "review"].includes(objects.case.verdict)) htmlReport = report;
    return makeResult(objects, diagnostics, htmlReport, rerun);
  } finally {
    if (temporary && !htmlReport) fs.rmSync(temporary, { recursive: true, force: true });
  }
}

/**
 * Returns the result of a check that does not fail its test. Its report is shown if the check was only
 * partial (`isPartial`), or if the user has added options in order to see more.
 */
function accept(result, { env }, isPartial = false) {
  if (isPartial || { ...process.env, ...env }.ROWLOCK_OPTIONS?.trim()) show(result.report);
  return result;
}

async function check(options) {
  return accept(await runCheck(options), options);
}

// This throws a plain `Error`. For an `AssertionError`, Jest would also print its expected and
// actual values, which are both `undefined`.
function fail(problem, result) {
  const advice = "To examine this check without an edit, add options such as -v, --confirm or --html FILE:";
  throw new Error(`${problem}\n\n${result.report}\n\n${advice}\n    ROWLOCK_OPTIONS=-v ${testCommand()}`);
}

function failToPass(expected, result) {
  const problem = `expected ${expected}, found ${summary(result)}`;
  fail([problem, ADVICE[result.verdict]].filter(Boolean).join("\n"), result);
}

/** Like `runCheck`, with a larger default budget and with further `words` for `rowlock run`. */
function checkThoroughly({ budget, options = [], ...others }, ...words) {
  const all = [options, words].flat();
  if (!all.some((word) => /^--budget(=|$)/.test(word))) budget ??= ASSERTION_BUDGET;
  return runCheck({ ...others, budget, options: all });
}

async function assertHolds(options) {
  const result = await checkThoroughly(options, "--expects=holds");
  if (!result.passes || result.verdict === "no-violation") failToPass("holds", result);
  return accept(result, options);
}

async function assertNoViolation({ options = [], ...others }) {
  const result = await runCheck({ ...others, options: [options, "--expects=pass"].flat() });
  if (!result.passes) failToPass("no violation", result);
  return accept(result, others, result.verdict === "no-violation");
}

async function assertViolated(options, name) {
  const result = await checkThoroughly(options);
  if (result.verdict !== "violated" || ![undefined, result.property].includes(name)) {
    fail(`expected ${name === undefined ? "a violation" : `violated: ${name}`}, found ${summary(result)}`, result);
  }
  if (![undefined, "confirmed", "reproduced"].includes(result.confirmation)) {
    fail("the real server did not confirm the violation", result);
  }
  return accept(result, options);
}

async function assertReview(options, kind) {
  const result = await checkThoroughly(options);
  if (result.verdict !== "review" || ![undefined, result.kind].includes(kind)) {
    fail(`expected ${kind === undefined ? "review" : `review: ${kind}`}, found ${summary(result)}`, result);
  }
  if (![undefined, "same result", "reproduced"].includes(result.confirmation)) {
    fail("the real server did not give the same result", result);
  }
  return accept(result, options);
}

module.exports = { check, assertHolds, assertNoViolation, assertViolated, assertReview, RowlockError };
