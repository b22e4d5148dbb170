'use strict'

const { AsyncLocalStorage } = require('node:async_hooks')

/**
 * A value that follows asynchronous calls. Before Node 24, an enabled AsyncLocalStorage slows every
 * `await` of the process, so this class disables its storage while no work runs.
 */
class AsyncContext {
  #storage = new AsyncLocalStorage()
  #running = 0

  get() {
    return this.#storage.getStore()
  }

  /** Runs `work` with the value, and resolves to its result. */
  async run(value, work) {
    this.#running += 1
    try {
      return await this.#storage.run(value, work)
    } finally {
      this.#running -= 1
      if (this.#running === 0) this.#disable()
    }
  }

  #disable() {
    try {
      this.#storage.disable()
    } catch {
      // Cloudflare Workers don't implement this method.
    }
  }
}

module.exports = { AsyncContext }
