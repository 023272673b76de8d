// The stack logger for Node.js, which loads it through NODE_OPTIONS. mod.rs describes its log.
//
// An ORM calls the driver many promises after the user's `await`. So each promise remembers the
// stack on which it was made, and a call without the user's frames has that of the promise whose
// reaction is running. Other callbacks inherit nothing, because a socket or a queue serves everyone.
'use strict'

const fs = require('fs')
const Module = require('module')
const net = require('net')
const path = require('path')
const { fileURLToPath } = require('url')
const { promiseHooks } = require('v8')
const { threadId } = require('worker_threads')

const FRAMES_MAX = 16
const SERVER_PORT = Number(process.env.ROWLOCK_STACK_LOGGER_PORT)

// The packages that send statements on behalf of their callers, or only pass calls on.
const INTERMEDIARIES = new Set(
  `.prisma @mikro-orm @prisma @sequelize bluebird denque drizzle-orm knex kysely mariadb mysql mysql2
  objection pg pg-cursor pg-pool pg-promise pg-protocol postgres retry-as-promised sequelize
  sequelize-pool slonik tarn tslib typeorm`.split(/\s+/),
)

// The files that hand a request to a handler. Their callers are middleware.
const DISPATCHERS = /\/node_modules\/(express\/lib\/router\/layer|router\/lib\/layer|koa-compose\/index)\.js$/

const ORMS = new Map([
  ['.prisma', 'prisma'],
  ['@mikro-orm', 'mikroorm'],
  ['@prisma', 'prisma'],
  ['@sequelize', 'sequelize'],
  ['drizzle-orm', 'drizzle'],
  ['knex', 'knex'],
  ['sequelize', 'sequelize'],
  ['typeorm', 'typeorm'],
])

// An origin is a stack, whether its frames are the user's own, the ORM that it calls, and the place in
// a package between the two. If one ORM is built on another, the outer one counts.
const UNKNOWN = { stack: [], isOwn: false }
const origins = new WeakMap()
const running = []

function callSites() {
  const { prepareStackTrace, stackTraceLimit } = Error
  Error.prepareStackTrace = (_, sites) => sites
  Error.stackTraceLimit = 100
  try {
    const holder = {}
    Error.captureStackTrace(holder)
    return Array.isArray(holder.stack) ? holder.stack : []
  } finally {
    Object.assign(Error, { prepareStackTrace, stackTraceLimit })
  }
}

const toPath = (name) => (name.startsWith('file:') ? fileURLToPath(name) : name)

// Returns the file and line that the user wrote. The line is 0 if it is unknown.
function place(name, line, column) {
  const file = toPath(name)
  if (file.includes('/node_modules/')) return [file, line]
  const entry = Module.findSourceMap(name)?.findEntry(line - 1, column - 1)
  if (entry?.originalSource) {
    return [path.resolve(path.dirname(file), toPath(entry.originalSource)), entry.originalLine + 1]
  }
  const isAsWritten = /\.[cm]?js$|\/[^./]*$/.test(file) || process.features.typescript === 'strip'
  return [file, isAsWritten ? line : 0]
}

function frameOf(site) {
  const name = site.getFileName()
  const [file, line] = place(name, site.getLineNumber(), site.getColumnNumber())
  const [, first] = place(name, site.getEnclosingLineNumber() ?? 1, site.getEnclosingColumnNumber() ?? 1)
  return [file, line, site.getFunctionName() || null, first]
}

function origin() {
  const inherited = running[running.length - 1] ?? UNKNOWN
  const own = []
  let packaged, orm, library
  for (const site of callSites()) {
    const name = site.getFileName() ?? ''
    if (name === __filename && site.getFunctionName() === 'resumed') break
    // A function that awaits the result need not be the one that asked for it.
    if (site.isAsync() && own.length === 0) break
    if (name === __filename || !/^(file:|\/)/.test(name)) continue
    if (DISPATCHERS.test(name)) break
    const frame = frameOf(site)
    const parts = frame[0].split('/node_modules/')
    const file = parts[parts.length - 1]
    const [dependency] = file.split('/')
    if (parts.length === 1) own.push(frame)
    else if (!INTERMEDIARIES.has(dependency)) {
      packaged ??= frame
      if (own.length === 0) library ??= `${file}:${frame[1]}`
    } else if (own.length === 0) orm = ORMS.get(dependency) ?? orm
  }
  if (own.length > 0) return { stack: own.slice(0, FRAMES_MAX), isOwn: true, orm, library }
  if (packaged && !inherited.isOwn) return { stack: [packaged], isOwn: false, orm, library }
  if (!orm && !library) return inherited
  return { ...inherited, orm: inherited.orm ?? orm, library: library ?? inherited.library }
}

