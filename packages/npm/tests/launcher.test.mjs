import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { test, timeout } from "./support.cjs";

const launcher = fileURLToPath(new URL("../cli.js", import.meta.url));
const options = (executable) => ({ env: { ...process.env, ROWLOCK_BIN: executable }, encoding: "utf8", timeout });
const run = (executable, ...args) => spawnSync(process.execPath, [launcher, ...args], options(executable));

test("the launcher ends as the executable does", () => {
  const exited = run("sh", "-c", 'echo "$0"; exit 3', "a b");
  assert.deepEqual([exited.status, exited.stdout], [3, "a b\n"]);
  assert.equal(run("sh", "-c", "kill -TERM $$").signal, "SIGTERM");
});

test("reports advise npx unless the installation is global", (context) => {
  const root = mkdtempSync(join(tmpdir(), "rowlock-"));
  context.after(() => rmSync(root, { recursive: true }));
  const [global, local] = ["bin", "node_modules/.bin"].map((name) => join(root, name));
  for (const directory of [global, local]) {
    mkdirSync(directory, { recursive: true });
    symlinkSync(launcher, join(directory, "rowlock"));
  }
  const advice = (PATH) => {
    const env = { PATH, ROWLOCK_BIN: "/bin/sh" };
    const args = [launcher, "-c", "echo $ROWLOCK_COMMAND"];
    return spawnSync(process.execPath, args, { env, encoding: "utf8", timeout }).stdout;
  };
  assert.deepEqual([global, `${local}:${global}`, root].map(advice), ["rowlock\n", "npx rowlock\n", "npx rowlock\n"]);
});

for (const signal of ["INT", "TERM", "HUP"]) {
  test(`the launcher passes on SIG${signal}`, async () => {
    // `cat` runs until Node.js closes its input, which happens when the launcher has exited.
    const script = `trap 'exit 7' ${signal}; exec 3<&0; cat <&3 & echo; wait`;
    const child = spawn(process.execPath, [launcher, "-c", script], options("sh"));
    await once(child.stdout, "data");
    child.kill(`SIG${signal}`);
    assert.deepEqual(await once(child, "exit"), [7, null]);
  });
}

test("a missing executable is explained, and is not a finding", () => {
  const windows = "--import=data:text/javascript,Object.defineProperty(process,'platform',{value:'win32'})";
  for (const [result, message] of [
    [run(""), /^error: the package rowlock-\w+-\w+, .* is not installed.* set ROWLOCK_BIN/],
    [run(launcher), /^error: ROWLOCK_BIN is .*, which is not a rowlock executable/],
    [spawnSync(process.execPath, [windows, launcher], options("")), /^error: there is no .* for win32-/],
  ]) {
    assert.match(result.stderr, message);
    assert.equal(result.status, 4);
  }
});
