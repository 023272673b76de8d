// Loaded into the tests of a scan through NODE_OPTIONS. Tests often start the application in their own
// process, as supertest does. Their connections to it then take a detour through the proxy, which
// proxy.rs describes. The same application still answers, so the mocks of the tests stay in effect.
// What cannot take that detour is reported in the journal, which journal.rs describes.
'use strict'

const { AsyncLocalStorage } = require('async_hooks')
const diagnostics = require('diagnostics_channel')
const { once } = require('events')
const { readFileSync } = require('fs')
const http = require('http')
const net = require('net')
const { WORKER, attempt, report, reportError } = require('./journal.cjs')
const { observeHono } = require('./routes.cjs')

const PROXY_PORT = Number(process.env.ROWLOCK_HTTP_PORT)
const LOCAL_HOSTS = new Set(['localhost', '127.0.0.1', '0.0.0.0', '::1', '::'])
// Each server, and the port that it has asked for.
const servers = new Map()
// Bound here, since tests replace them by mocks.
const { createServer, request: sendRequest } = http

// Marks the code that runs while a server handles a request. An HTTP call that the application
// makes then, as to a stub of a payment service, is part of that request, and must not be recorded
// as another one.
const handling = new AsyncLocalStorage()
const { emit, listen } = http.Server.prototype
http.Server.prototype.emit = function (event, ...values) {
  const proceed = () => emit.call(this, event, ...values)
  return event === 'request' ? handling.run(true, proceed) : proceed()
}

http.Server.prototype.listen = function (...parameters) {
  attempt(() => {
    // If the application listens at PORT when it is imported, it would collide with the proxy,
    // which has that port. So it gets a free port instead.
    const [first] = parameters
    servers.set(this, Number(first?.port ?? first))
    if (servers.get(this) === PROXY_PORT) {
      parameters[0] = typeof first === 'object' ? { ...first, port: 0 } : 0
    }
    this.once('close', () => servers.delete(this))
  })
  return listen.apply(this, parameters)
}

const { connect } = net.Socket.prototype
net.Socket.prototype.connect = function (...parameters) {
  const route = attempt(chooseRoute, this, parameters)
  const result = connect.apply(this, route?.parameters ?? parameters)
  if (route?.greeting) attempt(() => this.write(route.greeting))
  return result
}

// Redirects a connection to a server of this process. Returns the new `parameters` of `connect` and, if they
// lead to the proxy, the `greeting` that tells it the real address. For other connections, returns undefined.
function chooseRoute(socket, parameters) {
  // `net.connect`, which the HTTP clients call, passes its options and its callback as one array.
  const [options, callback] = parameters.flat()
  const isWanted = ([server, asked]) => [server.address()?.port, asked].some((port) => port === Number(options?.port))
  const own = [...servers].find(isWanted)?.[0].address()
  if (!own || !LOCAL_HOSTS.has(options.host ?? 'localhost')) {
    // This may be a connection to the database. Reporting its port lets the scan attribute its
    // statements to this test worker, and not to the workers that run other tests at the same time.
    const reportPort = () => socket.localPort && report('connection', { port: socket.localPort })
    socket.prependOnceListener('connect', () => attempt(reportPort))
    return undefined
  }
  if (handling.getStore()) return { parameters: [{ ...options, port: own.port }, callback] }
  return {
    parameters: [{ ...options, host: '127.0.0.1', family: 4, port: PROXY_PORT }, callback],
    greeting: `\0${own.address === '::1' ? '[::1]' : '127.0.0.1'}:${own.port} ${WORKER}\n`,
  }
}

