// Runs the `rowlock` command and starts the browser. The script `test` sets the environment.
"use strict";

const { spawnSync } = require("node:child_process");
const { mkdtempSync, rmSync } = require("node:fs");
const { tmpdir } = require("node:os");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const { chromium } = require("playwright-core");
const { timeout } = require("../../packages/npm/tests/support.cjs");

const directory = mkdtempSync(path.join(tmpdir(), "rowlock-browser-"));
process.on("exit", () => rmSync(directory, { recursive: true }));
let reports = 0;

/** Runs the command and returns its output. Exit status 1 is a violation, not an error. */
function rowlock(...args) {
  const { status, stdout, stderr, error } = spawnSync(process.env.ROWLOCK, args, { encoding: "utf8", timeout });
  if (status !== 0 && status !== 1) throw error ?? new Error(`rowlock ${args.join(" ")}\n${stdout}${stderr}`);
  return stdout;
}

/** Runs the command with `--html`, and returns the report's path and URL, and the output. */
function report(command, ...args) {
  const file = path.join(directory, `${++reports}.html`);
  const output = rowlock(command, "--html", file, ...args);
  return { file, url: pathToFileURL(file).href, output };
}

const launch = () => chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu"], timeout });

module.exports = { directory, launch, report, rowlock };
