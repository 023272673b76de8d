// Locates the `rowlock` executable.
"use strict";

const fs = require("node:fs");
const path = require("node:path");

/** The Rust target for each platform. Its executable is in the package `rowlock-PLATFORM`. */
const TARGETS = {
  "darwin-arm64": "aarch64-apple-darwin",
  "darwin-x64": "x86_64-apple-darwin",
  "linux-arm64": "aarch64-unknown-linux-gnu",
  "linux-x64": "x86_64-unknown-linux-gnu",
};

function isExecutable(file) {
  try {
    fs.accessSync(file, fs.constants.X_OK);
    return fs.statSync(file).isFile();
  } catch {
    return false;
  }
}

/**
 * Returns the absolute path of the executable in `ROWLOCK_BIN`, or else of that in the package for
 * this platform. Throws if there is none.
 */
function findBinary() {
  const override = process.env.ROWLOCK_BIN;
  if (override) {
    const directories = override.includes("/") ? [""] : (process.env.PATH ?? "").split(path.delimiter);
    // Under `npx`, the first `rowlock` on the PATH is cli.js, which would start itself forever.
    const found = directories
      .map((directory) => path.resolve(directory, override))
      .find((file) => isExecutable(file) && fs.realpathSync(file) !== path.join(__dirname, "cli.js"));
    if (!found) throw new Error(`ROWLOCK_BIN is ${override}, which is not a rowlock executable`);
    return found;
  }
  const platform = `${process.platform}-${process.arch}`;
  const unsupported = (name) =>
    new Error(
      `there is no rowlock executable for ${name}; use macOS, or Linux with glibc ` +
        "(such as WSL or a Debian image), or set ROWLOCK_BIN to one that you have built",
    );
  if (!(platform in TARGETS)) throw unsupported(platform);
  // Older package managers ignore `libc`, and install the package on Alpine too.
  if (process.platform === "linux" && fs.existsSync("/etc/alpine-release")) throw unsupported("Alpine Linux");
  try {
    return require.resolve(`rowlock-${platform}/rowlock`);
  } catch {
    throw new Error(
      `the package rowlock-${platform}, which contains the executable, is not installed; install ` +
        "rowlock again on this machine, with optional dependencies (`npm install --include=optional`). " +
        "If you have installed rowlock from a clone of its repository, set ROWLOCK_BIN to the executable " +
        "that you have built",
    );
  }
}

module.exports = { TARGETS, findBinary };
