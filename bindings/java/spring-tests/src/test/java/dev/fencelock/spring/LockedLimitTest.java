package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.util.List;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** Tests {@code limit} and {@code limitString}. A thread takes one permit for all its nested methods. */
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

        @Locked(value = NAME, limitString = "#{#limit}", skipIfLocked = true)
        public <T> T runWithin(Object limit, Supplier<T> body) {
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

    @Test
    void anExpressionGivesEachCallItsLimit() {
        try (RustLock first = rival.acquireAsync().join()) {
            assertThat(exports.runWithin(1, LockedLimitTest::holders)).isNull();
            for (Object two : new Object[] {2, 2L, "2"}) {
                assertThat(exports.runWithin(two, LockedLimitTest::holders)).isEqualTo(2);
            }
            try (RustLock second = rival.acquireAsync().join()) {
                assertThat(exports.runWithin(3, LockedLimitTest::holders)).isNull();
            }
        }
    }

    @Test
    void aNestedCallSharesThePermitUnlessItsLimitIsLower() {
        assertThat(exports.runWithin(1, () -> exports.runWithin(2, LockedLimitTest::holders)))
                .isEqualTo(1);
        Checks.fails(
                InvalidArgumentException.class,
                () -> exports.runWithin(3, () -> exports.run(LockedLimitTest::holders)),
                "would wait for itself");
    }

    @Test
    void aBadValueFailsTheCall() {
        for (Object bad : new Object[] {0, -1, 1_000_001, (1L << 32) + 2, 2.5, "many", "", null, List.of(2)}) {
            Checks.fails(
                    InvalidArgumentException.class,
                    () -> exports.runWithin(bad, () -> fail("the method ran")),
                    "limitString \"#{#limit}\": \"" + bad + "\" isn't an integer from 1 to 1,000,000");
        }
    }

    static class Mistakes {
        @Locked(value = NAME, limit = 2, limitString = "3")
        public void both() {}

        @Locked(value = NAME, limitString = "${zero}")
        public void zero() {}

        @Locked(value = NAME, limitString = "${missing:}")
        public void empty() {}

        @Locked(value = NAME, limitString = "${missing}")
        public void missing() {}

        @Locked(value = NAME, limitString = "#limit")
        public void bare(int limit) {}

        @Locked(value = NAME, limitString = "1#{#limit}")
        public void mixed(int limit) {}

        @Locked(value = NAME, limitString = "#{#limt}")
        public void misspelled(int limit) {}

        @Locked(value = NAME, limitString = "#{#limit +}")
        public void malformed(int limit) {}

        @Locked(value = NAME, limitString = "#{#limit}", fence = true)
        public void fenced(int limit) {}

        @Locked(value = NAME, limitString = "#{#limit}", shared = true)
        public void shared(int limit) {}

        @Locked(value = NAME, limitString = "${missing:1}", fence = true)
        public void valid() {}
    }

    @Test
    void mistakesStopTheStart() {
        assertThat(LockedMistakesTest.failureOf(new App().beans(Mistakes.class).set("zero=0")))
                .contains("both():\n  - the annotation has both limit and limitString")
                .contains("zero():\n  - limitString \"${zero}\": \"0\" isn't an integer")
                .contains("empty():\n  - limitString \"${missing:}\": \"\" isn't an integer")
                .contains("missing():\n  - \"${missing}\": a placeholder can't be resolved")
                .contains("bare(int):\n  - limitString \"#limit\": \"#limit\" isn't an integer")
                .contains("mixed(int):\n  - limitString \"1#{#limit}\"")
                .contains("misspelled(int):\n  - limitString \"#{#limt}\": #limt is unknown")
                .contains("malformed(int):\n  - limitString \"#{#limit +}\"")
                .contains("fenced(int):\n  - the fence needs an exclusive lock")
                .contains("shared(int):")
                .doesNotContain("valid()");
    }
}
