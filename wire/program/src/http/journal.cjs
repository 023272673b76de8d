// Writes the journal, which journal.rs describes, for the hooks of detour.cjs and routes.cjs.
//
// No error of a hook may reach a test. Each hook does its own work within `attempt`, and calls the
// function that it wraps outside of it, so that function runs exactly once and its errors pass unchanged.
'use strict'

const { existsSync, openSync, readlinkSync, writeSync } = require('fs')
const { basename } = require('path')
const { isMainThread, threadId } = require('worker_threads')

const JOURNAL = process.env.ROWLOCK_JOURNAL
const ownThread = () => (existsSync('/proc/thread-self') ? basename(readlinkSync('/proc/thread-self')) : threadId)
const WORKER = isMainThread ? `${process.pid}` : `${process.pid}.${ownThread()}`
// Bound here, since tests replace it by a mock.
const { stringify } = JSON
const SCRIPT = process.argv[1] ?? 'Node.js'

let journal

function report(type, details) {
  // Unlike `appendFileSync`, these call no function of `fs` on which a test may spy.
  journal ??= openSync(JOURNAL, 'a')
  writeSync(journal, `${stringify({ type, worker: WORKER, ...details })}\n`)
}

// Returns the result of `work`. If that throws, it returns undefined, and the scan is incomplete.
function attempt(work, ...values) {
  try {
    return work(...values)
  } catch (error) {
    reportError(error)
  }
}

// Maps the description of each error to whether it has been written to the journal.
const errors = new Map()
process.once('exit', flushErrors)

function reportError(error) {
  const message =
    `Rowlock could not record a test of ${SCRIPT} (${describe(error)}); ` +
    'this is a bug in Rowlock; please report it'
  if (!errors.has(message)) errors.set(message, false)
  flushErrors()
}

function flushErrors() {
  try {
    for (const [message, isWritten] of errors) {
      // The journal accepts only valid Unicode.
      if (!isWritten) report('error', { message: Buffer.from(message).toString() })
      errors.set(message, true)
    }
  } catch {
    // The journal cannot be opened while a test mocks the file system, so this runs again at the exit.
  }
}

// Returns a text such as `TypeError at rowlock.cjs:12: Invalid URL`.
function describe(error) {
  try {
    const line = `${error.stack}`.split(`${__dirname}/`)[1]?.match(/^[\w.]+:\d+/)
    const place = line ? ` at ${line[0]}` : ''
    return `${error.name ?? 'Error'}${place}: ${`${error.message ?? error}`.split('\n')[0]}`
  } catch {
    return 'an unknown error'
  }
}

module.exports = { WORKER, attempt, report, reportError }
