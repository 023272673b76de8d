// Loaded into the tests of a scan through NODE_OPTIONS. Tests often start the application in their own
// process, as supertest does. Their connections to it then take a detour through the proxy, which
// proxy.rs describes. The same application still answers, so the mocks of the tests stay in effect.
'use strict'

const diagnostics = require('diagnostics_channel')
const http = require('http')
const net = require('net')

const PROXY_PORT = Number(process.env.ROWLOCK_HTTP_PORT)
const LOCAL_HOSTS = new Set(['localhost', '127.0.0.1', '0.0.0.0', '::1', '::'])
const servers = new Set()

const { listen } = http.Server.prototype
http.Server.prototype.listen = function (...parameters) {
  // An application that listens at PORT when it is imported would find the proxy there.
  const [first] = parameters
  if (Number(first?.port ?? first) === PROXY_PORT) {
    parameters[0] = typeof first === 'object' ? { ...first, port: 0 } : 0
  }
  servers.add(this)
  this.once('close', () => servers.delete(this))
  return listen.apply(this, parameters)
}

const { connect } = net.Socket.prototype
net.Socket.prototype.connect = function (...parameters) {
  // `net.connect`, which the HTTP clients call, passes its options and its callback as one array.
  const [options, callback] = parameters.flat()
  const own = [...servers].map((server) => server.address()).find((at) => at?.port === Number(options?.port))
  if (!own || !LOCAL_HOSTS.has(options.host ?? 'localhost')) return connect.apply(this, parameters)
  connect.call(this, { ...options, host: '127.0.0.1', family: 4, port: PROXY_PORT }, callback)
  this.write(`\0${own.address === '::1' ? '[::1]' : '127.0.0.1'}:${own.port}\n`)
  return this
}

// Fastify's `inject` imitates a request without a connection. It is sent again over a real one.
diagnostics.subscribe?.('fastify.initialization', ({ fastify }) => {
  fastify.addHook('onRequest', ({ raw }, reply, next) => {
    if (raw.httpVersionMajor > 1 || raw.socket instanceof net.Socket) return next()
    const imitation = reply.hijack().raw
    // Otherwise the application's `onResponse` hooks would run for both requests.
    const hooks = imitation.listeners('finish').find(({ name }) => name === 'onResFinished')
    if (hooks) imitation.off('finish', hooks)
    const server = http.createServer(fastify.routing).listen(0, '127.0.0.1', () => {
      const { method, headers, url, originalUrl: path = url } = raw
      const request = http.request({ port: server.address().port, agent: false, method, path, headers })
      request.on('response', (response) => {
        imitation.writeHead(response.statusCode, response.headers)
        response.pipe(imitation)
      })
      request.on('error', (error) => imitation.destroy(error)).on('close', () => server.close())
      raw.pipe(request)
    })
  })
})
