// packages/npm/test compiles this file, and does not run it.
import { type Result, RowlockError, assertHolds, assertNoViolation, assertViolated, check } from "../index.js";

const result: Result = await check({ command: ["node", "worker.js"], setup: new URL("file:///schema.sql") });
await assertHolds({ command: "node app.js", requests: [{ method: "POST", path: "/", body: { id: 1 } }] });
await assertViolated({ command: "./worker", never: ["SELECT 1"], signal: AbortSignal.timeout(1) }, result.property);
(await assertNoViolation({ command: "./worker", enqueue: "SELECT {n}", handled: "job {n} handled", faults: "crash", budget: "unlimited" })).live?.jobs satisfies number | undefined;
new RowlockError() satisfies Error;

// @ts-expect-error The command is required.
await check({ setup: "schema.sql" });
// @ts-expect-error The name is `atEnd`.
await check({ command: "./worker", at_end: "SELECT 1" });
// @ts-expect-error There is no such verdict.
result.verdict === "passed";
