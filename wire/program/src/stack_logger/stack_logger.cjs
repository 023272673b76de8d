// The stack logger for Node.js, which loads it through NODE_OPTIONS. mod.rs and sqlite.rs describe its logs.
//
// By the time that an ORM calls the driver, the user's code is no longer on the stack, because many
// promises lie in between. So the logger records the stack on which each promise was created. A
// call with no frame of the user's code gets the stack of the promise whose callback is running.
// Other callbacks inherit no stack, because a socket or a queue is shared by unrelated callers.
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
const SQLITE_PATH = process.env.ROWLOCK_STACK_LOGGER_SQLITE

// The packages that send statements on behalf of their callers, or only pass calls on.
const INTERMEDIARIES = new Set(
  `.prisma @mikro-orm @prisma @sequelize better-sqlite3 bluebird denque drizzle-orm knex kysely mariadb
  mysql mysql2 objection pg pg-cursor pg-pool pg-promise pg-protocol postgres retry-as-promised
  sequelize sequelize-pool slonik sqlite sqlite3 tarn tslib typeorm`.split(/\s+/),
)

// The files of web frameworks that pass a request to a handler. A reported stack ends at them,
// because their callers are only middleware.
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

// An origin describes where a call comes from. It has the frames (`stack`), whether they are in the
// user's own code (`isOwn`), the ORM that they call (`orm`), and the place in an installed package
// between the user's code and the ORM (`library`), with the frames in such packages (`libraryStack`).
// If one ORM is built on another, the outer one counts.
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

// Returns the directory of the installed package that contains a file, if one does.
const packageOf = (file) => /^.*\/node_modules\/(@[^/]+\/)?[^/]+\//.exec(file)?.[0]

// The installed package whose script has been started, if any. It is the application, and not a library.
let application
try {
  application = packageOf(require.resolve(process.argv[1]))
} catch {
  // There is no script, as with `node --eval`.
}

const isInApplication = (file) => application !== undefined && packageOf(file) === application

function origin() {
  const inherited = running[running.length - 1] ?? UNKNOWN
  const own = []
  // The frames in the installed package `application`. They are used only if the stack has no frame
  // of the user's own code, because that package may merely launch the user's code.
  const installed = []
  const libraryStack = []
  let packaged, orm, library
  for (const site of callSites()) {
    const name = site.getFileName() ?? ''
    if (name === __filename && site.getFunctionName() === 'resumed') break
    // Stop at the first asynchronous frame unless the caller has already been found, because the
    // function that awaits a result need not be the one that started the query.
    const awaitsApplication = installed.length > 0 && isInApplication(toPath(name))
    if (site.isAsync() && own.length === 0 && !awaitsApplication) break
    if (name === __filename || !/^(file:|\/)/.test(name)) continue
    if (DISPATCHERS.test(name)) break
    const frame = frameOf(site)
    const parts = frame[0].split('/node_modules/')
    const file = parts[parts.length - 1]
    const [dependency] = file.split('/')
    if (parts.length === 1) own.push(frame)
    else if (!INTERMEDIARIES.has(dependency)) {
      packaged ??= frame
      if (isInApplication(packaged[0]) && isInApplication(frame[0])) installed.push(frame)
      if (own.length === 0) library ??= `${file}:${frame[1]}`
      if (own.length === 0 && libraryStack.length < FRAMES_MAX) libraryStack.push(frame)
    } else if (own.length === 0) orm = ORMS.get(dependency) ?? orm
  }
  if (own.length > 0) return { stack: own.slice(0, FRAMES_MAX), isOwn: true, orm, library, libraryStack }
  if (packaged && !inherited.isOwn) {
    if (installed.length > 0) return { stack: installed.slice(0, FRAMES_MAX), isOwn: false, orm }
    return { stack: [packaged], isOwn: false, orm, library, libraryStack }
  }
  if (!orm && !library) return inherited
  return { ...inherited, orm: inherited.orm ?? orm, ...(library && { library, libraryStack }) }
}

let calls = 0
const nextId = () => `${process.pid} ${threadId} ${calls++}`
const log = (line, file = 'log') => fs.appendFileSync(path.join(__dirname, file), `${JSON.stringify(line)}\n`)

