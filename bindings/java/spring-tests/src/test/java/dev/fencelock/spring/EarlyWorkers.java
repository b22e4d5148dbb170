package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.SpringVersion;

/** A program whose workers make the first calls of a locked method while Spring still starts. */
@EnableAutoConfiguration
public class EarlyWorkers {
    static class Job {
        @Locked("job")
        public void run() {}
    }

    static class Warmer implements InitializingBean {
        @Autowired
        Job job;

        @Override
        public void afterPropertiesSet() throws Exception {
            List<CompletableFuture<Void>> calls = new ArrayList<>();
            for (int i = 0; i < 4; i++) {
                calls.add(CompletableFuture.runAsync(job::run, task -> new Thread(task).start()));
            }
            for (CompletableFuture<Void> call : calls) {
                call.get(1, TimeUnit.MINUTES);
            }
        }
    }

    static class SlowClient {
        @Bean
        Fencelock client() {
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(300));
            return Fencelock.connect("memory:");
        }
    }

    /** Depends on the locked bean, which is no circular reference. */
    static class DependentClient {
        @Bean
        Fencelock client(Job job) {
            return Fencelock.connect("memory:");
        }
    }

    public static void main(String[] arguments) {
        try {
            run(false, Warmer.class, Job.class, SlowClient.class);
            run(false, Job.class, DependentClient.class);
            run(true, Job.class, DependentClient.class);
            run(true, DependentClient.class, Job.class);
            System.out.println("all ran on Spring " + SpringVersion.getVersion());
        } catch (RuntimeException error) {
            error.printStackTrace();
        }
        System.exit(0);
    }

    private static void run(boolean allowsCycles, Class<?>... beans) {
        try (ConfigurableApplicationContext context = new SpringApplicationBuilder(beans)
                .sources(EarlyWorkers.class)
                .allowCircularReferences(allowsCycles)
                .run("--logging.level.root=off", "--spring.main.banner-mode=off")) {
            context.getBean(Job.class).run();
        }
    }
}
