package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import dev.fencelock.Stats;
import java.util.Collections;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The group under which the metrics count a method's lock. */
class GroupsTest {
    static class Jobs {
        @Locked("${job}")
        public void constant() {}

        @Locked("order-#{#id}")
        public void withId(long id) {}

        @Locked({"first", "second"})
        public void twoNames() {}
    }

    private static App start(String job) {
        return new App().beans(Jobs.class).set("job=" + job).start();
    }

    private static void assertOnlyGroup(String group, App app) {
        assertThat(app.bean(Fencelock.class).stats()).extracting(Stats::group).containsExactly(group);
    }

    private static void assertGroupOfConstant(String group, String name) {
        try (App app = start(name)) {
            app.bean(Jobs.class).constant();
            assertOnlyGroup(group, app);
        }
    }

    @ParameterizedTest
    @CsvSource({"nightly, nightly", "/nightly, /nightly", ":a/b, :a/b", "jobs/nightly, jobs", "jobs:nightly, jobs"})
    void aConstantNameIsItsOwnGroupUnlessItHasOne(String name, String group) {
        assertGroupOfConstant(group, name);
    }

    @Test
    void aNameThatIsNoValidGroupStillLocks() {
        String longest = String.join("", Collections.nCopies(128, "\u00e4"));
        assertGroupOfConstant(longest, longest);
        assertGroupOfConstant("", longest + "a");
        assertGroupOfConstant("", "a\tb");
    }

    @Test
    void anExpressionOrASecondNameKeepsTheEmptyGroup() {
        try (App app = start("nightly")) {
            app.bean(Jobs.class).withId(1);
            app.bean(Jobs.class).twoNames();
            assertOnlyGroup("", app);
        }
    }
}