// Logs the beginning of a call, and returns a function that logs its end.
function begin(text, port, { stack, orm, library, libraryStack }) {
  const id = nextId()
  log({ id, text, port, stack, orm, library, library_stack: libraryStack })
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

// Makes the callback for getting a pooled connection keep the origin of the code that asked for the
// connection. A pool calls it from the stack of whichever code releases a connection.
function keepOrigin(args, proceed) {
  const [callback, saved] = [args[0], origin()]
  if (typeof callback === 'function') {
    args[0] = function resumed(...results) {
      return runFrom(saved, () => callback.apply(this, results))
    }
  }
  return proceed()
}

// Prisma collects queries and sends them together in the next tick. These are the batches that have
// not been sent yet. A batch keeps its origin only if all of its queries have the same stack.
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

// The names of SQLite's result codes, numbered from 1 (SQLite documentation, "Result and Error Codes").
const PRIMARY_CODES = `ERROR INTERNAL PERM ABORT BUSY LOCKED NOMEM READONLY INTERRUPT IOERR CORRUPT NOTFOUND
  FULL CANTOPEN PROTOCOL EMPTY SCHEMA TOOBIG CONSTRAINT MISMATCH MISUSE NOLFS AUTH FORMAT RANGE NOTADB`.split(/\s+/)
const EXTENDED_CODES = {
  BUSY: 'RECOVERY SNAPSHOT TIMEOUT'.split(' '),
  LOCKED: 'SHAREDCACHE VTAB'.split(' '),
  CONSTRAINT: 'CHECK COMMITHOOK FOREIGNKEY FUNCTION NOTNULL PRIMARYKEY TRIGGER UNIQUE VTAB ROWID PINNED DATATYPE'.split(' '),
}

// Replaces lone surrogates, which would make the log unreadable.
const validText = (text) => Buffer.from(text).toString()

// node:sqlite gives the number of a result code, and the packages give its name. An extended code that
// is not listed above becomes its primary code.
function sqliteError(error) {
  const [, primary, extension] = /^SQLITE_([A-Z]+)_?(.*)/.exec(error?.code) ?? []
  const numberOf = (name, names = []) => names.indexOf(name) + 1
  const code = numberOf(primary, PRIMARY_CODES) + 256 * numberOf(extension, EXTENDED_CODES[primary])
  const message = String(error?.message).replace(`${error?.code}: `, '')
  return { code: error?.errcode ?? (code || null), message: validText(message) }
}

function sqliteArgument(value) {
  if (value === null) return 'null'
  if (typeof value === 'number' || typeof value === 'bigint') return { number: String(value) }
  if (typeof value === 'string') return { text: validText(value) }
  return value instanceof Uint8Array ? { blob: [...value] } : 'unknown'
}

// The drivers take values, arrays of values, and an object with the values of named parameters.
function sqliteArguments(args) {
  const positional = []
  const named = {}
  for (const argument of args.flat()) {
    if (Object.prototype.toString.call(argument) === '[object Object]') {
      // Reading a property in the usual way could call a getter of the program.
      for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(argument))) {
        named[validText(name)] = sqliteArgument(value)
      }
    } else if (typeof argument !== 'function') positional.push(sqliteArgument(argument))
  }
  return { positional, named }
}

// Logs the beginning of a statement, and returns a function that logs one of the following outcomes.
function beginSqlite(sql, args) {
  const id = nextId()
  const { stack, orm, library, libraryStack } = origin()
  const call = { stack, orm, library, library_stack: libraryStack }
  log({ id, event: 'begin', sql: validText(sql), ...sqliteArguments(args), ...call }, 'sqlite-log')
  return (outcome) => log({ id, ...outcome }, 'sqlite-log')
}

const ended = () => ({ event: 'end' })
const endedWithCount = (result) => ({ event: 'end', rows: Number(result?.changes) })
const failed = (error) => ({ event: 'end', error: sqliteError(error) })
const withdrawn = () => ({ event: 'withdraw' })

// The methods that run a prepared statement, each with a function from its result to its outcome.
const EXECUTIONS = Object.entries({ run: endedWithCount, get: ended, all: ended })

// Whether each connection leads to SQLITE_PATH.
const checkedConnections = new WeakMap()

// The text and the bound values of each prepared statement on the database at SQLITE_PATH.
const preparedStatements = new WeakMap()

// Returns whether `file` is the database at SQLITE_PATH. If the driver does not report the file of
// a connection, `file` is undefined, and the connection is assumed to be to that database.
function isCheckedFile(file) {
  if (file === undefined) return true
  try {
    const name = file.startsWith('file:') ? decodeURIComponent(file.slice('file:'.length).split('?')[0]) : file
    if (path.resolve(name) === SQLITE_PATH) return true
    const [opened, checked] = [name, SQLITE_PATH].map((each) => fs.statSync(each, { bigint: true }))
    return opened.dev === checked.dev && opened.ino === checked.ino
  } catch {
    return false
  }
}

// Wraps a method of a connection whose first argument is SQL, for the connections to SQLITE_PATH.
function wrapConnection(prototype, name, fileOf, wrapper) {
  wrap(prototype, name, function (args, proceed) {
    if (!checkedConnections.has(this)) checkedConnections.set(this, isCheckedFile(fileOf(this)))
    return checkedConnections.get(this) && typeof args[0] === 'string' ? wrapper(args, proceed) : proceed()
  })
}

// Wraps a method of the prepared statements on the database at SQLITE_PATH. The wrapper also gets
// the statement's entry in `preparedStatements`.
function wrapStatement(prototype, name, wrapper) {
  wrap(prototype, name, function (args, proceed) {
    const prepared = preparedStatements.get(this)
    return prepared ? wrapper(prepared, args, proceed) : proceed()
  })
}

