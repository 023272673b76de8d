// Packs `rowlock` and a package for each of the given executables. packages/release/pack calls this.
//
// Usage: node packages/npm/pack.js VERSION DIRECTORY TARGET=EXECUTABLE...
//
// The version and the dependencies on the platforms' packages are added here, so that package.json
// does not repeat Cargo.toml. The checked-in package.json is marked as private, so that it cannot
// be published without them.
"use strict";

const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const { tmpdir } = require("node:os");
const path = require("node:path");
const { TARGETS } = require("./binary.js");
const { private: _, ...source } = require("./package.json");

const [version, directory, ...executables] = process.argv.slice(2);
const { GITHUB_SERVER_URL: server, GITHUB_REPOSITORY: name } = process.env;
const repository = server && name ? { type: "git", url: `git+${server}/${name}.git` } : undefined;

/**
 * Runs `npm pack` on a temporary directory that has `manifest` as its package.json, the licenses,
 * and the files that `fill` copies into it.
 */
function pack(manifest, fill) {
  const root = fs.mkdtempSync(path.join(tmpdir(), "rowlock-npm-"));
  try {
    fill(root);
    for (const license of ["LICENSE-APACHE", "LICENSE-MIT"]) {
      fs.copyFileSync(path.join(__dirname, "../..", license), path.join(root, license));
    }
    fs.writeFileSync(path.join(root, "package.json"), JSON.stringify({ ...manifest, version, repository }, null, 2));
    const destination = `--pack-destination=${path.resolve(directory)}`;
    execFileSync("npm", ["pack", "--loglevel=warn", destination], { cwd: root, stdio: "inherit" });
  } finally {
    fs.rmSync(root, { recursive: true });
  }
}

const optionalDependencies = {};
for (const argument of executables) {
  const [target, executable] = argument.split(/=(.*)/);
  const platform = Object.keys(TARGETS).find((key) => TARGETS[key] === target);
  if (!platform) throw new Error(`binary.js has no platform for ${target}`);
  const [os, cpu] = platform.split("-");
  const manifest = {
    name: `rowlock-${platform}`,
    description: `The executable of the package rowlock for ${target}`,
    license: source.license,
    os: [os],
    cpu: [cpu],
    libc: os === "linux" ? ["glibc"] : undefined,
    // Otherwise Yarn leaves the executable in a zip file.
    preferUnplugged: true,
  };
  pack(manifest, (root) => fs.copyFileSync(executable, path.join(root, "rowlock")));
  optionalDependencies[manifest.name] = version;
}
const filter = (file) => path.basename(file) !== "node_modules";
pack({ ...source, optionalDependencies }, (root) => {
  fs.cpSync(__dirname, root, { recursive: true, filter });
  if (!repository) return;
  // The guides are not part of the package, so the README links to them in the repository.
  const readme = path.join(root, "README.md");
  fs.writeFileSync(readme, fs.readFileSync(readme, "utf8").replaceAll("](../../", `](${server}/${name}/blob/v${version}/`));
});
