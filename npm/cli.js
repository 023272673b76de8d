#!/usr/bin/env node
// Runs the `rowlock` executable, and ends as it does.
"use strict";

const { spawn } = require("node:child_process");
const { existsSync } = require("node:fs");
const { constants } = require("node:os");
const { basename, delimiter, dirname, join } = require("node:path");
const { isatty } = require("node:tty");
const { findBinary } = require("./binary.js");

/** The exit code of `rowlock` for a problem with the environment. 1 would mean a finding. */
const ENVIRONMENT = 4;

function fail(error) {
  console.error(`error: ${error.message}`);
  process.exit(ENVIRONMENT);
}

/** Returns how the user's shell can run Rowlock. npx and npm scripts add node_modules/.bin to its PATH. */
function shellCommand() {
  const directories = (process.env.PATH ?? "").split(delimiter);
  const found = directories.find((directory) => existsSync(join(directory, "rowlock")));
  return found && basename(dirname(found)) !== "node_modules" ? "rowlock" : "npx rowlock";
}

let child;
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) {
  // A terminal sends Ctrl-C to the executable too, and a second one would end it without a report.
  const isShared = signal === "SIGINT" && [0, 1, 2].some(isatty);
  process.on(signal, () => isShared || child.kill(signal));
}
try {
  const env = { ...process.env, ROWLOCK_COMMAND: shellCommand() };
  child = spawn(findBinary(), process.argv.slice(2), { stdio: "inherit", env });
} catch (error) {
  fail(error);
}
child.on("error", fail);
child.on("exit", (code, signal) => {
  // The number is for a signal that Node.js ignores, such as SIGPIPE.
  process.exitCode = code ?? 128 + constants.signals[signal];
  if (signal) {
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  }
});
