// Tests the script that a scan loads into Node.js tests, with a stand-in for its proxy.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import { createRequire } from "node:module";
import net from "node:net";
import { tmpdir } from "node:os";
import { after, beforeEach } from "node:test";
import { test } from "./support.cjs";

const require = createRequire(new URL("../../../examples/", import.meta.url));
const { connect } = net.Socket.prototype;
let detours;
beforeEach(() => void (detours = 0));

const proxy = net.createServer(async (client) => {
  const [data] = await once(client, "data");
  const [line, port] = data.toString().match(/^\0.*:(\d+) .*\n/);
  detours += 1;
  const server = connect.call(new net.Socket(), Number(port), "127.0.0.1");
  server.write(data.subarray(line.length));
  client.pipe(server).pipe(client);
});
await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
const { port } = proxy.address();
process.env.ROWLOCK_HTTP_PORT = port;
const directory = mkdtempSync(`${tmpdir()}/rowlock-`);
const journal = (process.env.ROWLOCK_JOURNAL = `${directory}/journal`);
beforeEach(() => writeFileSync(journal, ""));
after(() => rmSync(directory, { recursive: true }));
require("../wire/program/src/http/detour.cjs");

async function serve(port, answer) {
  const server = http.createServer(async (_, response) => response.setHeader("Connection", "close").end(await answer()));
  await once(server.listen(port, "127.0.0.1").unref(), "listening");
  return server.address().port;
}

const get = async (port) => (await fetch(`http://127.0.0.1:${port}`)).text();

test("a server at PORT answers through the proxy, and calls a stub directly", async () => {
  const stub = await serve(0, () => "paid");
  await serve(port, () => get(stub));
  assert.deepEqual([await get(port), detours], ["paid", 1]);
});

test("inject keeps its address, and its malformed requests", async () => {
  const app = require("fastify")().post("/", ({ ip }) => ip);
  const inject = (headers) => app.inject({ method: "POST", url: "/", payload: {}, remoteAddress: "10.1.1.1", headers });
  assert.equal((await inject({})).body, "10.1.1.1");
  assert.equal((await inject({ price: "5\n" })).statusCode, 200);
  assert.equal((await inject({ "net price": "5" })).statusCode, 200);
  assert.equal((await inject({ "content-length": "9" })).statusCode, 400);
  assert.deepEqual([detours, entries("error")], [1, []]);
});

test("inject is recorded with headers outside ASCII, which the application gets unchanged", async () => {
  const app = require("fastify")().post("/", ({ headers }) => `${headers.name} ${headers.price}`);
  const response = await app.inject({ method: "POST", url: "/", payload: {}, headers: { name: "Zoë", price: "5 €" } });
  assert.deepEqual([response.body, detours], ["Zoë 5 €", 1]);
});

const entries = (type) =>
  readFileSync(journal, "utf8")
    .split("\n")
    .filter(Boolean)
    .map((line) => JSON.parse(line))
    .filter((entry) => entry.type === type);

test("a call with a Request is reported with its last Response, but the application's own requests are not", async () => {
  const stub = await serve(0, () => "paid");
  const handle = async (request) => {
    assert.equal(entries("request").length, 1);
    const name = await new Request(request).text();
    await fetch(new Request(`http://127.0.0.1:${stub}`));
    const inner = await new Response(name);
    return new Response(inner.body, { status: 201, headers: { "Set-Cookie": "sid=1" } });
  };
  const response = await handle(new Request("http://shop.test/users?a=1", { method: "POST", body: "Zoë" }));
  assert.deepEqual([await response.text(), "then" in response, entries("request").length], ["Zoë", false, 1]);
  const { request, reply } = entries("response").at(-1);
  const headers = [
    ["content-type", "text/plain;charset=UTF-8"],
    ["host", "shop.test"],
  ];
  assert.deepEqual(request, ["POST", "/users?a=1", headers, "Zoë"]);
  assert.deepEqual(reply, [201, ["sid=1"]]);
});

test("concurrent calls get their own responses", async () => {
  const handle = async ({ url }) => new Response(null, { status: await Number(url.slice(-3)) });
  await Promise.all([200, 409].map((status) => handle(new Request(`http://shop.test/${status}`))));
  const pairs = entries("response").map(({ request, reply }) => `${request[1]} ${reply[0]}`);
  assert.deepEqual(pairs, ["/200 200", "/409 409"]);
});

const lastMatch = () => {
  const { target, mount_parameters, pattern } = entries("route").at(-1);
  return [target, mount_parameters, pattern];
};

