// Loaded into the server and the tests while a scan records them. It reports in the journal which route the
// application's router has matched for each request. `RouteMatch` in journal.rs describes such an entry.
//
// Express and Fastify are observed through the request, so it does not matter how they were loaded. Koa, hapi
// and Hono keep the route in an object of their own, and are found only if Node.js itself has loaded them, which
// is not the case in a bundle or under Jest.
'use strict'

const diagnostics = require('diagnostics_channel')
const { dirname, resolve } = require('path')
const { attempt, report } = require('./journal.cjs')

// The method and the URL with which each request has arrived. Routers and middleware change both.
const arrivals = new WeakMap()
const knownServers = new WeakSet()
const wrappedOwners = new WeakSet()

const subscribe = (channel, listener) => diagnostics.subscribe?.(channel, (message) => attempt(listener, message))

subscribe('http.server.request.start', ({ request, server }) => {
  arrivals.set(request, { method: request.method, target: request.url })
  observeExpress(request)
  observeHono()
  if (!knownServers.has(server)) observeLoadedFrameworks()
  knownServers.add(server)
})

subscribe('fastify.initialization', ({ fastify }) => {
  fastify.addHook('onRequest', (request, _reply, next) => {
    attempt(() => reportMatch(request.raw, request.routeOptions?.url, request.params))
    next()
  })
})

function reportMatch(request, pattern, parameters, mounts = []) {
  if (!pattern || !arrivals.has(request)) return
  report('route', {
    ...arrivals.get(request),
    pattern: typeof pattern === 'string' ? pattern : null,
    parameters: namedValues(parameters),
    mount_parameters: mounts.flatMap((mount) => mount.parameters),
  })
}

// Returns the pairs of a name and a value. It leaves out wildcards whose name is a number or `*`, or whose value
// is an array.
function namedValues(parameters) {
  return Object.entries(parameters ?? {}).filter(([name, value]) => !/^[\d*]/.test(name) && typeof value === 'string')
}

// Calls `listener` with each value that is assigned to a property. If the object does not have the
// property yet, it is not enumerable until the first assignment.
function onAssignment(object, name, listener) {
  let isOwn = Object.prototype.hasOwnProperty.call(object, name)
  let current = isOwn ? object[name] : undefined
  Object.defineProperty(object, name, {
    configurable: true,
    get() {
      // Express replaces the prototype of a request after this property has been defined.
      return isOwn ? current : Reflect.get(Object.getPrototypeOf(object) ?? {}, name, this)
    },
    set(value) {
      // An assignment to an object that inherits from this one must not change this one.
      if (this !== object && Object.prototype.isPrototypeOf.call(object, this)) {
        Reflect.defineProperty(this, name, { value, configurable: true, enumerable: true, writable: true })
        return
      }
      isOwn = true
      current = value
      Reflect.defineProperty(object, name, { enumerable: true })
      attempt(listener, value)
    },
  })
}

// Calls `listener` with each result of a method, if the method exists.
function onResult(owner, name, listener) {
  const original = owner?.[name]
  if (!original || wrappedOwners.has(owner)) return
  wrappedOwners.add(owner)
  owner[name] = function (...values) {
    const result = original.apply(this, values)
    attempt(listener, result)
    return result
  }
}

// Express does not keep the pattern at which a router is mounted. It extends `baseUrl` when it enters the router,
// at which time `params` has the parameters of that pattern, and shortens `baseUrl` again when it leaves.
function observeExpress(request) {
  let mounts = []
  onAssignment(request, 'baseUrl', (baseUrl) => {
    const length = baseUrl?.length ?? 0
    mounts = mounts.filter((mount) => mount.length <= length)
    if (length > (mounts.at(-1)?.length ?? 0)) mounts.push({ length, parameters: namedValues(request.params) })
  })
  onAssignment(request, 'route', (route) => reportMatch(request, route?.path, request.params, mounts))
}

function observeKoa(context) {
  onAssignment(context, 'routerPath', (pattern) => {
    // The router also assigns the paths of its middleware, which has no methods.
    const isRoute = context.matched?.some((layer) => layer.path === pattern && layer.methods.length > 0)
    if (isRoute) reportMatch(context.req, pattern, context.params)
  })
}

function observeHapi(request) {
  onAssignment(request, 'params', (parameters) => reportMatch(request.raw.req, request.route.path, parameters))
}

// Hooks into Koa and hapi if they have been loaded. Both are CommonJS modules, so they are in
// `require.cache` even if an ES module has imported them.
function observeLoadedFrameworks() {
  for (const [file, loaded] of Object.entries(require.cache)) {
    if (file.endsWith('/koa/lib/application.js')) onResult(loaded.exports.prototype, 'createContext', observeKoa)
    if (file.endsWith('/@hapi/hapi/lib/request.js')) onResult(loaded.exports, 'generate', observeHapi)
  }
}

let hasLookedForHono = false

// Makes Hono report the route of each request. Hono 4 has a CommonJS build inside the
// directory of its ES build, and Hono 5 has only the ES build.
// Hono is usually an ES module, and Node.js has no list of those. So this loads the module
// with Hono's `Context`, which gives the same class that the application has.
function observeHono() {
  if (hasLookedForHono) return
  hasLookedForHono = true
  for (const build of ['.', '..']) {
    const prototype = loadFromHono(`${build}/context.js`)?.Context?.prototype
    const original = Object.getOwnPropertyDescriptor(prototype ?? {}, 'req')?.get
    if (!original) continue
    // In Hono 5, this helper replaces the request's property `matchedRoutes`.
    const helper = loadFromHono(`${build}/helper/route/index.js`)
    const routesOf = (req) => req.matchedRoutes ?? helper?.matchedRoutes({ req })
    Object.defineProperty(prototype, 'req', {
      get() {
        const request = original.call(this)
        attempt(() => observeHonoRequest(request, routesOf))
        return request
      },
    })
  }
}

// Loads a file, given its path from Hono's main module. Returns undefined if the project does not have Hono, or
// if this version of Node.js cannot `require` an ES module.
function loadFromHono(file) {
  try {
    const paths = [dirname(process.argv[1] ?? '.'), process.cwd()]
    return require(resolve(dirname(require.resolve('hono', { paths })), file))
  } catch {
    return undefined
  }
}

// Hono advances `routeIndex` through the middleware and the handlers that match.
function observeHonoRequest(request, routesOf) {
  if (arrivals.has(request)) return
  const { pathname, search } = new URL(request.url)
  arrivals.set(request, { method: request.method, target: pathname + search })
  const reportCurrent = () => {
    const route = routesOf(request)?.[request.routeIndex]
    const isMiddleware = route?.method === 'ALL' && route.handler.length > 1
    if (route && !isMiddleware) reportMatch(request, route.path, request.param())
  }
  onAssignment(request, 'routeIndex', reportCurrent)
  reportCurrent()
}

module.exports = { observeHono }
