'use strict'

// One instance of the WebAssembly module, with its sockets and its timer. src/lib.rs is the other
// side of this interface.

const { clearTimeout, setTimeout } = require('node:timers')
const { openSocket } = require('./socket.js')

/** The longest time between two turns. Timers can't wait as long as the core may want to. */
const MAX_DELAY = 60_000

/** True if I/O is only allowed in the request that has begun it, and so not in a finalizer. */
const IS_WORKER = globalThis.navigator?.userAgent === 'Cloudflare-Workers'

// The fake timers of a test framework must not stop the clock of the leases.
const now = performance.now.bind(performance)
const encoder = new TextEncoder()
const decoder = new TextDecoder()

class Instance {
  #exports
  #listener
  #sockets = new Map()
  /** The ids of the calls in flight. The value is true if a call keeps the process alive. */
  #calls = new Map()
  #awaited = 0
  /** The handles that the next turn frees. */
  #collected = []
  #timer
  #reply
  #panic
  #registry = new FinalizationRegistry((it) => this.#free(it))

  /** The error of all calls after a panic, which ends the instance. */
  failure

  /** `listener` has the functions `ended({ id, value, error })` and `warn({ isBug, message })`. */
  constructor(module, listener) {
    this.#listener = listener
    this.#exports = new WebAssembly.Instance(module, this.#imports(module)).exports
    this.#exports.start()
  }

  /** Makes a call and returns its value. Throws its error, as plain data. */
  call(name, ...args) {
    const json = JSON.stringify({ [name]: args })
    const { value, error } = this.#enter('call', json) ?? { error: this.failure }
    if (error !== undefined) throw error
    return value
  }

  /** Begins a call that waits. The listener gets its result under `id`. */
  begin(id, isAwaited, name, ...args) {
    this.call(name, id, ...args)
    this.#calls.set(id, isAwaited)
    if (isAwaited) this.#awaited += 1
    this.turn()
  }

  /** Frees a handle once `owner` has been collected. */
  own(owner, handle) {
    this.#registry.register(owner, handle)
  }

  /** Runs the core's tasks until they all wait, and sets the timer for the next turn. */
  turn() {
    for (const handle of this.#collected.splice(0)) this.#enter('call', `{"free":[${handle}]}`)
    const { ended = [], delay = null } = this.#enter('turn') ?? {}
    for (const outcome of ended) this.#end(outcome)
    // The timer is set again in each turn, because a Worker's timer ends with its request.
    clearTimeout(this.#timer)
    if (delay === null && this.#awaited === 0) return
    this.#timer = setTimeout(() => this.turn(), Math.ceil(Math.min(delay ?? MAX_DELAY, MAX_DELAY)))
    if (this.#awaited === 0) this.#timer.unref?.()
  }

  #end(outcome) {
    if (this.#calls.get(outcome.id)) this.#awaited -= 1
    this.#calls.delete(outcome.id)
    this.#listener.ended(outcome)
  }

  #free(handle) {
    this.#collected.push(handle)
    if (!IS_WORKER) this.turn()
  }

  /** Calls an export, and returns its reply. Returns nothing if the instance has failed. */
  #enter(name, input, ...args) {
    if (this.failure !== undefined) return undefined
    try {
      if (input !== undefined) {
        const bytes = typeof input === 'string' ? encoder.encode(input) : input
        this.#bytes(this.#exports.input(bytes.length), bytes.length).set(bytes)
      }
      this.#exports[name](...args)
      return this.#reply
    } catch (trap) {
      this.#fail(this.#panic ?? trap.message)
      return undefined
    } finally {
      this.#reply = undefined
    }
  }

  /** Ends all calls and connections. The leases are lost, and end with their ttl on the server. */
  #fail(reason) {
    const message = `a bug in fencelock has ended this client, please report it: ${reason}`
    this.failure = { code: 'INTERNAL', message }
    for (const socket of this.#sockets.values()) socket?.destroy()
    this.#sockets.clear()
    for (const [id, isAwaited] of this.#calls) {
      // The other calls wait for the loss of a lease.
      this.#end({ id, error: isAwaited ? this.failure : { code: 'LOST', message } })
    }
    clearTimeout(this.#timer)
  }

  #bytes(address, length) {
    return new Uint8Array(this.#exports.memory.buffer, address >>> 0, length)
  }

  #text(address, length) {
    return decoder.decode(this.#bytes(address, length))
  }

  #imports(module) {
    const fillRandom = (address, length) => crypto.getRandomValues(this.#bytes(address, length))
    const host = {
      now,
      unix_time: () => Date.now(),
      fill_random: fillRandom,
      reply: (...json) => {
        this.#reply = JSON.parse(this.#text(...json))
      },
      warn: (isBug, ...text) => this.#listener.warn({ isBug, message: this.#text(...text) }),
      panicked: (...text) => {
        this.#panic = this.#text(...text)
      },
      socket_open: (id, address, length, port, isSecure) => {
        const report = (kind, input = '') => {
          this.#enter('socket_event', input, id, kind)
          this.turn()
        }
        this.#sockets.set(id, openSocket(this.#text(address, length), port, isSecure, report))
      },
      socket_write: (id, ...bytes) => this.#sockets.get(id)?.write(this.#bytes(...bytes).slice()),
      socket_close: (id) => {
        this.#sockets.get(id)?.destroy()
        this.#sockets.delete(id)
      },
    }
    // Rust's standard library imports much of WASI, but only calls these two functions.
    const wasi = {
      'insecure-seed': (result) => fillRandom(result, 16),
      'get-environment': (result) => this.#bytes(result, 8).fill(0),
    }
    const imports = { host }
    for (const { module: group, name } of WebAssembly.Module.imports(module)) {
      imports[group] ??= {}
      imports[group][name] ??= wasi[name] ?? (() => missing(`${group} ${name}`))
    }
    return imports
  }
}

function missing(name) {
  throw new Error(`the host has no ${name}`)
}

module.exports = { Instance }
