/** The reader's own methods, in Java. */
class Stubs {
    static void takeOneUnit(long token) {
        if (token <= 0) throw new AssertionError("no token");
    }

    static void updateProduct() {}

    // The pages use these three like JUnit's.
    interface Executable {
        void execute() throws Exception;
    }

    static void fail() {
        throw new AssertionError("this line must not run");
    }

    static void assertThrows(Class<? extends Exception> expected, Executable code) {
        try {
            code.execute();
        } catch (Exception error) {
            if (expected.isInstance(error)) return;
            throw new AssertionError("expected " + expected, error);
        }
        throw new AssertionError("expected " + expected);
    }

    static void update(long token) {
        takeOneUnit(token);
    }
}
