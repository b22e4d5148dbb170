'use strict'

// Takes the place of the Node binding's native module, with the same classes and functions.
//
// Each Redis client has its own instance of the module, so the end of a Worker's request, or a
// panic, leaves nothing behind in other clients. All `memory:` clients share one instance.

const { setImmediate } = require('node:timers')
const { Instance } = require('./instance.js')

/** One of this many results waits for the event loop. A loop of calls would otherwise starve it. */
const RESULTS_PER_YIELD = 64

let resultCount = 0
let compiled
let shared
let lastCallId = 0

/** The functions that turn the results of calls in flight into objects, by call id. */
const wrappers = new Map()
const queue = { ended: [], warnings: [], onWake: undefined }

const listener = {
  ended({ id, value, error }) {
    const wrap = wrappers.get(id)
    wrappers.delete(id)
    const isObject = wrap !== undefined && error === undefined && value !== null
    const outcome = { id, error, value: isObject ? wrap(value) : value }
    resultCount += 1
    if (resultCount % RESULTS_PER_YIELD === 0) setImmediate(enqueue, queue.ended, outcome)
    else enqueue(queue.ended, outcome)
  },
  warn: (warning) => enqueue(queue.warnings, warning),
}

function enqueue(list, entry) {
  if (queue.ended.length + queue.warnings.length === 0) queueMicrotask(queue.onWake)
  list.push(entry)
}

function sharedInstance() {
  if (shared === undefined || shared.failure) shared = new Instance(compiled, listener)
  return shared
}

/** Begins a call and returns its id. `wrap` converts its value. */
function begin(instance, call, { wrap, isAwaited = true } = {}) {
  lastCallId += 1
  const id = lastCallId
  if (wrap !== undefined) wrappers.set(id, wrap)
  try {
    instance.begin(id, isAwaited, ...call)
  } catch (error) {
    wrappers.delete(id)
    throw error
  }
  return id
}

function rejectBlocking(isBlocking, fix) {
  if (!isBlocking) return
  throw { code: 'UNSUPPORTED', message: `WebAssembly has no blocking calls; use \`${fix}\`` }
}

/** Returns a time as a text, because JSON has neither NaN nor Infinity. */
function time(milliseconds) {
  return milliseconds?.toString()
}

class Bridge {
  constructor(onWake) {
    queue.onWake = onWake
  }

  drain() {
    return { ended: queue.ended.splice(0), warnings: queue.warnings.splice(0) }
  }
}

/** An object inside an instance. */
class Handle {
  constructor(instance, handle) {
    Object.assign(this, { instance, handle })
    instance.own(this, handle)
  }

  call(name, ...args) {
    return this.instance.call(name, this.handle, ...args)
  }

  /** Makes a call for a getter, which never throws. */
  read(name, afterFailure) {
    try {
      return this.call(name)
    } catch {
      return afterFailure
    }
  }

  begin(name, args = [], options = {}) {
    return begin(this.instance, [name, this.handle, ...args], options)
  }

  /** Starts a transaction under this lock or lease. */
  fence(timeout, evictStale) {
    return new Fence(this.instance, this.call('fence', time(timeout), evictStale))
  }
}

function connect(_, isBlocking, url, options) {
  rejectBlocking(isBlocking, 'await connect()')
  // The core ignores whitespace and invisible marks before a URL, and rejects other characters.
  const instance = /^\W*memory:/i.test(url) ? sharedInstance() : new Instance(compiled, listener)
  const wrap = (handle) => new Client(instance, handle)
  return begin(instance, ['connect', url, options], { wrap })
}

class Client extends Handle {
  lock(names, options) {
    const { name, handle } = this.call('lock', names, options)
    return Object.assign(new Lock(this.instance, handle), { name })
  }

  resume(_, ...args) {
    return this.begin('resume', args, { wrap: (fields) => new Lease(this.instance, fields) })
  }

  inspect(_, name) {
    return this.begin('inspect', [name])
  }

  list() {
    return this.begin('list')
  }

  guarantees() {
    return this.begin('guarantees')
  }

