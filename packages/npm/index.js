// Runs `rowlock run --format json` and reads its result. index.d.ts documents the functions.
"use strict";

const { executionAsyncResource } = require("node:async_hooks");
const { spawn } = require("node:child_process");
const { createHash } = require("node:crypto");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const { fileURLToPath } = require("node:url");
const { findBinary } = require("./binary.js");

// Passed, failed, inconclusive, and for review. The other exit codes mean that the check did not run.
const VERDICT_EXIT_CODES = [0, 1, 3, 6];
const ADVICE = {
  review:
    "A concurrent run ends differently from running one after another. If that is harmless, use " +
    "assertReview(), or accept it by running once with `updateBaseline: true`.",
  "no-violation":
    "Only the runs in the table below were checked. To accept that, call assertNoViolation(). If the " +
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
    if (object.type === "case" && objects.case) {
      throw new RowlockError(
        "the options select several cases, but a check has one result; pass at most one database " +
          "and one isolation level",
      );
    }
    if (object.type === "notice") process.stderr.write(`rowlock: ${object.text.replace(CONTROL_CHARACTERS, "\ufffd")}\n`);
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

const shellWord = (word) => (/^[\w./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** Returns a regular expression that matches only `name`, quoted for the shell. */
const namePattern = (name) => shellWord(`^${name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}$`);

/**
 * Returns the name of the running test of `node:test`, or of the outermost test around a subtest. The
 * runner reveals the test only before the test has awaited anything. Later, the result is `undefined`.
 */
function nodeTestName() {
  let name;
  // The root has no parent, and suites and hooks have other classes.
  for (let test = executionAsyncResource(); test.constructor?.name === "Test" && test.parent; test = test.parent) {
    name = test.name;
  }
  return name;
}

/** Returns the command that runs the current test again, or more tests if the runner does not reveal it. */
function testCommand() {
  if (process.env.VITEST) return "npx vitest run";
  if (process.env.JEST_WORKER_ID) return "npx jest";
  const script = process.argv[1];
  if (!script || script.includes("node_modules")) return "npm test";
  const name = nodeTestName();
  // As in the Python package, a name that may contain a password is not repeated.
  const filter = name && !/:\/\/|password=/i.test(name) && `--test-name-pattern=${namePattern(name)}`;
  const words = ["node", process.env.NODE_TEST_CONTEXT && "--test", filter, shellWord(path.relative(".", script))];
  return words.filter(Boolean).join(" ");
}

/**
 * Returns a name for a check that is the same in every run and in every copy of the project. Test
 * runners have no common way to name the current test, so the name is a digest of what is checked.
 */
function checkName(program, cwd, words) {
  const subject = words.filter((word) => !/^--(confirm$|budget=|max-time=|seed=|expects=)/.test(word));
  const text = [cwd, ...subject, ...program].join("\n").replaceAll(process.execPath, "node").replaceAll(process.cwd(), ".");
  // `mkdtemp` ends the name of a directory with six random characters.
  const parts = text.split(os.tmpdir() + path.sep);
  const stable = parts.map((part, at) => (at > 0 ? part.replace(/^([^/\n]*)\w{6}(?=[/\n]|$)/, "$1") : part)).join("");
  return `check ${createHash("sha256").update(stable).digest("hex").slice(0, 8)}`;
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

async function check({ command, cwd = process.cwd(), env, html, signal, ...others }) {
  if (!command?.length) throw new TypeError("there is nothing to check; give a command");
  // This must precede the first `await`; see `nodeTestName`.
  const rerun = testCommand();
  const program = typeof command === "string" ? ["sh", "-c", command] : command;
  const words = Object.entries(others).flatMap(toArguments);
  cwd = filePath(cwd);
  words.push(`--test-name=${checkName(program, cwd, words)}`);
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

// This throws a plain `Error`. For an `AssertionError`, Jest would also print its expected and
// actual values, which are both `undefined`.
function fail(problem, result) {
  throw new Error(`${problem}\n\n${result.report}`);
}

function failToPass(expected, result) {
  const problem = `expected ${expected}, found ${summary(result)}`;
  fail([problem, ADVICE[result.verdict]].filter(Boolean).join("\n"), result);
}

/** Like `check`, with a larger default budget and with further `words` for `rowlock run`. */
function checkThoroughly({ budget, options = [], ...others }, ...words) {
  const all = [options, words].flat();
  if (!all.some((word) => /^--budget(=|$)/.test(word))) budget ??= ASSERTION_BUDGET;
  return check({ ...others, budget, options: all });
}

async function assertHolds(options) {
  const result = await checkThoroughly(options, "--expects=holds");
  if (!result.passes || result.verdict === "no-violation") failToPass("holds", result);
  return result;
}

async function assertNoViolation({ options = [], ...others }) {
  const result = await check({ ...others, options: [options, "--expects=pass"].flat() });
  if (!result.passes) failToPass("no violation", result);
  // Some test runners hide what a test that passes has written to the `console`.
  if (result.verdict === "no-violation") process.stderr.write(`rowlock: ${result.report}\n`);
  return result;
}

async function assertViolated(options, name) {
  const result = await checkThoroughly(options);
  if (result.verdict !== "violated" || ![undefined, result.property].includes(name)) {
    fail(`expected ${name === undefined ? "a violation" : `violated: ${name}`}, found ${summary(result)}`, result);
  }
  if (![undefined, "confirmed", "reproduced"].includes(result.confirmation)) {
    fail("the real server did not confirm the violation", result);
  }
  return result;
}

async function assertReview(options, kind) {
  const result = await checkThoroughly(options);
  if (result.verdict !== "review" || ![undefined, result.kind].includes(kind)) {
    fail(`expected ${kind === undefined ? "review" : `review: ${kind}`}, found ${summary(result)}`, result);
  }
  if (![undefined, "same result", "reproduced"].includes(result.confirmation)) {
    fail("the real server did not give the same result", result);
  }
  return result;
}

module.exports = { check, assertHolds, assertNoViolation, assertViolated, assertReview, RowlockError };
