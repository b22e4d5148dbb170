package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.UUID;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Compiles and runs the code of the README and of the page about the fence. */
class DocsTest {
    private static final Pattern BLOCK = Pattern.compile("^```java\\n(.*?)^```", Pattern.DOTALL | Pattern.MULTILINE);
    private static final Pattern URLS = Pattern.compile("\"(redis|mongodb|zookeeper)://[^\"]*\"");

    /** The code around an example. Variables of the example hide the variables here. */
    private static final String TEMPLATE = """
            import dev.fencelock.*;
            import java.sql.Connection;
            import java.time.Duration;
            import java.util.concurrent.*;
            import java.util.concurrent.locks.Lock;

            public class Page {
                public static Fencelock client;
                public static NamedLock lock;
                public static int worked;
                public static javax.sql.DataSource dataSource;
                static String id = "123";
                static String name = "orders/42";

                static void update(long token) {
                    worked++;
                }

                static int readStock(Connection connection, int product) {
                    return 1;
                }

                static void writeStock(Connection connection, int product, int stock) {
                    update(stock);
                }

                public static Object run() throws Exception {
            %s
                    return null;
                }
            }
            """;

    @TempDir
    static Path directory;

    static Stream<String> code() throws Exception {
        String page =
                Files.readString(Path.of("../README.md")) + Files.readString(Path.of("../../../core/docs/fence.md"));
        return BLOCK.matcher(page).results().map(found -> found.group(1));
    }

    @Test
    void allBlocksAreFound() throws Exception {
        assertEquals(2, code().count());
    }

    @ParameterizedTest
    @MethodSource("code")
    void eachBlockCompilesAndRuns(String code) throws Exception {
        String body = code.replaceAll("(?m)^import .*;\n", ""); // TEMPLATE has them
        body = URLS.matcher(body).replaceAll(DocsTest::testServerUrl);
        Path folder = Files.createTempDirectory(directory, "page");
        Path source = Files.writeString(folder.resolve("Page.java"), TEMPLATE.formatted(body));
        String[] command = {
            "-Xlint:all,-try",
            "-Werror",
            "-proc:none",
            "-cp",
            System.getProperty("java.class.path"),
            "-d",
            folder.toString(),
            source.toString()
        };
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, command), body);

        URL[] urls = {folder.toUri().toURL()};
        try (Fencelock client = Fencelock.connect("memory:");
                Shop shop = new Shop("postgresql");
                URLClassLoader loader = new URLClassLoader(urls, getClass().getClassLoader())) {
            Class<?> page = loader.loadClass("Page");
            page.getField("client").set(null, client);
            page.getField("lock").set(null, client.lock("a"));
            page.getField("dataSource").set(null, shop.database);
            assertEquals(null, page.getMethod("run").invoke(null));
            assertTrue(page.getField("worked").getInt(null) > 0 || !body.contains("update"));
        }
    }

    /**
     * fencelock's lock and a hand-written one exclude each other, so a service can migrate one
     * instance at a time.
     */
    @Test
    void aLockWithoutAPrefixExcludesHandWrittenLocks() throws Exception {
        String url = Support.withLongTimeouts(Support.server("redis"));
        String name = "hand-written-" + UUID.randomUUID();
        String[] setIfAbsent = {"SET", name, "a uuid", "NX", "PX", "30000"};
        try (Fencelock client = Fencelock.connect(url, ClientOptions.defaults().prefix(""))) {
            assertEquals("+OK", RedisServer.command(url, setIfAbsent));
            assertFalse(client.lock(name).tryLock());
            assertEquals(LockInfo.State.FOREIGN, client.inspect(name).state());
            assertEquals(":1", RedisServer.command(url, "DEL", name));
            client.lock(name).lock();
            assertEquals("$-1", RedisServer.command(url, setIfAbsent));
            client.lock(name).unlock();
        }
    }

    private static String testServerUrl(MatchResult url) {
        return '"' + Support.url(url.group(1), directory) + '"';
    }
}
