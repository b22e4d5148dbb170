package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** A thread takes one permit for all its nested methods with a {@code limit}. */
class LockedLimitTest {
    private static final String NAME = "exports";

    private static App app;
    private static Exports exports;
    private static NamedLock rival;

    static class Exports {
        @Locked(value = NAME, limit = 2, timeout = "0s")
        public <T> T run(Supplier<T> body) {
            return body.get();
        }

        @Locked(value = NAME, limit = 2, skipIfLocked = true)
        public <T> T runOrSkip(Supplier<T> body) {
            return body.get();
        }

        @Locked(NAME)
        public <T> T runAlone(Supplier<T> body) {
            return body.get();
        }
    }

    @BeforeAll
    static void start() {
        app = new App().beans(Exports.class).start();
        exports = app.bean(Exports.class);
        rival = app.other().lock(NAME, LockOptions.defaults().limit(2));
    }

    @AfterEach
    void nothingIsLeft() {
        assertThat(holders()).isZero();
    }

    @AfterAll
    static void stop() {
        app.close();
    }

    private static int holders() {
        return app.other().inspect(NAME).holders().size();
    }

    @Test
    void nestedCallsShareOnePermit() {
        Supplier<Integer> nested = () -> exports.run(() -> exports.runOrSkip(LockedLimitTest::holders));
        assertThat(exports.run(nested)).isEqualTo(1);
        assertThat(exports.runAlone(nested)).isEqualTo(1);
    }

    @Test
    void skipIfLockedRunsOnTheLastPermitAndSkipsWithoutOne() {
        try (RustLock first = rival.acquireAsync().join()) {
            assertThat(exports.runOrSkip(LockedLimitTest::holders)).isEqualTo(2);
            assertThat(exports.runOrSkip(() -> exports.runOrSkip(LockedLimitTest::holders)))
                    .isEqualTo(2);
            try (RustLock second = rival.acquireAsync().join()) {
                assertThat(exports.runOrSkip(LockedLimitTest::holders)).isNull();
            }
        }
    }
}
