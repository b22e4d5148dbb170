package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.core.io.DefaultResourceLoader;
import org.springframework.scheduling.annotation.Scheduled;

/** Compiles and runs the code in the docs. */
class DocsTest {
    private static final Pattern BLOCK = Pattern.compile("^```java\\n(.*?)^```", Pattern.DOTALL | Pattern.MULTILINE);

    @TempDir
    Path folder;

    @Test
    void theStartersReadmeSellsOneUnit() throws Exception {
        assertSellsOneUnit(block(read("../spring-boot-starter/README.md")));
    }

    @Test
    void theMainReadmeSellsOneUnit() throws Exception {
        String around = String.join(
                "\n",
                "import dev.fencelock.spring.Locked;",
                "import org.springframework.beans.factory.annotation.Autowired;",
                "import org.springframework.jdbc.core.JdbcTemplate;",
                "import org.springframework.transaction.annotation.Transactional;",
                "public class Orders {",
                "    @Autowired JdbcTemplate db;",
                "    %s",
                "}");
        String page = read("../../../README.md");
        String section = page.substring(page.lastIndexOf("```java", page.indexOf("\n@Locked(")));
        assertSellsOneUnit(String.format(around, block(section)));
    }

    private static void awaitState(Fencelock client, String name, State state) {
        Race.await(name + " to be " + state, () -> client.inspect(name).state() == state);
    }

    /** Compiles the recipe for a scheduled job, whose static field {@code work} does the work. */
    private Class<?> scheduledJob(String cron) throws Exception {
        String around = String.join(
                "\n",
                "import dev.fencelock.spring.Locked;",
                "import org.springframework.scheduling.annotation.*;",
                "@EnableScheduling",
                "public class Orders {",
                "    public static Runnable work;",
                "    void deleteOldCarts() { work.run(); }",
                "    %s",
                "}");
        String job = Release.replace(block(read("../../../core/docs/jobs.md")), "0 0 3 * * *", cron);
        return load(folder, String.format(around, job));
    }

    @Test
    void theScheduledJobRunsOnceForTwoTicks() throws Exception {
        Class<?> jobs = scheduledJob(Scheduled.CRON_DISABLED);
        AtomicInteger runs = new AtomicInteger();
        jobs.getField("work").set(null, (Runnable) runs::incrementAndGet);
        try (App app = appWith(jobs, new App()).start()) {
            jobs.getMethod("cleanUp").invoke(app.bean(jobs));
            jobs.getMethod("cleanUp").invoke(app.bean(jobs));
        }
        assertEquals(1, runs.get());
    }

    @Test
    @Tag("slow")
    void theScheduledJobKeepsItsLockThroughAShutdown() throws Exception {
        Class<?> jobs = scheduledJob("* * * * * *");
        CompletableFuture<Void> started = new CompletableFuture<>();
        CompletableFuture<Void> mayEnd = new CompletableFuture<>();
        jobs.getField("work").set(null, (Runnable) () -> {
            started.complete(null);
            mayEnd.join();
        });
        try (App app = appWith(jobs, new App().with("TaskScheduling"))
                .set("spring.lifecycle.timeout-per-shutdown-phase=1ms")
                .start()) {
            Race.await("the job", started::isDone);
            // This interrupts the job, and closes the client.
            app.context().close();
            assertEquals(State.HELD, app.other().inspect("nightly").state());
            mayEnd.complete(null);
            awaitState(app.other(), "nightly", State.COOLDOWN);
        } finally {
            mayEnd.complete(null);
        }
    }

    static String read(String page) throws IOException {
        return new String(Files.readAllBytes(Paths.get(page)), StandardCharsets.UTF_8);
    }

    static String block(String text) {
        Matcher code = BLOCK.matcher(text);
        assertTrue(code.find());
        return code.group(1);
    }

    /** Compiles and loads the class {@code Orders}. */
    static Class<?> load(Path folder, String code) throws Exception {
        Path source = Files.write(folder.resolve("Orders.java"), code.getBytes(StandardCharsets.UTF_8));
        String[] command = {
            "-parameters",
            "-proc:none",
            "-encoding",
            "UTF-8",
            "-cp",
            System.getProperty("java.class.path"),
            "-d",
            folder.toString(),
            source.toString()
        };
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, command));
        URL[] urls = {folder.toUri().toURL()};
        return new URLClassLoader(urls, DocsTest.class.getClassLoader()).loadClass("Orders");
    }

    private static App appWith(Class<?> bean, App app) {
        return app.beans(bean)
                .customize(builder -> builder.resourceLoader(new DefaultResourceLoader(bean.getClassLoader())));
    }

    private void assertSellsOneUnit(String code) throws Exception {
        Class<?> orders = load(folder, code);
        try (Database database = new Database("postgresql");
                App app = appWith(orders, new App(database)).start()) {
            orders.getMethod("buy", long.class).invoke(app.bean(orders), 1);
            assertEquals(99, database.stock());
            assertEquals(1, database.fences());
        }
    }
}