// Returns whether a request from Fastify's `inject` can be sent over a real connection. A test may
// inject a malformed request on purpose, such as one with an invalid header or a wrong length.
function isSendable({ headers, _lightMyRequest: { payload } }) {
  const length = payload?.pipe ? undefined : Buffer.byteLength(payload ?? '')
  return (
    Object.keys(headers).every((name) => /^[\w!#$%&'*+.^`|~-]+$/.test(name)) &&
    Object.values(headers).every((value) => /^[\t -~\x80-\uffff]*$/.test(value)) &&
    (length === undefined || length === Number(headers['content-length'] ?? length))
  )
}

// Node.js sends each character of a header as one byte, and refuses those that do not fit.
const inUtf8 = (value) => Buffer.from(String(value)).toString('latin1')

// Returns the owner of the IPv4 socket that connects two ports of 127.0.0.1. See proc_net(5).
function findSocket(localPort, remotePort) {
  const isAt = (address, port) => /^(0100007F|7F000001):/.test(address) && parseInt(address.slice(9), 16) === port
  // A reading can skip a socket while others change.
  for (let reading = 0; reading < 3; reading++) {
    for (const line of readFileSync('/proc/net/tcp', 'latin1').split('\n')) {
      const [, local, remote, , , , , user, , inode] = line.trim().split(/ +/)
      if (isAt(local, localPort) && isAt(remote, remotePort)) return { user: Number(user), isOpen: inode !== '0' }
    }
  }
}

// Returns whether the current user owns the other end of a connection. It also returns true on a
// system that does not report the owners of sockets, such as macOS. This is the same rule as in
// `PrivateListener` in listener.rs. The only expected client is the proxy.
function isOwnUser({ remoteAddress, remotePort, localPort }) {
  if (remoteAddress !== '127.0.0.1') return false
  try {
    const client = findSocket(remotePort, localPort)
    if (client) return client.isOpen && client.user === process.geteuid()
    // The socket is not in the table. Accept it only if the table is empty, because a system that
    // does report its sockets would at least list the listener.
    return !readFileSync('/proc/net/tcp', 'latin1').trim().includes('\n')
  } catch (error) {
    if (error.code === 'ENOENT') return true
    reportError(error)
    return false
  }
}

// Fastify's `inject` simulates a request without a connection, which the proxy would not see. So
// this hook intercepts each injected request, and sends it over a real connection instead.
diagnostics.subscribe?.('fastify.initialization', ({ fastify }) => {
  const onRequest = ({ raw }, reply, next) => {
    const isWanted = attempt(() => raw._lightMyRequest && !handling.getStore() && isSendable(raw))
    const server = isWanted && attempt(createInjectionServer, fastify, raw)
    if (!server) return next()
    // If something fails before `resend` has taken over the reply, Fastify can still handle the
    // injected request in the usual way.
    once(server, 'listening').then(() => resend(server, raw, reply)).catch((error) => {
      reportError(error)
      server.close()
      next()
    })
  }
  attempt(() => fastify.addHook('onRequest', onRequest))
})

// Returns the headers whose values change when they are sent.
const nonAsciiHeaders = (raw) => Object.entries(raw.headers).filter(([, value]) => inUtf8(value) !== String(value))

// Starts a server that passes one injected request to the application.
function createInjectionServer(fastify, raw) {
  const given = Object.fromEntries(nonAsciiHeaders(raw))
  const { remoteAddress } = raw.socket
  const server = createServer((request, response) => {
    // The application gets the values that the test has given.
    attempt(() => Object.assign(request.headers, given))
    fastify.routing(request, response)
  })
  server.on('connection', (socket) => {
    if (!isOwnUser(socket)) return socket.destroy()
    attempt(() => Object.defineProperty(socket, 'remoteAddress', { value: remoteAddress }))
  })
  return server.listen(0, '127.0.0.1')
}

// Sends an injected request to the `server` from `createInjectionServer`, and passes the response
// to the test as the reply to its injection.
function resend(server, raw, reply) {
  const { method, url, originalUrl: path = url } = raw
  const headers = { ...raw.headers }
  for (const [name, value] of nonAsciiHeaders(raw)) headers[name] = inUtf8(value)
  const imitation = reply.raw
  const hooks = imitation.listeners('finish').find(({ name }) => name === 'onResFinished')
  const request = sendRequest({ port: server.address().port, agent: false, method, path, headers })
  reply.hijack()
  // Otherwise the application's `onResponse` hooks would run for both requests.
  if (hooks) imitation.off('finish', hooks)
  request.on('response', (response) => {
    attempt(() => imitation.writeHead(response.statusCode, response.headers))
    response.pipe(imitation)
  })
  request.on('error', (error) => imitation.destroy(error)).on('close', () => server.close())
  raw.pipe(request)
}

// Hono, Next.js and others are tested by calling a function from a `Request` to a `Response`. That function
// is not known, so a call is taken to begin when a `Request` is created, and to end when a `Response` is
// last returned through a promise in its asynchronous context.
const calling = new AsyncLocalStorage()
const returned = new WeakSet()
let callCount = 0

// These concern the transfer of a message, as in call.rs.
const TRANSFER_HEADERS = /^(accept-encoding|connection|content-length|expect|keep-alive|transfer-encoding)$/

function beginCall(Request, request, input) {
  // The getter of a subclass, such as `NextRequest`, works only once its constructor has finished.
  const url = new URL(Reflect.get(Request.prototype, 'url', request))
  const outer = calling.getStore()
  // The application makes copies of its request, and requests to other services.
  const isNested = outer && !outer.hasResponse && (input?.method || outer.origin !== url.origin)
  if (isNested || handling.getStore()) return
  observeHono()
  const headers = [...request.headers].filter(([name]) => !TRANSFER_HEADERS.test(name))
  if (!request.headers.has('host')) headers.push(['host', url.host])
  const call = { number: callCount++, origin: url.origin, head: [request.method, url.pathname + url.search, headers] }
  if (request.body) {
    const decode = (bytes) => (call.body = new TextDecoder('utf-8', { fatal: true }).decode(bytes))
    call.reading = request.clone().arrayBuffer().then(decode)
    call.reading = call.reading.catch(() => {}).then(() => (call.reading = undefined))
  } else {
    call.body = ''
  }
  calling.enterWith(call)
  report('request', { call: call.number })
}

function endCall(response) {
  const call = calling.getStore()
  // Only a response that has been fetched has a URL.
  if (!call || returned.has(response) || response.url) return
  returned.add(response)
  call.hasResponse = true
  const reply = [response.status, response.headers.getSetCookie?.() ?? []]
  const send = () => {
    const request = [...call.head, call.body ?? '']
    report('response', { call: call.number, request, is_text: call.body !== undefined, reply })
  }
  if (call.reading) call.reading.then(() => attempt(send))
  else send()
}

function observeRequests(Request) {
  // When a promise is resolved with a `Response`, it reads the property `then` of that value, which
  // shows that the response is being returned. A proxy in the prototype chain sees that read.
  // Unlike a getter, it does not make the property exist.
  const get = (target, key, receiver) => {
    if (key === 'then') attempt(endCall, receiver)
    return Reflect.get(target, key, receiver)
  }
  Object.setPrototypeOf(Response.prototype, new Proxy({}, { get }))
  const construct = (target, parameters, newTarget) => {
    const request = Reflect.construct(target, parameters, newTarget)
    attempt(beginCall, Request, request, parameters[0])
    return request
  }
  const observed = new Proxy(Request, { construct })
  Request.prototype.constructor = observed
  return observed
}

// Node.js loads the Fetch API when it is first used, which is slow. So `Request` is wrapped only
// when the program first accesses it.
const original = Object.getOwnPropertyDescriptor(globalThis, 'Request')
if (original?.configurable) {
  const set = (value) => {
    Object.defineProperty(globalThis, 'Request', { value, writable: true, configurable: true })
    return value
  }
  let observed
  const get = () => {
    if (!observed) {
      const Request = original.value ?? original.get.call(globalThis)
      observed = attempt(observeRequests, Request) ?? Request
    }
    return set(observed)
  }
  Object.defineProperty(globalThis, 'Request', { get, set, configurable: true })
}
