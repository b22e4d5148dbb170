// A NestJS module that provides one client for the whole application, and a service that uses it.
//
// Don't close the client in a shutdown hook, because your hook can run before a queue such as
// BullMQ has drained, and a running job's next acquire would then fail with ClosedError. The exit
// releases any locks that remain, if main.ts enables the shutdown hooks with `useProcessExit`.
// Without that option, which older versions lack, NestJS ends by raising the signal again, so those
// locks stay until their ttl expires.
//
// An interceptor must return an Observable, so for a handler with one reply, write
// `from(lock.using(() => lastValueFrom(next.handle())))`. Without RxJS's `from`, the reply is a
// 500, or an array's last element. An inner interceptor's `timeout` releases the lock under running
// work.
//
// In tests, replace the client with `overrideProvider(Client)`.

import { Inject, Injectable, Module, ServiceUnavailableException } from '@nestjs/common'
import { Client, connect, LockTimeoutError } from 'fencelock'
import { takeOneUnit } from './yours.js'

@Injectable()
export class Sales {
  constructor(@Inject(Client) private readonly locks: Client) {}

  async sell(product: number): Promise<void> {
    const lock = this.locks.lock(`product/${product}`)
    try {
      await lock.using((lease) => takeOneUnit(lease), { timeout: 5000 })
    } catch (error) {
      if (error instanceof LockTimeoutError) throw new ServiceUnavailableException('busy')
      throw error
    }
  }
}

@Module({
  providers: [Sales, { provide: Client, useFactory: () => connect('redis://127.0.0.1/') }],
  exports: [Sales],
})
export class SalesModule {}
