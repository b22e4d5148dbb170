package dev.fencelock;

/** Translates errors of the core to exceptions. */
final class Errors {
    private Errors() {}

    /** An error as native code describes it. Only a timeout has a holder and waiters ahead. */
    record ErrorInfo(String code, String message, String cause, LockInfo.Holder holder, Integer ahead) {}

    /** Returns the exception that native code describes. */
    static FencelockException from(byte[] json) {
        ErrorInfo info = Json.read(json, ErrorInfo.class);
        FencelockException error =
                info.code().equals("TIMEOUT")
                        ? new LockTimeoutException(info.message(), info.holder(), info.ahead())
                        : of(info.code(), info.message());
        if (info.cause() != null) {
            error.initCause(new Cause(info.cause()));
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
            case "UNFENCED" -> new UnfencedException(message);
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