function runBlocking(sql, args, proceed, outcomeOf) {
  const finish = beginSqlite(sql, args)
  try {
    const result = proceed()
    finish(outcomeOf(result))
    return result
  } catch (error) {
    finish(failed(error))
    throw error
  }
}

const watchedIterators = new WeakSet()

// A statement runs when its iterator is asked for the first row. A query takes no lock after that, but
// outside a transaction, a write with RETURNING commits when its iterator ends.
function watchIterate({ sql, bound }, args, proceed) {
  const iterator = proceed()
  // The iterators of better-sqlite3 are frozen, so their prototype is wrapped.
  const owner = Object.hasOwn(iterator, 'next') ? iterator : Object.getPrototypeOf(iterator)
  preparedStatements.set(iterator, { sql, bound: bound ?? args, hasRun: false })
  if (watchedIterators.has(owner)) return iterator
  watchedIterators.add(owner)
  for (const name of ['next', 'return']) {
    wrapStatement(owner, name, (prepared, _, step) => {
      const isFirst = name === 'next' && !prepared.hasRun
      prepared.hasRun = true
      if (!isFirst && /^\s*select\b/i.test(prepared.sql)) return step()
      return runBlocking(prepared.sql, prepared.bound, step, isFirst ? ended : withdrawn)
    })
  }
  return iterator
}

// Watches node:sqlite, or the native classes of better-sqlite3, which its `transaction` and `pragma` use too.
function watchBlockingSqlite(Database, Statement, fileOf) {
  wrapConnection(Database?.prototype, 'exec', fileOf, ([sql], proceed) => runBlocking(sql, [], proceed, ended))
  wrapConnection(Database?.prototype, 'prepare', fileOf, ([sql], proceed) => {
    const statement = runBlocking(sql, [], proceed, withdrawn)
    preparedStatements.set(statement, { sql })
    return statement
  })
  wrapStatement(Statement?.prototype, 'bind', (prepared, args, proceed) => {
    const result = proceed()
    prepared.bound = args
    return result
  })
  wrapStatement(Statement?.prototype, 'iterate', watchIterate)
  for (const [name, outcomeOf] of EXECUTIONS) {
    wrapStatement(Statement?.prototype, name, ({ sql, bound }, args, proceed) =>
      runBlocking(sql, bound ?? args, proceed, outcomeOf),
    )
  }
}

// No hook sees the import of a built-in module, so node:sqlite is loaded before the program. Its warning
// that it is experimental must not reach a program that does not use it.
function watchBuiltinSqlite() {
  const { emitWarning } = process
  process.emitWarning = () => {}
  try {
    const sqlite = process.getBuiltinModule?.('node:sqlite')
    watchBlockingSqlite(sqlite?.DatabaseSync, sqlite?.StatementSync, (database) => database.location?.())
  } finally {
    process.emitWarning = emitWarning
  }
}

// Logs a call of the package sqlite3, which is in progress until its callback, the last of `args`, is called.
function runWithCallback(finish, args, proceed, outcomeOf) {
  const callback = typeof args[args.length - 1] === 'function' ? args.pop() : undefined
  args.push(function (...results) {
    const [error] = results
    finish(error ? failed(error) : outcomeOf(this))
    if (callback) return callback.apply(this, results)
    // This is what the package does without a callback.
    if (error) this.emit('error', error)
  })
  try {
    return proceed()
  } catch (error) {
    finish(failed(error))
    throw error
  }
}

// Watches the methods of the package sqlite3 that take SQL and call back once. Its prepared statements
// are left out, because they drop their callbacks if the preparation fails.
function watchCallbackSqlite(Database) {
  const fileOf = (database) => database.filename
  for (const [name, outcomeOf] of [...EXECUTIONS, ['exec', ended]]) {
    wrapConnection(Database?.prototype, name, fileOf, (args, proceed) => {
      // `exec` looks for a callback only in its second argument, so drop any other arguments before
      // the callback is wrapped.
      if (name === 'exec') args.length = args[1] === undefined ? 1 : 2
      return runWithCallback(beginSqlite(args[0], args.slice(1)), args, proceed, outcomeOf)
    })
  }
}

function watchSqliteModule([file], proceed) {
  const result = proceed()
  if (file.endsWith('/better_sqlite3.node')) {
    watchBlockingSqlite(this.exports.Database, this.exports.Statement, (database) => database.name)
  } else if (file.endsWith('/sqlite3/lib/sqlite3.js')) watchCallbackSqlite(this.exports.Database)
  return result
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

// The queries of postgres.js that have been created and not sent yet. Each is a promise. One that
// is only a fragment of another query is never executed.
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
  if (SQLITE_PATH) {
    wrap(Module.prototype, 'load', watchSqliteModule)
    watchBuiltinSqlite()
  }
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
