// The same module for `import`. `import` and `require` must share one set of classes.
import fencelock from './lib/index.js'

export const {
  version,
  connect,
  connectSync,
  Client,
  Lock,
  Lease,
  FencelockError,
  LockTimeoutError,
  LockLostError,
  CancelledError,
  ClosedError,
  ForkedError,
  InvalidArgumentError,
  UnsupportedError,
  UnavailableError,
  AuthFailedError,
  ConflictError,
  UnfencedError,
  InternalError,
} = fencelock
export default fencelock
