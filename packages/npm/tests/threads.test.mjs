import { assertHolds } from "../index.js";
import { test } from "./support.cjs";

const supervised = { skip: process.platform !== "linux" && "needs the supervisor" };

/** Requires that a program holds which runs `code`, and then increments a counter. */
function assertHoldsAfter(code) {
  const program = `(async () => {
    ${code}
    const db = new (require("pg").Client)(process.env.DATABASE_URL);
    await db.connect();
    await db.query("UPDATE counter SET n = n + 1");
    await db.end();
  })()`;
  return assertHolds({
    cwd: new URL("../../../examples/", import.meta.url),
    command: ["node", "-e", program],
    rows: "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)",
    atEnd: "SELECT n FROM counter WHERE n <> 2",
    faults: "none",
  });
}

test("an event loop that polls does not freeze a sleeping thread", supervised, async () => {
  await assertHoldsAfter(`
    const flags = new Int32Array(new SharedArrayBuffer(8));
    const sleeper = "const flags = require('node:worker_threads').workerData; Atomics.wait(flags, 1, 0, 1); flags[0] = 1";
    new (require("node:worker_threads").Worker)(sleeper, { eval: true, workerData: flags });
    while (!Atomics.load(flags, 0)) await new Promise(setImmediate);`);
});

test("V8 need not sleep to measure the speed of the processor", supervised, async () => {
  await assertHoldsAfter(`
    const text = require("node:fs").readFileSync("/sys/devices/system/cpu/cpu0/tsc_freq_khz", "utf8");
    require("node:assert").equal(Number(text), 2_000_000);`);
});
