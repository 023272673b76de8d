#!/usr/bin/env node
// Runs the `rowlock` executable, and ends with the same exit code or signal.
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

/**
 * Returns `rowlock` or `npx rowlock`, whichever works in the user's shell, for the commands that a
 * report suggests. A `rowlock` in node_modules/.bin does not count, because only npx and npm
 * scripts add that directory to the PATH.
 */
function shellCommand() {
  const directories = (process.env.PATH ?? "").split(delimiter);
  const found = directories.find((directory) => existsSync(join(directory, "rowlock")));
  return found && basename(dirname(found)) !== "node_modules" ? "rowlock" : "npx rowlock";
}

let child;
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) {
  // Signals are forwarded, except for Ctrl-C in a terminal, which the executable receives itself. A
  // second SIGINT would end it without a report.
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
  // If a signal has ended the executable, it is raised again below. The exit code 128 + N is the
  // fallback for a signal that Node.js ignores, such as SIGPIPE.
  process.exitCode = code ?? 128 + constants.signals[signal];
  if (signal) {
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  }
});
