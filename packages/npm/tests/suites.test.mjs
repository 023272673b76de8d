// Tests what the user of `node --test` sees, by running it on a small project.
import assert from "node:assert/strict";
import { execSync, spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { test, timeout } from "./support.cjs";

const literal = (path) => JSON.stringify(fileURLToPath(new URL(path, import.meta.url)));

const SUITE = `
const { describe, it } = require("node:test");
const { assertHolds } = require(${literal("../index.js")});
const { WORKER = "worker.js", LOCK = "--lock", COUNT = "2" } = process.env;
describe("jobs", () => {
  it("run once", async () => {
    await new Promise((resolve) => setImmediate(resolve));
    await assertHolds({
      command: ["node", WORKER, LOCK],
      count: COUNT,
      setup: ${literal("../../../examples/drivers/schema.sql")},
      never: "SELECT id FROM job WHERE runs > 1",
      faults: "none",
      html: "own.html",
      options: ["--allow-outside-files"],
    });
  });
});`;
const BUG = { LOCK: "--no" };

/** Creates the project, and returns its directory and a function that runs its tests. */
function project(context) {
  const cwd = mkdtempSync(join(tmpdir(), "project-"));
  context.after(() => rmSync(cwd, { recursive: true }));
  writeFileSync(join(cwd, "jobs.test.js"), SUITE);
  writeFileSync(join(cwd, "worker.js"), `import(${literal("../../../examples/drivers/claim.js")});`);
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
  assert.match(run({ ...BUG, WORKER: "renamed.js" }), /was tried first/);
  assert.equal(readdirSync(join(cwd, "rowlock-regressions")).length, 1);

  const output = run({ WORKER: "renamed.js", COUNT: "3" });
  assert.match(output, /no longer applies[\s\S]*node --test --test-name-pattern=[\s\S]* pass 1\n/);
  execSync(output.match(/to delete it: (.*)/)[1]);
  assert.deepEqual(readdirSync(join(cwd, "rowlock-regressions")), []);
});
