// Gives every Node.js test a time limit, and marks the long ones.
"use strict";

const runner = require("node:test");

/** The time limit in milliseconds. Pass it to `spawnSync` too, because no timer can interrupt that. */
const timeout = 1000 * Number(process.env.ROWLOCK_TEST_TIMEOUT ?? 600);

/** The options of a test that runs only with ROWLOCK_FULL_TESTS=1. */
const long = { skip: (process.env.ROWLOCK_FULL_TESTS ?? "0") === "0" && "long" };

// The runner's own option `timeout` fails a test, but the process then goes on waiting for whatever
// hangs. This timer ends the process, also if a hook hangs or a test has left a socket open.
let activity = `The setup of ${process.argv[1]}`;
const timer = setTimeout(() => {
  console.error(`${activity} has not ended within ${timeout / 1000} seconds.`);
  process.exit(1);
}, timeout).unref();

function begin(description) {
  activity = description;
  timer.refresh();
}

/** Defines a test as `node:test` does: `test(name, body)` or `test(name, options, body)`. */
function test(name, ...rest) {
  const body = rest.pop();
  const [options] = rest;
  return runner.test(name, options, async (context) => {
    begin(`The test "${name}"`);
    try {
      await body(context);
    } finally {
      begin(`The cleanup after the test "${name}"`);
    }
  });
}

module.exports = { long, test, timeout };
