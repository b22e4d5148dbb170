package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.File;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadInfo;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.PropertySource;

/**
 * An init method and its worker both call a {@link Locked} method. Up to Spring Boot 3.3, the worker
 * gets no new bean until that init method has returned, so it must not hold a monitor meanwhile.
 */
class StartupWorkersTest {
    static class Prices {
        @Locked("${region:eu}/prices")
        public boolean refresh() {
            return true;
        }
    }

    static class Warmer implements InitializingBean {
        @Autowired
        Prices prices;

        final FutureTask<Boolean> work = new FutureTask<>(() -> prices.refresh());

        @Override
        public void afterPropertiesSet() {
            Thread worker = new Thread(work);
            worker.setDaemon(true);
            worker.start();
            Race.await("the worker", () -> work.isDone() || waitsForThisThread(worker));
            prices.refresh();
        }

        private static boolean waitsForThisThread(Thread thread) {
            ThreadInfo info = ManagementFactory.getThreadMXBean().getThreadInfo(thread.getId());
            return info != null
                    && info.getLockOwnerId() == Thread.currentThread().getId();
        }
    }

    @Lazy
    static class Regions {
        final String current = "us";
    }

    /** Reads a property from a bean, as sources for databases and encrypted values do. */
    private static void addPropertySource(ConfigurableApplicationContext context) {
        context.getEnvironment().getPropertySources().addFirst(new PropertySource<Object>("regions") {
            @Override
            public Object getProperty(String key) {
                return key.equals("region") ? context.getBean(Regions.class).current : null;
            }
        });
    }

    @Test
    void theFirstCallsDoNotDeadlock() {
        assertStarts(new App());
    }

    @Test
    void aPropertySourceMayAskForABean() {
        assertStarts(new App().customize(builder -> builder.initializers(StartupWorkersTest::addPropertySource)));
    }

    /** Spring 6.2.0 to 6.2.3 fail or hang if two threads ask for a bean that doesn't exist yet. */
    @Test
    @Tag("slow")
    void severalWorkersMakeTheFirstCallsOnSpringBoot341() throws Exception {
        assumeTrue(App.BOOT == 3, "only this profile has the older jars");
        List<String> files = StarterGuardTest.bareClassPath();
        files.removeIf(file -> new File(file).getName().matches("spring-(boot|core|beans|context)-.*"));
        files.add("target/boot3/older/*");
        try (Jvm jvm = new Jvm(files, EarlyWorkers.class.getName())) {
            jvm.awaitLine("all ran on Spring 6.2.1");
        }
    }

    private static void assertStarts(App app) {
        assertTimeoutPreemptively(Duration.ofSeconds(Race.HANG_SECONDS), () -> {
            try (App started =
                    app.beans(Warmer.class, Prices.class, Regions.class).start()) {
                assertThat(started.bean(Warmer.class).work.get()).isTrue();
            }
        });
    }
}
