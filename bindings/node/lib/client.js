'use strict'

const native = require('./native.js')
const check = require('./arguments.js')
const { bridge, call, callSync } = require('./calls.js')
const { ClosedError, InvalidArgumentError } = require('./errors.js')
const { fromJson } = require('./json.js')
const { Lease } = require('./lease.js')
const { Lock } = require('./lock.js')
const { optionTable, variables } = require('./options.js')
const { activeTrace } = require('./tracing.js')

/** The core's limit. Checking it here saves the copy of a huge array. */
const MAX_NAMES = 100_000

const CLOSE_OPTIONS = { force: check.flag }

async function connect(url, options) {
  const given = connectArguments(url, options)
  return new Client(check.INTERNAL, await call(() => native.connect(bridge(), false, ...given)))
}

function connectSync(url, options) {
  const given = connectArguments(url, options)
  return new Client(
    check.INTERNAL,
    callSync(() => native.connect(bridge(), true, ...given)),
  )
}

function connectArguments(url, options) {
  const to = check.text(url ?? urlFromEnv(), 'url')
  const table = optionTable('client')
  return [to, [...table.asTexts(table.read(options)), ...variables()]]
}

/** Reads FENCELOCK_URL. The core can't, because a worker, Jest and Bun have their own `process.env`. */
function urlFromEnv() {
  if (process.env.FENCELOCK_URL) return process.env.FENCELOCK_URL
  throw new InvalidArgumentError(
    'no URL given and FENCELOCK_URL is empty or not set; give one such as redis://host/ ' +
      '(or file:///dir for the processes of one machine, memory: for this process only)',
  )
}

/** Throws any error but `ClosedError`, because an ending process closes all clients by itself. */
function throwUnlessClosed(error) {
  if (!(error instanceof ClosedError)) throw error
}

/** The connections to one backend. See index.d.ts next to this file. */
class Client {
  #native

  constructor(key, native) {
    check.internal(key, 'Client', 'await connect(url)')
    this.#native = native
  }

  lock(name, options) {
    if (Array.isArray(name)) {
      throw new InvalidArgumentError(
        'name must be a string, not an array. To lock several names, use `lockAll`',
      )
    }
    return this.#lock([check.text(name, 'name')], options)
  }

  lockAll(names, options) {
    if (!Array.isArray(names)) check.wrongType(names, 'names', 'an array of strings')
    if (names.length > MAX_NAMES) {
      throw new InvalidArgumentError(`too many names for one lock; expected up to ${MAX_NAMES}`)
    }
    return this.#lock(
      Array.from(names, (name) => check.text(name, 'name')),
      options,
    )
  }

  #lock(names, options) {
    const table = optionTable('lock')
    const given = table.read(options)
    const native = callSync(() => this.#native.lock(names, table.asTexts(given)))
    return new Lock(check.INTERNAL, native, this, names, given)
  }

  async resume(detached) {
    check.text(detached, 'the detached lease')
    const native = await call(() => this.#native.resume(bridge(), detached, activeTrace()))
    return new Lease(check.INTERNAL, native, this)
  }

  async inspect(name) {
    check.text(name, 'name')
    return fromJson(await call(() => this.#native.inspect(bridge(), name)))
  }

  async list() {
    return fromJson(await call(() => this.#native.list(bridge())))
  }

  stats() {
    const histogram = (buckets) => {
      const sum = (key) => buckets.reduce((sum, bucket) => sum + bucket[key], 0)
      return { buckets, count: sum('count'), sumMs: sum('sumMs') }
    }
    const entry = ([outcome, time]) => [outcome, histogram(time)]
    return fromJson(callSync(() => this.#native.stats())).map(
      ({ waitTime, useTime, ...stats }) => ({
        ...stats,
        waitTime: Object.fromEntries(Object.entries(waitTime).map(entry)),
        useTime: histogram(useTime),
      }),
    )
  }

  async guarantees() {
    return fromJson(await call(() => this.#native.guarantees(bridge())))
  }

  // Only an omitted token means all leases. An `undefined` one may come from a missing holder.
  async forceRelease(name, ...rest) {
    check.text(name, 'name')
    if (rest.length === 0) return call(() => this.#native.forceRelease(bridge(), name))
    const token = check.token(rest[0], 'token')
    return call(() => this.#native.forceReleaseLease(bridge(), name, token))
  }

  // A closed client makes this call too, because a second `close` waits for the first.
  async close(options) {
    const { force = false } = check.options(options, CLOSE_OPTIONS)
    try {
      await call(() => this.#native.close(bridge(), false, force))
    } catch (error) {
      throwUnlessClosed(error)
    }
  }

  closeSync(options) {
    const { force = false } = check.options(options, CLOSE_OPTIONS)
    try {
      callSync(() => this.#native.close(bridge(), true, force))
    } catch (error) {
      throwUnlessClosed(error)
    }
  }

  get closed() {
    return this.#native.closed
  }

  async [Symbol.asyncDispose]() {
    await this.close()
  }

  [Symbol.dispose]() {
    this.closeSync()
  }
}

module.exports = { Client, connect, connectSync }
