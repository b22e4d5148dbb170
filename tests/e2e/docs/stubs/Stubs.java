/** The reader's own methods, in Java. */
class Stubs {
    static void takeOneUnit(long token) {
        if (token <= 0) throw new AssertionError("no token");
    }

    static void updateProduct() {}

    static void update(long token) {
        takeOneUnit(token);
    }
}