  stats() {
    return this.call('stats')
  }

  forceRelease(_, name) {
    return this.begin('forceRelease', [name])
  }

  forceReleaseLease(_, name, token) {
    return this.begin('forceReleaseLease', [name, token])
  }

  close(_, isBlocking, force) {
    if (this.instance.failure) throw { code: 'CLOSED', message: 'the client is closed' }
    const id = this.begin('close', [force])
    // The call continues anyway, so that no wait and no connection is left.
    rejectBlocking(isBlocking, 'await client.close()')
    return id
  }

  get closed() {
    return this.read('isClosed', true)
  }
}

class Cancel {
  /** Cancels the acquire that has replaced this method. */
  cancel() {}
}

class Lock extends Handle {
  acquire(_, isBlocking, timeout, cancel, trace) {
    rejectBlocking(isBlocking, 'await lock.acquire()')
    const id = this.#beginWait('acquire', [time(timeout), trace])
    if (cancel !== undefined) {
      cancel.cancel = () => {
        if (!this.instance.failure) this.instance.call('cancel', id)
        this.instance.turn()
      }
    }
    return id
  }

  tryAcquire(_, isBlocking, trace) {
    rejectBlocking(isBlocking, 'await lock.tryAcquire()')
    return this.#beginWait('tryAcquire', [trace])
  }

  #beginWait(name, args) {
    return this.begin(name, args, { wrap: (fields) => new Lease(this.instance, fields) })
  }
}

class Lease extends Handle {
  constructor(instance, { handle, tokens, ...fields }) {
    super(instance, handle)
    Object.assign(this, fields)
    this.tokens = tokens.map(([name, token]) => [name, BigInt(token)])
    this.token = this.tokens[0][1]
  }

  #state() {
    return this.read('state', { held: false, lost: true })
  }

  get held() {
    return this.#state().held
  }

  reportHeld() {
    return this.read('reportHeld', false)
  }

  enterBlock() {
    this.read('enterBlock')
  }

  get lost() {
    return this.#state().lost
  }

  get remaining() {
    return this.read('remaining', 0)
  }

  check() {
    this.call('check')
  }

  renew(_, ttl) {
    return this.begin('renew', [time(ttl)])
  }

  detach() {
    return this.begin('detach')
  }

  release(_, isBlocking, endsBlock) {
    const id = this.begin(endsBlock ? 'endBlock' : 'release')
    // The call continues anyway, so that the lock doesn't stay held.
    rejectBlocking(isBlocking, 'await lease.release()')
    return id
  }

  /** Releases a lease in the background, because its caller has cancelled the acquire. */
  discard() {
    if (this.instance.failure) return
    this.call('skipMinHold')
    this.begin('release')
  }

  ended() {
    return this.begin('ended', [], { isAwaited: false })
  }
}

class Fence extends Handle {
  timeLeft() {
    return this.call('timeLeft')
  }

  poolTimeout() {
    return this.call('poolTimeout')
  }

  throwError(failure) {
    this.call('throwError', failure)
  }

  checkJoin(dialect) {
    return this.call('checkJoin', dialect)
  }

  write(lease, dialect, start) {
    return this.call('write', lease.handle, dialect, start)
  }

  verify() {
    return this.call('verify')
  }

  finish() {
    if (!this.instance.failure) this.call('finish')
  }

  executed(value) {
    return this.call('executed', value?.toWellFormed())
  }

  failed(sqlstate, code, message) {
    const known = Number.isSafeInteger(code) ? code : undefined
    return this.call('failed', sqlstate, known, message.toWellFormed())
  }
}

module.exports = {
  Bridge,
  Cancel,
  connect,
  checkTimeout: (timeout) => sharedInstance().call('checkTimeout', time(timeout)),
  optionKinds: () => new Instance(compiled, listener).call('optionKinds'),
  /** Does nothing. A release would need the event loop, which no longer runs at exit. */
  beginExit() {},
  /** Sets the compiled module. The entry of each host calls this. */
  load(module) {
    compiled = module
  },
}
