'use strict'

// The sockets of the core. The host resolves names, and does TLS with its own CA certificates.

const net = require('node:net')
const tls = require('node:tls')

/** The kinds of events. src/socket.rs has the same numbers. */
const EVENTS = {
  connected: 0,
  secured: 1,
  data: 2,
  closed: 3,
  refused: 4,
  reset: 5,
  certificate: 6,
  failed: 7,
}
const KEEPALIVE_IDLE_TIME = 5000

/** Opens a socket. It calls `report(kind, bytesOrText)` for each event, but never during this call. */
function openSocket(host, port, isSecure, report) {
  let socket
  try {
    // The explicit option overrides NODE_TLS_REJECT_UNAUTHORIZED.
    const checked = { rejectUnauthorized: true, servername: net.isIP(host) ? undefined : host }
    socket = isSecure ? tls.connect({ host, port, ...checked }) : net.connect({ host, port })
  } catch (error) {
    queueMicrotask(() => report(EVENTS.failed, error.message))
    return undefined
  }
  socket.once('connect', () => {
    socket.setNoDelay(true)
    socket.setKeepAlive(true, KEEPALIVE_IDLE_TIME)
    report(EVENTS.connected)
  })
  socket.once('secureConnect', () => report(EVENTS.secured))
  socket.on('data', (bytes) => report(EVENTS.data, bytes))
  socket.on('error', (error) => report(kindOf(error), error.message || String(error.code)))
  socket.once('end', () => report(EVENTS.closed))
  socket.once('close', () => report(EVENTS.closed))
  // Only a call that waits keeps the process alive; see instance.js.
  socket.unref()
  return socket
}

function kindOf({ code, message }) {
  if (code === 'ECONNREFUSED') return EVENTS.refused
  if (code === 'ECONNRESET' || code === 'EPIPE') return EVENTS.reset
  return /cert|signature/i.test(`${code} ${message}`) ? EVENTS.certificate : EVENTS.failed
}

module.exports = { openSocket }
