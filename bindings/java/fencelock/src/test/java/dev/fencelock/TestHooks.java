package dev.fencelock;

/** The functions that only an unoptimised build of the native library has. */
final class TestHooks {
    private TestHooks() {}

    /** Loads the library, and skips the test on an optimised build. Call this method first. */
    static void require() {
        Native.checkLoaded();
        try {
            openHandlesForTest();
        } catch (UnsatisfiedLinkError optimised) {
            Support.require(false, "an optimised library has no test hooks; add -Dcargo.profile=dev");
        }
    }

    static native byte[] errorCodesForTest();

    static native long openHandlesForTest();

    static native byte[] panicForTest(long callId, boolean later, long[] out);
}
