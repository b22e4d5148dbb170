'use strict'

const camelCase = (name) => name.replace(/_([a-z])/g, (_, letter) => letter.toUpperCase())

/** Reads JSON of the native module. Field names become camel case, and tokens become BigInts. */
function fromJson(json) {
  // JSON.parse would round a token above 2^53. The pattern can't match inside a string, where all
  // quotes are escaped.
  return JSON.parse(json.replace(/"token":(\d+)/g, '"token":"$1"'), (name, value) => {
    if (value === null || Array.isArray(value)) return value
    if (name === 'token') return BigInt(value)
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
