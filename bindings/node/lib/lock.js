'use strict'

const { addAbortListener } = require('node:events')
const { inspect } = require('node:util')
const native = require('./native.js')
const check = require('./arguments.js')
const { bridge, call, callSync } = require('./calls.js')
const { Lease, leaseSource, releaseAtEnd, using } = require('./lease.js')
const { activeTrace, link } = require('./tracing.js')

const ACQUIRE_OPTIONS = { timeout: check.number, signal: check.signal }
const ACQUIRE_SYNC_OPTIONS = { timeout: check.number }
/** Other libraries' attempts take a timeout, which must not be dropped silently. */
const NO_OPTIONS = {}

/** A distributed lock. See index.d.ts next to this file. */
class Lock {
  #native
  #client
  #names
  #options

  constructor(key, native, client, names, options) {
    check.internal(key, 'Lock', '(await connect(url)).lock(name)')
    this.#native = native
    this.#client = client
    this.#names = names
    this.#options = options
  }

  get name() {
    return this.#native.name
  }

  async acquire(options) {
    const { timeout, signal } = check.options(options, ACQUIRE_OPTIONS)
    if (signal !== undefined) return this.#acquireUnless(timeout, signal)
    return new Lease(check.INTERNAL, await this.#acquireNative(timeout), this.#client)
  }

  async #acquireNative(timeout, cancel) {
    const trace = activeTrace()
    const begin = () => this.#native.acquire(bridge(), false, timeout, cancel, trace)
    const lease = await call(begin)
    link(lease)
    return lease
  }

  async #acquireUnless(timeout, signal) {
    callSync(() => native.checkTimeout(timeout))
    if (signal.aborted) throw signal.reason
    const cancel = new native.Cancel()
    // `onabort` belongs to the user, and another listener could suppress an ordinary listener.
    const listener = addAbortListener(signal, () => cancel.cancel())
    let lease
    try {
      lease = await this.#acquireNative(timeout, cancel)
    } catch (error) {
      throw signal.aborted ? signal.reason : error
    } finally {
      listener[Symbol.dispose]()
    }
    if (signal.aborted) {
      lease.discard()
      throw signal.reason
    }
    return new Lease(check.INTERNAL, lease, this.#client)
  }

  async tryAcquire(options) {
    check.options(options, NO_OPTIONS)
    const lease = await call(() => this.#native.tryAcquire(bridge(), false, activeTrace()))
    return lease === null ? null : new Lease(check.INTERNAL, lease, this.#client)
  }

  acquireSync(options) {
    const { timeout } = check.options(options, ACQUIRE_SYNC_OPTIONS)
    const trace = activeTrace()
    const lease = callSync(() => this.#native.acquire(bridge(), true, timeout, undefined, trace))
    link(lease)
    return new Lease(check.INTERNAL, lease, this.#client)
  }

  tryAcquireSync(options) {
    check.options(options, NO_OPTIONS)
    const lease = callSync(() => this.#native.tryAcquire(bridge(), true, activeTrace()))
    return lease === null ? null : new Lease(check.INTERNAL, lease, this.#client)
  }

  async using(body, options) {
    if (typeof body !== 'function') check.wrongType(body, 'body', 'a function')
    return using(await this.acquire(options), body)
  }

  async transaction(target, body, options) {
    return require('./fence/index.js').transaction(this.#source(), target, body, options)
  }

  /** Returns this lock as a source of leases. fence/index.js describes the members. */
  #source() {
    return {
      label: `lock ${JSON.stringify(this.name)}`,
      names: this.#names,
      client: this.#client,
      native: this.#native,
      acquire: async (timeout, signal) =>
        leaseSource(await this.acquire({ timeout, signal }), { endsWithCall: true }),
      // This never throws, or the caller would repeat a committed transaction. The core logs a loss.
      release: ({ lease }) => releaseAtEnd(lease),
      subset: (names) => this.#client.lockAll(names, this.#options).#source(),
    }
  }

  [inspect.custom]() {
    return `Lock ${inspect(this.name)}`
  }
}

module.exports = { Lock }
