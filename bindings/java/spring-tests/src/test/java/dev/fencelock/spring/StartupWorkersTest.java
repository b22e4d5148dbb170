package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;

import java.lang.management.ManagementFactory;
import java.lang.management.ThreadInfo;
import java.time.Duration;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.PropertySource;

/**
 * An init method and its worker both call a {@link Locked} method. The worker may
 * get no new bean until that init method has returned, so it must not hold a monitor meanwhile.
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
            ThreadInfo info = ManagementFactory.getThreadMXBean().getThreadInfo(thread.threadId());
            return info != null
                    && info.getLockOwnerId() == Thread.currentThread().threadId();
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

    private static void assertStarts(App app) {
        assertTimeoutPreemptively(Duration.ofSeconds(Race.HANG_SECONDS), () -> {
            try (App started =
                    app.beans(Warmer.class, Prices.class, Regions.class).start()) {
                assertThat(started.bean(Warmer.class).work.get()).isTrue();
            }
        });
    }
}
