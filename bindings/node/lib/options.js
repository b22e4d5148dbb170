'use strict'

// The options of clients and locks. The core's table has their names and kinds.

const native = require('./native.js')
const check = require('./arguments.js')

const CHECKS = {
  Time: check.number,
  Count: check.count,
  CountOrAuto: check.countOrAuto,
  Flag: check.flag,
  Text: check.text,
}

const tables = {}

/** Returns the functions for the options of a `client` or a `lock`. */
function optionTable(of) {
  tables[of] ??= makeTable(JSON.parse(native.optionKinds())[of])
  return tables[of]
}

function makeTable(rows) {
  const [checks, names] = [{}, {}]
  for (const [name, kind] of rows) {
    const key = name.replace(/_(.)/g, (_, letter) => letter.toUpperCase())
    checks[key] = CHECKS[kind]
    names[key] = name
  }
  return {
    read: (given) => check.options(given, checks),
    asTexts(read) {
      const texts = []
      for (const key of Object.keys(read)) texts.push(names[key], String(read[key]))
      return texts
    },
  }
}

let variableNames

/** Returns the variables that move the locks, as the texts of an option for the core. */
function variables() {
  variableNames ??= JSON.parse(native.optionKinds()).variables
  const values = variableNames.map((name) => [name, process.env[name]])
  return ['variables', JSON.stringify(Object.fromEntries(values))]
}

module.exports = { optionTable, variables }
