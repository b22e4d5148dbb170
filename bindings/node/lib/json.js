'use strict'

const camelCase = (name) => name.replace(/_([a-z])/g, (_, letter) => letter.toUpperCase())

/** Reads JSON of the native module. Field names become camel case, and tokens become BigInts. */
function fromJson(json) {
  return JSON.parse(json, (name, value, { source }) => {
    if (value === null || Array.isArray(value)) return value
    if (name === 'token') return BigInt(source) // `value` is rounded above 2^53
    if (typeof value !== 'object') return value
    const fields = Object.entries(value).map(([key, field]) => [camelCase(key), field])
    const object = Object.fromEntries(fields)
    return object.token ? Object.defineProperty(object, 'toJSON', { value: toJSON }) : object
  })
}

/** Writes the token as a string, because `JSON.stringify` rejects a BigInt. */
function toJSON() {
  return { ...this, token: String(this.token) }
}

module.exports = { fromJson }
