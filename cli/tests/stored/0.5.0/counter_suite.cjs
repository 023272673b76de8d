// A failing test for Node.js. Its argument is the path of the package `rowlock`.
"use strict";

const { assertHolds } = require(process.argv[2]);

assertHolds({
  command: ["python", "increment.py"],
  setup: "schema.sql",
  atEnd: "SELECT n FROM counter WHERE n <> 2",
  faults: "none",
});
