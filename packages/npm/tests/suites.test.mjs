// Tests what the user of `node --test` sees, by running it on a small project.
import assert from "node:assert/strict";
import { execSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { test, timeout } from "./support.cjs";

const literal = (path) => JSON.stringify(fileURLToPath(new URL(path, import.meta.url)));

const SUITE = `
const { assertHolds } = require(${literal("../index.js")});
const { describe, it } = require("node:test");
const { WORKER = "worker.js", LOCK = "--lock", COUNT = "2", INSERTED } = process.env;
describe("jobs", () => {
  it("run once", async () => {
    await new Promise((resolve) => setImmediate(resolve));
    const check = {
      command: ["node", WORKER, LOCK],
      count: COUNT,
      setup: ${literal("../../../examples/drivers/schema.sql")},
      never: "SELECT id FROM job WHERE runs > 1",
      faults: "none",
      html: "own.html",
      options: ["--allow-outside-files"],
    };
    if (INSERTED) await assertHolds({ ...check, command: ["node", WORKER, INSERTED], count: 3 });
    await assertHolds(check);
  });
});`;
const WORKER = `import(${literal("../../../examples/drivers/claim.js")});`;
const BUG = { LOCK: "--no" };

/** Creates the project, and returns its directory and a function that runs its tests. */
function project(context) {
  const cwd = mkdtempSync(join(tmpdir(), "project-"));
  context.after(() => rmSync(cwd, { recursive: true }));
  writeFileSync(join(cwd, "jobs.test.js"), SUITE);
  writeFileSync(join(cwd, "worker.js"), WORKER);
  const run = (variables) => {
    const env = { ...process.env, ROWLOCK_REGRESSIONS: "", NODE_TEST_CONTEXT: undefined, ...variables };
    const words = ["--test", "--test-reporter=spec", "jobs.test.js"];
    return spawnSync(process.execPath, words, { cwd, env, timeout, encoding: "utf8" }).stdout;
  };
  return { cwd, run };
}

test("a variable adds options to a check", (context) => {
  const { cwd, run } = project(context);
  const ROWLOCK_OPTIONS = "--budget 100000 --html added.html";
  const failure = run({ ...BUG, ROWLOCK_OPTIONS });
  assert.match(failure, /ROWLOCK_OPTIONS=-v node --test --test-name-pattern='\^run once\$' jobs\.test\.js\n/);
  const [, report] = failure.match(/HTML report: \S*\/(added-\S+)/);
  const pages = readdirSync(cwd).filter((name) => name.endsWith(".html"));
  assert.deepEqual(pages.sort(), [report, "added.html", "own.html"]);
  assert.match(run({ ROWLOCK_OPTIONS }), /HTML report: \S*\/added-[\s\S]* pass 1\n/);
});

test("a regression follows a renamed worker, and is reported once it no longer applies", (context) => {
  const { cwd, run } = project(context);
  assert.match(run(BUG), /this order is saved in/);
  renameSync(join(cwd, "worker.js"), join(cwd, "renamed.js"));
  const files = () => readdirSync(join(cwd, "rowlock-regressions"));
  const before = files();
  const failure = run({ ...BUG, WORKER: "renamed.js" });
  assert.notDeepEqual(files(), before);
  assert.equal(files().length, 1);
  assert.match(failure, new RegExp(`${files()[0]} was tried first: its order still fails`));
  assert.match(run({ ...BUG, WORKER: "renamed.js" }), /its order still fails/);

  // The file is damaged and the worker is fixed. The command, and so the name of the check, stays the same.
  const [file] = files().map((name) => join(cwd, "rowlock-regressions", name));
  writeFileSync(file, readFileSync(file, "utf8").replace(/^with stage:.*\n/m, ""));
  writeFileSync(join(cwd, "renamed.js"), `process.argv[2] = "--lock"; ${WORKER}`);
  const output = run({ ...BUG, WORKER: "renamed.js" });
  assert.match(output, /no longer applies[\s\S]*node --test --test-name-pattern=[\s\S]* pass 1\n/);
  execSync(output.match(/to delete it: (.*)/)[1]);
  assert.deepEqual(files(), []);
});

test("an inserted check leaves the regression of the next one alone", (context) => {
  const { cwd, run } = project(context);
  run(BUG);
  const directory = join(cwd, "rowlock-regressions");
  const file = join(directory, readdirSync(directory)[0]);
  const saved = readFileSync(file, "utf8");

  const output = run({ ...BUG, INSERTED: "--lock" });
  assert.match(output, /its order still fails/);
  assert.doesNotMatch(output, /to delete it/);
  assert.match(run({ ...BUG, INSERTED: "--no" }), /this order is saved in/);
  assert.equal(readdirSync(directory).length, 2);
  assert.equal(readFileSync(file, "utf8"), saved);
});

test("the package tracks promises only under node:test", () => {
  // A promise has an ID only while an asynchronous hook is enabled.
  const isTracked = (load) => {
    const print = `console.log(require("node:async_hooks").executionAsyncId() > 0)`;
    const script = `require(${literal("../index.js")}); ${load}; setImmediate(() => Promise.resolve().then(() => ${print}))`;
    return spawnSync(process.execPath, ["-e", script], { timeout, encoding: "utf8" }).stdout;
  };
  assert.equal(isTracked(""), "false\n");
  assert.equal(isTracked(`require("node:test")`), "true\n");
});