let calls = 0

// Logs the beginning of a call, and returns a function that logs its end.
function begin(text, port, { stack, orm, library }) {
  const id = `${process.pid} ${threadId} ${calls++}`
  const log = (line) => fs.appendFileSync(path.join(__dirname, 'log'), `${JSON.stringify(line)}\n`)
  log({ id, text, port, stack, orm, library })
  return () => log({ id })
}

// The function to call when a promise is settled.
const endings = new WeakMap()

function wrap(prototype, name, wrapper) {
  const original = prototype?.[name]
  if (typeof original !== 'function') return
  prototype[name] = function (...args) {
    return wrapper.call(this, args, () => original.apply(this, args))
  }
}

function runFrom(saved, callback) {
  running.push(saved)
  try {
    return callback()
  } finally {
    running.pop()
  }
}

// A pool calls back from the stack of whoever releases a connection.
function keepOrigin(args, proceed) {
  const [callback, saved] = [args[0], origin()]
  if (typeof callback === 'function') {
    args[0] = function resumed(...results) {
      return runFrom(saved, () => callback.apply(this, results))
    }
  }
  return proceed()
}

// Prisma collects queries until the next tick. That tick has an origin if all of them share it.
const batches = new Set()

function watchTick(args, proceed) {
  const caller = callSites().find((site) => site.getFileName() !== __filename)
  if (!caller?.getFileName()?.includes('/node_modules/@prisma/')) return proceed()
  const [callback, batch] = [args[0], { origin: origin() }]
  batches.add(batch)
  args[0] = function resumed(...values) {
    batches.delete(batch)
    return runFrom(batch.origin, () => callback(...values))
  }
  return proceed()
}

function joinBatches({ stack, orm }) {
  for (const batch of batches) {
    if (orm === 'prisma' && `${stack}` !== `${batch.origin.stack}`) batch.origin = UNKNOWN
  }
}

function watchPgQuery(args, proceed) {
  const text = args[0]?.text ?? args[0]
  if (typeof text !== 'string' || args[0].submit || args[0].callback) return proceed()
  const end = begin([text], this.connection?.stream?.localPort, origin())
  const at = args.findIndex((argument) => typeof argument === 'function')
  if (at >= 0) {
    const callback = args[at]
    args[at] = function (...results) {
      end()
      return callback.apply(this, results)
    }
  }
  const result = proceed()
  if (at < 0 && result) endings.set(result, end)
  return result
}

function watchMysqlCommand([command], proceed) {
  const text = command?.sql ?? command?.query
  if (typeof text === 'string') command.once?.('end', begin([text], this.stream?.localPort, origin()))
  return proceed()
}

const WATCHERS = [
  [/\/pg\/lib\/client\.js$/, 'query', watchPgQuery],
  [/\/pg-pool\/index\.js$/, 'connect', keepOrigin],
  [/\/mysql2\/lib\/(base\/)?connection\.js$/, 'addCommand', watchMysqlCommand],
  [/\/mysql2\/lib\/(base\/)?pool\.js$/, 'getConnection', keepOrigin],
]

function watchModule([file], proceed) {
  const result = proceed()
  for (const [pattern, name, wrapper] of WATCHERS) {
    const prototype = pattern.test(file) && this.exports?.prototype
    if (prototype && Object.hasOwn(prototype, name)) wrap(prototype, name, wrapper)
  }
  return result
}

// The queries of postgres.js are promises. Those that are only fragments are never executed.
const unsent = new Set()

function watchWrite(_, proceed) {
  if (unsent.size > 0 && this.remotePort === SERVER_PORT) {
    for (const query of unsent) {
      if (!query.executed) continue
      unsent.delete(query)
      const text = [query.strings].flat()
      if (text.every((part) => typeof part === 'string')) {
        endings.set(query, begin(text, undefined, origins.get(query)))
      }
    }
  }
  return proceed()
}

if (promiseHooks) {
  process.setSourceMapsEnabled?.(true)
  wrap(Module.prototype, 'load', watchModule)
  wrap(net.Socket.prototype, 'write', watchWrite)
  wrap(process, 'nextTick', watchTick)
  promiseHooks.createHook({
    init(promise) {
      origins.set(promise, origin())
      joinBatches(origins.get(promise))
      if (promise.constructor?.name === 'Query') unsent.add(promise)
    },
    before: (promise) => void running.push(origins.get(promise) ?? UNKNOWN),
    after: () => void running.pop(),
    settled(promise) {
      unsent.delete(promise)
      endings.get(promise)?.()
    },
  })
}
