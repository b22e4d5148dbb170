'use strict'

const { addAbortListener } = require('node:events')

/** The longest delay of a timer in Node, in milliseconds. */
const LONGEST_TIMER = 2 ** 31 - 1

/** A wait that a signal or a time limit can end. */
class Wait {
  #signal
  #listener
  #timer
  #reject

  constructor(signal) {
    this.#signal = signal
  }

  /** Sets or removes the time limit, in milliseconds. */
  limit(timeout, makeError) {
    clearTimeout(this.#timer)
    if (typeof timeout !== 'number' || timeout > LONGEST_TIMER) return
    this.#timer = setTimeout(() => this.#reject(makeError()), timeout)
  }

  /** Resolves like the promise, unless the signal or the limit comes first. */
  until(promise) {
    return new Promise((resolve, reject) => {
      this.#reject = reject
      const signal = this.#signal
      if (signal) this.#listener = addAbortListener(signal, () => reject(signal.reason))
      promise.then(resolve, reject)
    }).finally(() => this.stop())
  }

  sleep(delay) {
    const over = new Promise((resolve) => {
      this.#timer = setTimeout(resolve, delay)
    })
    return this.until(over)
  }

  /** Makes the signal and the limit ineffective. */
  stop() {
    clearTimeout(this.#timer)
    this.#listener?.[Symbol.dispose]()
  }
}

module.exports = { Wait }