test("Express reports its route with the parameters of the routers that lead to it", async () => {
  const express = require("express");
  const tags = express.Router().post("/tags/:tag", ({ baseUrl, route }, response) => response.send(baseUrl + route.path));
  const app = express().use("/:unrelated", express.Router()).use("/teams/:team", tags);
  const { text } = await require("supertest")(app).post("/teams/blue/tags/new?a=1");
  assert.equal(text, "/teams/blue/tags/:tag");
  assert.deepEqual(lastMatch(), ["/teams/blue/tags/new?a=1", [["team", "blue"]], "/tags/:tag"]);
});

test("Fastify reports its route with the prefix of its plugin", async () => {
  const app = require("fastify")().register(async (team) => team.post("/tags/:tag", () => ""), { prefix: "/:team" });
  await app.inject({ method: "POST", url: "/blue/tags/new" });
  assert.deepEqual(lastMatch(), ["/blue/tags/new", [], "/:team/tags/:tag"]);
});

for (const load of ["require", "import"]) {
  test(`Hono reports its route with the prefix of its group, when it is loaded with ${load}`, () => {
    const script = `Promise.resolve(${load}("hono")).then(async ({ Hono }) => {
      const tags = new Hono().post("/tags/:tag", (c) => c.text(c.req.param("tag")));
      const app = new Hono().use("/blue/*", (_, next) => next()).route("/:team", tags);
      for (const path of ["/red/tags/old", "/blue/tags/new?a=1", "/blue/none"]) await app.request(path, { method: "POST" });
    })`;
    const cwd = new URL("../../../examples/", import.meta.url);
    execFileSync(process.execPath, ["--require=../wire/program/src/http/detour.cjs", "--input-type=commonjs", "-e", script], { cwd });
    const routes = entries("route").map(({ target, pattern }) => `${target} ${pattern}`);
    const expected = ["/red/tags/old /:team/tags/:tag", "/blue/tags/new?a=1 /:team/tags/:tag"];
    assert.deepEqual([routes, entries("error")], [expected, []]);
  });
}

function fail() {
  throw new RangeError("injected\nsecret");
}

/** Asserts that the journal has one error, with the test file, the place and the first line of its message. */
function assertReported() {
  const messages = entries("error").map(({ message }) => message);
  assert.equal(messages.length, 1, messages.join("\n"));
  assert.match(
    messages[0],
    /could not record a test of .*detour.test.mjs \(RangeError at detour.cjs:\d+: injected\); this is a bug in Rowlock; please report it$/,
  );
}

test("a server listens although the hook of listen fails", (t) => {
  // The error must name the test file even if a test of a command line has replaced the arguments.
  const { argv } = process;
  process.argv = ["node", "cli.js"];
  t.after(() => void (process.argv = argv));
  const server = http.createServer();
  server.once = fail;
  server.listen(0);
  assert.ok(server.listening);
  server.close();
  assertReported();
});

test("a client connects although the hook of connect fails", async (t) => {
  let requests = 0;
  const server = http.createServer((_, response) => response.end(`${++requests}`));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address();
  t.after(() => server.close().closeAllConnections());
  t.mock.method(server, "address", fail);
  assert.deepEqual([await get(port), requests, detours], ["1", 1, 0]);
  assertReported();
});

test("the errors of listen and connect themselves reach the test, and are not reported", () => {
  assert.throws(() => http.createServer().listen(-1), { code: "ERR_SOCKET_BAD_PORT" });
  assert.throws(() => net.connect(-1), { code: "ERR_SOCKET_BAD_PORT" });
  assert.deepEqual(entries("error"), []);
});

for (const [moment, sabotage] of [
  ["checked", (raw) => (raw.headers.odd = { toString: fail })],
  ["sent again", (raw) => Object.defineProperty(raw, "originalUrl", { get: fail })],
]) {
  test(`inject reaches the application once if the request cannot be ${moment}`, async () => {
    let requests = 0;
    // Fastify calls this before any hook.
    const genReqId = (raw) => {
      sabotage(raw);
      return "1";
    };
    const app = require("fastify")({ genReqId }).post("/", ({ body }) => `${body.name} ${++requests}`);
    const response = await app.inject({ method: "POST", url: "/", payload: { name: "Ann" } });
    assert.deepEqual([response.body, detours], ["Ann 1", 0]);
    assertReported();
  });
}

test("a Request is created although its hook fails", () => {
  class Odd extends Request {
    get headers() {
      return fail();
    }
  }
  assert.equal(new Odd("http://shop.test/").method, "GET");
  assertReported();
});

test("a Response is returned although its hook fails", async () => {
  const handle = async () => Object.defineProperty(new Response("done"), "status", { get: fail });
  assert.equal(await (await handle(new Request("http://shop.test/"))).text(), "done");
  assertReported();
});

test("a Request is recorded if its class has a URL of its own, as in Next.js", () => {
  class NextRequest extends Request {
    #url = "http://shop.test/";
    get url() {
      return this.#url;
    }
  }
  new NextRequest("http://shop.test/");
  assert.deepEqual([entries("request").length, entries("error")], [1, []]);
});
