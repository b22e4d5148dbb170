// The API of the Node binding. Its JavaScript is copied into `lib` when this is packed.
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
