package dev.fencelock;

/** Translates errors of the core to exceptions. */
final class Errors {
    private Errors() {}

    /** Returns the exception that native code describes. */
    static FencelockException from(byte[] details) {
        Reader reader = new Reader(details);
        String code = reader.text();
        String message = reader.text();
        String cause = reader.text();
        Long ahead = reader.maybeNumber();
        LockInfo.Holder holder = reader.text() == null ? null : reader.holder();
        FencelockException error =
                code.equals("TIMEOUT")
                        ? new LockTimeoutException(
                                message, holder, ahead == null ? null : ahead.intValue())
                        : of(code, message);
        if (cause != null) {
            error.initCause(new Cause(cause));
        }
        return error;
    }

    static FencelockException of(String code, String message) {
        return switch (code) {
            case "TIMEOUT" -> new LockTimeoutException(message);
            case "LOST" -> new LockLostException(message);
            case "CANCELLED" -> new CancelledException(message);
            case "CLOSED" -> new ClosedException(message);
            case "FORKED" -> new ForkedException(message);
            case "INVALID_ARGUMENT" -> new InvalidArgumentException(message);
            case "UNSUPPORTED" -> new UnsupportedException(message);
            case "UNAVAILABLE" -> new UnavailableException(message);
            case "AUTH_FAILED" -> new AuthFailedException(message);
            case "CONFLICT" -> new ConflictException(message);
            case "INTERNAL" -> new InternalException(message);
            default -> new InternalException(code + ": " + message);
        };
    }

    /**
     * The core's cause of an error. It has no stack trace, because it didn't happen in Java code.
     */
    private static final class Cause extends Exception {
        private static final long serialVersionUID = 1L;

        Cause(String message) {
            super(message, null, false, false);
        }

        @Override
        public String toString() {
            return getMessage();
        }
    }
}
