// What a check learns from the test runner, and how it shows a text in that runner's output.
"use strict";

const { createHook, executionAsyncResource } = require("node:async_hooks");
const { createHash } = require("node:crypto");
const os = require("node:os");
const path = require("node:path");

/**
 * A test, a suite or a hook of `node:test`. The root of all tests has no parent.
 * @typedef {{ name: string, parent?: NodeTest | null }} NodeTest
 */

/**
 * The object with which Jest and Vitest describe the running test.
 * @typedef {{ getState?: () => { testPath?: string, currentTestName?: string } }} Expect
 */

const isJestOrVitest = Boolean(process.env.JEST_WORKER_ID || process.env.VITEST);

/**
 * The test of `node:test` that has created each promise, timer or other asynchronous resource.
 * @type {WeakMap<object, NodeTest>}
 */
const creators = new WeakMap();

/** @returns {NodeTest | undefined} The test of `node:test` whose code is running. */
function nodeTest() {
  const resource = executionAsyncResource();
  // Suites and hooks have other classes.
  const test = resource.constructor?.name === "Test" ? /** @type {NodeTest} */ (resource) : undefined;
  return test?.parent ? test : creators.get(resource);
}

/** Without this hook, a test would be known only until it has awaited something. */
const hook = createHook({
  init(_id, _type, _trigger, resource) {
    const test = nodeTest();
    if (test) creators.set(resource, test);
  },
});

/** Enables the hook if `node:test` is loaded. It slows down every promise, so other programs do without it. */
function followNodeTests() {
  /** @type {string[] | undefined} */
  const loaded = Reflect.get(process, "moduleLoadList");
  if (loaded?.includes("NativeModule test") ?? process.env.NODE_TEST_CONTEXT) hook.enable();
}

if (!isJestOrVitest) {
  followNodeTests();
  // A file can require `node:test` after this package.
  process.nextTick(followNodeTests);
}

/** @returns {NodeTest[]} The running test of `node:test`, preceded by the suites and tests around it. */
function nodeTests() {
  const tests = [];
  for (let test = nodeTest(); test?.parent; test = test.parent) tests.unshift(test);
  return tests;
}

/** @returns {{ file?: string, name?: string }} The running test, as far as its runner reveals it. */
function currentTest() {
  if (!isJestOrVitest) return { file: process.argv[1], name: nodeTests().map(({ name }) => name).join("\n") };
  /** @type {Expect | undefined} */
  const expect = Reflect.get(globalThis, Symbol.for("expect-global")) ?? Reflect.get(globalThis, "expect");
  const state = expect?.getState?.();
  // Some versions of Vitest begin the name with the path of the file.
  const name = state?.currentTestName?.replace(/^\S+\.[cm]?[jt]sx? > /, "");
  return { file: state?.testPath, name };
}

/** @type {(word: string) => string} */
const shellWord = (word) => (/^[\w./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/**
 * Returns a regular expression that matches only `name`, quoted for the shell.
 * @type {(name: string) => string}
 */
const namePattern = (name) => shellWord(`^${name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}$`);

/** @type {(text: string) => string} */
const digest = (text) => createHash("sha256").update(text).digest("hex").slice(0, 8);

/** @returns {string} The command that runs the current test again, or more tests if the runner does not reveal it. */
function testCommand() {
  if (process.env.VITEST) return "npx vitest run";
  if (process.env.JEST_WORKER_ID) return "npx jest";
  const script = process.argv[1];
  if (!script || script.includes("node_modules")) return "npm test";
  // A subtest runs only if the test around it does.
  const name = nodeTests().find((test) => test.constructor.name === "Test")?.name;
  // As in the Python package, a name that may contain a password is not repeated.
  const filter = name && !/:\/\/|password=|\0/i.test(name) && `--test-name-pattern=${namePattern(name)}`;
  const words = ["node", process.env.NODE_TEST_CONTEXT && "--test", filter, shellWord(path.relative(".", script))];
  return words.filter(Boolean).join(" ");
}

/**
 * Returns a name for a check that is the same in every run and in every copy of the project. Not every
 * runner reveals the current test, so the name is a digest of what is checked.
 * @param {string[]} program
 * @param {string} cwd
 * @param {string[]} words The options of the check.
 */
function checkName(program, cwd, words) {
  const subject = words.filter((word) => !/^--(confirm$|budget=|max-time=|seed=|expects=)/.test(word));
  const text = [cwd, ...subject, ...program].join("\n").replaceAll(process.execPath, "node").replaceAll(process.cwd(), ".");
  // `mkdtemp` ends the name of a directory with six random characters.
  const parts = text.split(os.tmpdir() + path.sep);
  const stable = parts.map((part, at) => (at > 0 ? part.replace(/^([^/\n]*)\w{6}(?=[/\n]|$)/, "$1") : part)).join("");
  return `check ${digest(stable)}`;
}

/** @type {Map<string, number>} */
const checksPerTest = new Map();

/**
 * Returns the options that say which test makes the next check, if the runner reveals it. With them,
 * the command finds the regression file of a check whose program or options have changed.
 * @param {string} cwd
 * @returns {string[]}
 */
function placeOfNextCheck(cwd) {
  const { file, name } = currentTest();
  if (!file || !name) return [];
  const test = `${file}\n${name}`;
  const number = (checksPerTest.get(test) ?? 0) + 1;
  checksPerTest.set(test, number);
  return [`--test-file=${path.relative(cwd, file)}`, `--test-id=${digest(name)} ${number}`];
}

/**
 * Shows `text` at once. Some runners hide what a test that passes has written to the `console`.
 * @param {string} text
 */
function show(text) {
  process.stderr.write(`rowlock: ${text}\n`);
}

/** @type {Set<string>} */
const reminders = new Set();

/**
 * Shows `text` after the results of the current file of tests. Jest and Vitest do not tell a test
 * when its process exits, so there it is shown at once.
 * @param {string} text
 */
function showAfterResults(text) {
  if (isJestOrVitest) return show(text);
  if (reminders.size === 0) process.once("exit", () => reminders.forEach(show));
  reminders.add(text);
}

module.exports = { checkName, placeOfNextCheck, shellWord, show, showAfterResults, testCommand };
