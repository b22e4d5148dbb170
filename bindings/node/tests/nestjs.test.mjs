// The recipe for NestJS compiles, sells under the lock, and survives a TERM. Its interceptor
// locks a handler and passes its reply on.

import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { connect } from '../index.mjs'
import {
  backendUrl,
  directory,
  Program,
  SLOW,
  serverUrl,
  TSC,
  test,
  uniqueName,
} from './support.mjs'

const require = createRequire(import.meta.url)
const ROOT = fileURLToPath(new URL('..', import.meta.url))
const PAGE = readFileSync(new URL('../../../core/docs/frameworks.md', import.meta.url), 'utf8')
const EXAMPLE = readFileSync(join(ROOT, '../../examples/node/frameworks/nestjs.ts'), 'utf8')

/** Returns the example as CommonJS. It also exports `main`, with the page's line for main.ts. */
function compile(t, name) {
  const recipe = EXAMPLE.replace(/^import .*yours.*/m, '')
  const [, main] = /^```ts\n(.*?)^```$/ms.exec(PAGE)
  const source = `
    import type { INestApplication } from '@nestjs/common'
    import type { Lease } from 'fencelock'
    declare function takeOneUnit(lease: Lease): Promise<void>
    ${recipe.replace('redis://127.0.0.1/', serverUrl('redis')).replace('product/$', `${name}/$`)}
    export function main(app: INestApplication) { ${main} }`

  // The compiler checks the types of the example, too.
  const cwd = directory(t)
  mkdirSync(join(cwd, 'node_modules'))
  symlinkSync(ROOT, join(cwd, 'node_modules/fencelock'))
  symlinkSync(join(ROOT, 'node_modules/@nestjs'), join(cwd, 'node_modules/@nestjs'))
  writeFileSync(join(cwd, 'sales.cts'), source)
  const options =
    '--strict --experimentalDecorators --emitDecoratorMetadata --module nodenext --skipLibCheck'
  const types = ['--types', 'node', '--typeRoots', join(ROOT, 'node_modules/@types')]
  const command = [TSC, ...options.split(' '), ...types, 'sales.cts']
  execFileSync(process.execPath, command, { cwd, stdio: 'inherit' })
  return readFileSync(join(cwd, 'sales.cjs'), 'utf8')
}

/**
 * Starts an application that imports the recipe's module and runs `job`. Each sale prints its lock
 * and waits for a line of input. Like BullMQ's workers, the application drains in its shutdown hook.
 */
async function start(t, job) {
  const name = uniqueName()
  const service = new Program(
    t,
    `import 'reflect-metadata'
    import { once } from 'node:events'
    import { createRequire } from 'node:module'
    import { Module } from '@nestjs/common'
    import { NestFactory } from '@nestjs/core'

    async function takeOneUnit(lease) {
      console.log(lease.name)
      await once(process.stdin, 'data')
    }
    const page = {}
    const load = createRequire(process.cwd() + '/')
    new Function('require', 'exports', 'takeOneUnit', process.argv[1])(load, page, takeOneUnit)

    class Queue {
      async onApplicationShutdown() {
        console.log('draining')
        await running
      }
    }
    Module({})(Queue)
    class App {}
    Module({ imports: [Queue, page.SalesModule] })(App)
    const app = await NestFactory.createApplicationContext(App, { logger: false })
    page.main(app)
    const sales = app.get(page.Sales)
    const running = (async () => { ${job} })()`,
    compile(t, name),
  )
  const rival = await connect(serverUrl('redis'))
  t.after(() => rival.close())
  const state = async (product) => (await rival.inspect(`${name}/${product}`)).state
  return { name, service, state }
}

test('g13 a job that NestJS drains keeps its lock, and can take the next one', {
  skip: SLOW,
}, async (t) => {
  const { name, service, state } = await start(t, 'await sales.sell(1); await sales.sell(2)')
  assert.equal(await service.line(), `${name}/1`)
  service.process.kill('SIGTERM')
  assert.equal(await service.line(), 'draining')
  assert.equal(await state(1), 'held')
  service.process.stdin.write('\n')
  assert.equal(await service.line(), `${name}/2`)
  assert.deepEqual([await state(1), await state(2)], ['free', 'held'])
  service.process.stdin.write('\n')
  await service.end()
  assert.equal(await state(2), 'free')
})

test("g7 the end of NestJS frees the lock of work that it doesn't wait for", {
  skip: SLOW,
}, async (t) => {
  const { name, service, state } = await start(t, 'sales.sell(1)')
  assert.equal(await service.line(), `${name}/1`)
  service.process.kill('SIGTERM')
  await service.ended
  assert.equal(await state(1), 'free')
})

test('g1 a second delivery fails in NestJS while the lock is taken', { skip: SLOW }, async (t) => {
  const twice = 'await Promise.race([sales.sell(1), sales.sell(1)])'
  const { name, service } = await start(t, `${twice}.catch((error) => console.log(error.status))`)
  assert.deepEqual([await service.line(), await service.line()], [`${name}/1`, '503'])
})

/**
 * Returns a function that calls `handler` behind the example's interceptor. NestJS intercepts a route
 * with the same code, but a web server would add its packages to each user's `make node`.
 */
async function intercepted(t, lock, handler) {
  const { Module, UseInterceptors } = require('@nestjs/common')
  const { ExternalContextCreator, NestFactory } = require('@nestjs/core')
  const { from, lastValueFrom } = require('rxjs')
  const [, code] = EXAMPLE.match(/`([^`\n]*next\.handle\(\)[^`\n]*)`/)
  const recipe = new Function('from', 'lastValueFrom', 'lock', 'next', `return ${code}`)

  class Shop {
    sell = handler
  }
  UseInterceptors({ intercept: (_, next) => recipe(from, lastValueFrom, lock, next) })(Shop)
  class App {}
  Module({ providers: [Shop] })(App)
  const app = await NestFactory.createApplicationContext(App, { logger: false })
  t.after(() => app.close())
  return app.get(ExternalContextCreator).create(app.get(Shop), handler, 'sell')
}

test('g1 an interceptor of NestJS serves two callers in turn, each with its array', async (t) => {
  const client = await connect(backendUrl(t, 'redis'))
  t.after(() => client.close())
  const name = uniqueName()
  let sold = 0
  const sell = await intercepted(t, client.lock(name), async () => {
    const before = sold
    const { state } = await client.inspect(name)
    sold = before + 1
    return [sold, state]
  })

  assert.deepEqual((await Promise.all([sell(), sell()])).sort(), [
    [1, 'held'],
    [2, 'held'],
  ])
})
